//! Takes a linearizable backup of a node or of all shards.

use std::io;

use futures_util::{StreamExt, stream};

use super::destination::{Content, header};
use crate::{
    backup::{Backup, Header},
    groups::Groups,
    node::{AnyNode, Consistency, archive::BackupNode},
    runtime::SharedRuntime,
    shards::ShardedBackup,
    types::{ClusterId, GroupId},
};

/// What a process saves.
pub enum Source {
    /// Its only Raft group.
    Node(BackupNode),
    /// Its shards.
    Groups(Groups),
}

impl Source {
    pub(super) fn runtime(&self) -> &SharedRuntime {
        match self {
            Source::Node(node) => &node.0.0.runtime,
            Source::Groups(groups) => groups.runtime(),
        }
    }

    /// With shards, group 0 has every node as a member.
    pub(super) fn node(&self) -> Option<BackupNode> {
        match self {
            Source::Node(node) => Some(node.clone()),
            Source::Groups(groups) => groups.nodes().get(&GroupId(0))?.for_backups(),
        }
    }

    pub(super) async fn stopped(&self) {
        match self {
            Source::Node(node) => node.core_stopped().await,
            Source::Groups(groups) => drop(groups.stopped().await),
        }
    }

    pub(super) async fn take(&self, node: &BackupNode, cluster: ClusterId) -> io::Result<(Header, Content)> {
        let Source::Groups(groups) = self else {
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
}
