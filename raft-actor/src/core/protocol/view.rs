//! What other code can read of a leader, in addition to the getters in `state.rs`.

use std::time::Duration;

use super::{progress::Progress, snapshot_transfer::SnapshotTransfer, state::Protocol};
use crate::model::{
    config::Config,
    types::{LogIndex, NodeId, Term, Time},
};

/// What a leader knows about a peer.
#[derive(Clone, Copy)]
pub(crate) struct Follower {
    /// Changes whenever the leader forgets the progress of the peer.
    pub(crate) epoch: (Term, u64),
    pub(crate) match_index: LogIndex,
    /// How much of a snapshot it has stored.
    pub(crate) snapshot_bytes: u64,
    /// Whether it receives a snapshot instead of entries.
    pub(crate) replaces_log: bool,
    pub(crate) last_reply: Option<Time>,
    /// The first and the last time since that reply at which an empty node with its id has replied.
    pub(crate) only_empty: Option<(Time, Time)>,
    /// Whether it can store and apply entries.
    pub(crate) is_ready: bool,
    /// Whether it declines leadership, as it does while its log is full.
    pub(crate) is_blocked: bool,
    /// Whether its build can't read a part of its state.
    pub(crate) is_impaired: bool,
    /// Whether its build gets another result than a receipt records.
    pub(crate) has_mismatch: bool,
    /// Whether it has [much to apply](super::backlog).
    pub(crate) is_behind: bool,
    /// Whether it lacks at most `promotion_lag_max` committed entries.
    pub(crate) is_close: bool,
    /// Whether it is connected, is not fenced, and has caught up after its last snapshot.
    pub(crate) is_intact: bool,
    /// Whether it has applied the entry on which the leader has failed.
    pub(crate) is_ahead: bool,
}

impl Protocol {
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the time of the current or the last step.
    pub(crate) fn now(&self) -> Time {
        self.now
    }

    pub(crate) fn is_heartbeat_due(&self) -> bool {
        self.leadership().is_some_and(|leadership| leadership.is_heartbeat_due)
    }

    /// Returns `None` unless a transfer is in progress.
    pub(crate) fn is_transfer_planned(&self) -> Option<bool> {
        Some(self.leadership()?.transfer.as_ref()?.is_planned)
    }

    /// Returns how long this node has led, or `None` unless it leads and accepts writes.
    pub(crate) fn serving_for(&self, now: Time) -> Option<Duration> {
        self.leadership().filter(|_| self.accepts_proposals().is_ok()).map(|it| now.since(it.elected_at))
    }

    pub(super) fn is_close(&self, peer: &Progress) -> bool {
        self.commit_index.0.saturating_sub(peer.match_index().0) <= self.config.promotion_lag_max
    }

    pub(crate) fn follower(&self, node: NodeId) -> Option<Follower> {
        let peer = self.peer(node)?;
        let is_close = self.is_close(peer);
        // Under load, a distant peer always lacks some entries, so its retention never ends.
        let is_rebuilding =
            peer.snapshot.is_some() || (peer.retention.is_some_and(|it| it.lasts(self.now)) && !is_close);
        Some(Follower {
            epoch: (self.term(), peer.first_round),
            match_index: peer.match_index(),
            snapshot_bytes: peer.snapshot.as_ref().map_or(0, SnapshotTransfer::stored_bytes),
            replaces_log: peer.replaces_log(),
            last_reply: peer.last_reply(),
            only_empty: peer.only_empty,
            is_ready: self.is_ready(peer),
            is_blocked: peer.readiness.is_blocked(),
            is_impaired: peer.readiness.is_impaired(),
            has_mismatch: peer.has_mismatch(),
            is_behind: self.is_peer_behind(peer),
            is_close,
            is_intact: !(is_rebuilding || peer.is_disconnected || peer.is_fenced),
            is_ahead: self.is_overtaken_by(peer),
        })
    }
}
