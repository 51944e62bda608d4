//! Takes a linearizable backup of a node or of all shards.

use std::io;

use futures_util::{StreamExt, stream};

use super::destination::{Content, header};
use crate::{
    codec::backup_file::{Backup, Header},
    host::Host,
    model::types::ClusterId,
    node::{AnyNode, Consistency, archive::BackupNode},
    shards::ShardedBackup,
};

/// Returns the group that schedules the backups and archives its log.
pub(super) fn main_node(host: &Host) -> Option<BackupNode> {
    host.main_group()?.for_backups()
}

pub(super) async fn stopped(host: &Host) {
    match main_node(host).filter(|_| host.groups().is_none()) {
        Some(node) => node.core_stopped().await,
        None => drop(host.stopped().await),
    }
}

pub(super) async fn take(
    host: &Host,
    node: &BackupNode,
    cluster: ClusterId,
) -> io::Result<(Header, Content)> {
    let Some(groups) = host.groups() else {
        let backup: Backup = node.0.backup(Consistency::Linearizable).await.map_err(io::Error::other)?;
        let header =
            Header { cluster_id: cluster, node_id: backup.node_id, snapshot: backup.snapshot.clone() };
        return Ok((header, Content::View(Box::new(move |writer| backup.write_to(cluster, writer)))));
    };
    if groups.data_groups().is_none() {
        return Err(io::Error::other("scheduled backups need one Raft group or a sharded cluster"));
    }
    // The header comes from a local read.
    node.0.catch_up().await.map_err(io::Error::other)?;
    let backup = groups.backup_shards(cluster, Consistency::Linearizable).await;
    let mut backup: ShardedBackup = backup.map_err(io::Error::other)?;
    let first = backup.next_piece().await.map_err(io::Error::other)?.unwrap_or_default();
    let rest = stream::try_unfold(backup, |mut backup| async move {
        Ok(backup.next_piece().await.map_err(io::Error::other)?.map(|piece| (piece, backup)))
    });
    Ok((header((), &mut &*first)?, Content::Pieces(stream::iter([Ok(first)]).chain(rest).boxed())))
}
