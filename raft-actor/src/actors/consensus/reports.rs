//! What the consensus actor tells observers and operators: events, meters, digests and warnings.

mod digests;
mod metering;
mod storage_warnings;

use std::sync::Arc;

use self::{digests::Digests, metering::Metering, storage_warnings::StorageWarnings};
use crate::{
    actors::{
        events::{EventKind, EventPublisher},
        observer::{Observer, Step},
    },
    core::{Effects, Input, Raft},
    model::{
        config::Config,
        types::{LogIndex, NodeId, Time},
    },
};

pub(super) struct Reports {
    pub(super) digests: Digests,
    pub(super) observers: Vec<Arc<dyn Observer>>,
    pub(super) events: EventPublisher,
    pub(super) storage: StorageWarnings,
    pub(super) metering: Metering,
    /// Whether the log messages have named the switch.
    pub(super) logs_rows: bool,
    /// The problems that are already in the log messages.
    disk_is_stalled: bool,
    apply_is_stalled: bool,
    needs_snapshots: bool,
}

impl Reports {
    pub(super) fn new(node: NodeId, config: &Config) -> Reports {
        Reports {
            digests: Digests::new(config.digest_interval),
            observers: Vec::new(),
            events: EventPublisher::new(node),
            storage: StorageWarnings::default(),
            metering: Metering::default(),
            logs_rows: false,
            disk_is_stalled: false,
            apply_is_stalled: false,
            needs_snapshots: false,
        }
    }

    #[inline]
    pub(super) fn is_observed(&self) -> bool {
        !self.observers.is_empty() || self.events.has_subscribers()
    }

    pub(super) fn core_stepped(&mut self, now: Time, inputs: &[Input], effects: &Effects, raft: &Raft) {
        for observer in &self.observers {
            observer.stepped(Step { now, inputs, effects, raft });
        }
        self.events.core_stepped(now, inputs, effects, raft);
    }

    /// Logs a message and publishes an event when the disk stops responding, and when it responds again.
    pub(super) fn check_disk(&mut self, raft: &Raft, now: Time) {
        let (node, stalled_for) = (raft.id(), raft.disk_stalled_for(now));
        match stalled_for {
            Some(silent_for) if !self.disk_is_stalled => {
                tracing::warn!(%node, ?silent_for, "the disk does not respond");
                self.events.publish(now, EventKind::DiskStalled { silent_for });
            }
            None if self.disk_is_stalled => {
                tracing::warn!(%node, "the disk responds again");
                self.events.publish(now, EventKind::DiskRecovered);
            }
            _ => {}
        }
        self.disk_is_stalled = stalled_for.is_some();
    }

    /// Logs when the state machine hangs and when it continues.
    pub(super) fn check_state_machine(&mut self, raft: &Raft, now: Time) {
        let (node, stalled_for) = (raft.id(), raft.apply_stalled_for(now));
        match (std::mem::replace(&mut self.apply_is_stalled, stalled_for.is_some()), stalled_for) {
            (false, Some(silent_for)) => {
                tracing::warn!(%node, ?silent_for, "the state machine hangs")
            }
            (true, None) => tracing::warn!(%node, "the state machine responds again"),
            _ => {}
        }
    }

    /// Logs once that the log grows without snapshots.
    pub(super) fn check_log_growth(&mut self, raft: &Raft) {
        let was_logged: bool =
            std::mem::replace(&mut self.needs_snapshots, raft.snapshot_needs().needs_snapshots);
        if self.needs_snapshots && !was_logged {
            tracing::warn!(
                node = %raft.id(),
                "the log has exceeded `snapshot_entries` or `snapshot_bytes`, but this node takes no \
                 snapshots; implement `snapshot` and `restore`, and give the node a snapshot storage"
            );
        }
    }
}

pub(super) fn log_fenced_peer(raft: &Raft, peer: NodeId) {
    tracing::error!(
        node = %raft.id(),
        "node {peer} has lost log entries that it had acknowledged; it catches up by itself, and does \
         not vote until then; see the log messages of node {peer} for what to do"
    );
}

/// Logs an error: this node has acknowledged entries to the leader that are missing in its own log.
pub(super) fn log_lost_entries(raft: &Raft, leader: NodeId, acknowledged: LogIndex, fenced: bool) {
    let (node, last) = (raft.id(), raft.last_log_id().index);
    if fenced {
        tracing::error!(
            %node,
            "this node has lost log entries that it had acknowledged: its log ends at {last}, but node \
             {leader} has its acknowledgement of entry {acknowledged}; if the data directory is an old \
             copy, replace the node; otherwise, replace the disk, because it loses flushed data; the \
             node catches up by itself, and does not vote until then"
        );
    } else {
        tracing::error!(
            %node,
            "node {leader} reports that this node has acknowledged entry {acknowledged}, but the log \
             ends at {last}, and no entry was lost since the node started; a new election resolves this"
        );
    }
}

/// Explains the warning about the connection, which looks the same as for a voter.
pub(super) fn log_absent_learner(raft: &Raft, peer: NodeId) {
    let members = raft.membership();
    let has_no_vote = members.contains(peer) && !members.voters_and_pending().contains(&peer);
    if has_no_vote && raft.is_main_group() && raft.leader() == Some(raft.id()) {
        tracing::info!(
            node = %raft.id(), %peer,
            "a learner is unreachable; `raftctl health` says whether the cluster needs it"
        );
    }
}
