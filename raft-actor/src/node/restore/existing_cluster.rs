//! With `self_repair`, a cluster that runs takes precedence over a backup. All nodes share their settings, so
//! `restore` is often still set when one of them loses its disk.

use std::{path::Path, time::Duration};

use super::{Restoration, Stored};
use crate::{
    codec::backup_file::BackupReader,
    environment::{
        runtime::{Affinity, Runtime, sleep, until},
        storage::StorageError,
    },
    model::{
        entry::SnapshotMeta,
        error::StartError,
        snapshot_meta::genesis_of,
        status::Status,
        types::{GroupId, LogId, NodeId},
    },
    node::{
        AnyNode, Node, Untyped,
        survey::{Responses, Survey, is_same_backup},
    },
};

const ASK_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(in crate::node) struct ExistingCluster {
    pub(in crate::node) survey: Survey,
    pub(in crate::node) node: NodeId,
    pub(in crate::node) group: GroupId,
    /// Whether the program has said that the cluster exists.
    pub(in crate::node) joins: bool,
}

impl ExistingCluster {
    /// Restores the backup unless the cluster exists. Returns whether the node joins that cluster instead.
    pub(super) async fn restore_or_join(
        &self,
        restoration: Restoration,
        stored: Stored<'_>,
        runtime: &dyn Runtime,
    ) -> Result<bool, StartError> {
        let file = restoration.file.clone();
        if stored.state.last() == LogId::ZERO && stored.newest.is_none() && stored.applied == LogId::ZERO {
            let Some(reason) = self.reason_to_join(&file, stored.state.is_new()).await? else {
                return match restoration.store(stored, runtime).await {
                    Err(error @ StartError::Backup { .. }) => {
                        let reason =
                            format!("{error}; this empty node waits for that, or for a current leader");
                        Err(StorageError::Waiting(reason).into())
                    }
                    result => result.map(|()| false),
                };
            };
            self.report_skip(&file, &format!("joins the cluster, because {reason}"));
            return Ok(true);
        }
        let genesis = stored.genesis();
        let is_unused = |it: &SnapshotMeta| it.is_backup_before_skip() && stored.state.last() <= it.last;
        if stored.newest.as_ref().is_some_and(is_unused)
            && self.survey.is_superseded(self.group, genesis).await
        {
            return Err(StartError::Storage(StorageError::Waiting(
                "this node has only a restored backup, but its cluster runs with other data; if the next \
                 start does not drop that state, empty the data directory"
                    .to_owned(),
            )));
        }
        let may_have_joined = stored.members().is_some_and(|members| members.is_changed());
        match restoration.store(stored, runtime).await {
            // A node that has skipped the restore has other data than the backup. It must start without a
            // leader, because all nodes can be in that situation.
            Err(StartError::Backup { .. }) if may_have_joined => {
                self.report_skip(&file, "keeps the data that it already has");
                Ok(false)
            }
            // Its log may still end before the change that has added it.
            Err(error @ StartError::Backup { .. }) => {
                let responses = self.survey.ask_until(|it| it.leader(self.group).is_some()).await;
                responses.leader(self.group).filter(|it| it.membership.genesis() == genesis).ok_or(error)?;
                self.report_skip(&file, "keeps its data, because its cluster runs");
                Ok(false)
            }
            result => result.map(|()| false),
        }
    }

    /// Returns why an empty node must not restore the backup.
    async fn reason_to_join(&self, file: &Path, is_new: bool) -> Result<Option<String>, StorageError> {
        if self.joins {
            return Ok(Some("`join` is set".to_owned()));
        }
        if !is_new {
            return Ok(Some("it has been in contact with it".to_owned()));
        }
        let backup = BackupReader::open(file).map(|it| it.header().snapshot.clone());
        let genesis = backup.map(|it| genesis_of(it.id, it.last));
        let has_restored =
            |it: &Status| genesis.as_ref().is_ok_and(|own| is_same_backup(*own, it.membership.genesis()));
        let knows_node = |it: &Status| it.membership.incarnation(self.node) != 0;
        let reason = |responses: &Responses| {
            // A late node of a deliberate restore is an initial member, whose vote the others may need.
            let is_late =
                |it: &Status| has_restored(it) && !knows_node(it) && it.membership.is_voter(self.node);
            if let Some(leader) = responses.leader(self.group).filter(|it| !is_late(it)) {
                return Some(format!("node {} leads it", leader.id));
            }
            // Without a leader, any other data may be what the restore is meant to replace.
            let peer = responses.statuses(self.group).find(|it| has_restored(it) && knows_node(it));
            let reason = peer.map(|it| format!("node {} has continued from this backup", it.id));
            reason.or(responses.is_stranger.then(|| "it runs without this node".to_owned()))
        };
        // The peers may be electing the successor of this node.
        let can_restore = |it: &Responses| genesis.is_ok() && !it.statuses(self.group).any(knows_node);
        let responses = self.survey.ask_until(|it| reason(it).is_some() || can_restore(it)).await;
        match (reason(&responses), &genesis) {
            (None, Err(error)) => Err(StorageError::Waiting(format!(
                "cannot restore the backup {}: {error}; this empty node waits for that file, or for a \
                 current leader ({}); correct `restore`, or start the other voters",
                file.display(),
                responses.describe_silence()
            ))),
            (reason, _) => Ok(reason),
        }
    }

    fn report_skip(&self, file: &Path, action: &str) {
        tracing::warn!(
            node = %self.node,
            "self-repair: this node skips the restore of {}, and {action}; to restore the backup, stop all \
             nodes, empty their data directories, start them with `join`, and run `raftctl init --restore`",
            file.display()
        );
    }

    /// Stops a node that has only `backup` if its cluster turns out to run with other data. A running node
    /// can't drop its state, but its next start can.
    pub(in crate::node) fn watch(self, node: &Node<Untyped>, backup: SnapshotMeta) {
        let (runtime, place, node) = (node.0.runtime.clone(), Affinity::Group(self.group), node.clone());
        let task = async move {
            while until(node.stopped(), sleep(&*node.0.runtime, ASK_EVERY)).await.is_some()
                && node.status().await.last_log_id == backup.last
            {
                if self.survey.is_superseded(self.group, backup.membership.genesis()).await {
                    tracing::warn!(
                        node = %self.node,
                        "self-repair: this node stops, because it has restored a backup, but its cluster \
                         runs with other data; start it again, and it joins the cluster"
                    );
                    return AnyNode::start_shutdown(&node);
                }
            }
        };
        runtime.spawn("restored state", place, Box::pin(task));
    }
}
