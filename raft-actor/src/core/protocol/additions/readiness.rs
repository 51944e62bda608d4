//! Members that cannot apply the log: their build is too old, or they have lost their state.
//!
//! Such a member works like a witness until it is ready again. It stores entries, acknowledges them and
//! votes. If it leads, it accepts no proposals, and transfers leadership to a member that is ready.
//!
//! # Versions
//!
//! A release of the application can add commands. If a leader appended such a command too early, the members
//! with the previous release could not apply it. So every member reports which version it can apply. Once all
//! members except the witnesses can apply a version, the leader records it in the membership. All entries
//! after that one may contain the new commands. The groups of a sharded cluster also wait for each other.
//!
//! # Lost state
//!
//! If the state machine stores its state itself, the node can lose the state without losing its log. The log
//! alone cannot restore the state if it was purged. So the node asks the leader for a snapshot. While it
//! receives the snapshot, it continues to receive entries.

use std::time::Duration;

use super::{
    membership_checks::Amendment, progress::Progress, snapshot_transfer::SnapshotTransfer, state::Protocol,
};
use crate::model::{
    entry::SnapshotMeta,
    message::Readiness,
    types::{LogIndex, NodeId},
};

impl Protocol {
    pub(crate) fn with_version(mut self, version: u32) -> Protocol {
        self.version = version;
        self
    }

    /// Makes the group follow a version that is decided for several groups together.
    pub(crate) fn with_cluster_version(mut self, version: Option<u32>) -> Protocol {
        self.cluster_version = version;
        self
    }

    pub(crate) fn with_lost_state(mut self) -> Protocol {
        let purged = self.log.purged().index;
        (self.dispatched_index, self.applied_index) = (purged, purged);
        self.has_lost_state = true;
        self
    }

    /// Returns whether the node waits for a snapshot because it has lost its state.
    pub(crate) fn has_lost_state(&self) -> bool {
        self.has_lost_state
    }

    /// Returns the newest version of the application's commands that the state machine can apply.
    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    /// Returns whether the state machine can apply the commands that are in force now.
    pub(crate) fn is_new_enough(&self) -> bool {
        self.membership().version() <= self.version
    }

    /// Returns whether the leader's entry at `index` can be in the first layout, as far as this node knows.
    pub(crate) fn may_be_first_layout(&self, index: LogIndex) -> bool {
        index <= self.commit_index
            || self.log.last().index == LogIndex(0)
            || self.log.is_first_layout_after(self.commit_index.max(LogIndex(1)))
    }

    /// Returns whether this node can answer clients when it leads. If not, it should not lead for long.
    pub(super) fn can_serve(&self) -> bool {
        self.has_usable_state() && self.apply_stalled_for(self.now).is_none()
    }

    pub(super) fn has_usable_state(&self) -> bool {
        !self.is_witness() && self.needed_snapshot().is_none() && self.is_new_enough()
    }

    /// Returns the index of the last entry that the state machine can apply. Later entries can contain
    /// commands of a newer version.
    pub(super) fn last_applicable(&self) -> LogIndex {
        let last = match (self.has_lost_state, self.is_new_enough()) {
            (true, _) => self.dispatched_index,
            (false, true) => self.skip.as_ref().map_or(LogIndex(u64::MAX), |skip| skip.first),
            (false, false) => self.log.last_of_version(self.version),
        };
        last.min(self.last_undisputed()).min(self.last_as_member())
    }

    /// Returns what this node reports to the leader about its state machine.
    pub(super) fn readiness(&self) -> Readiness {
        let version = match self.config.version_max {
            0 => self.version,
            // The limit can delay a new version, but has no effect on a version that is already in force.
            limit => self
                .version
                .min(limit.max(self.membership().version()).max(self.cluster_version.unwrap_or(0))),
        };
        let is_busy = self.declines_leadership() || self.applying.is_housekeeping;
        if is_busy || self.is_log_full() || self.is_blocked_by_mismatch() {
            return Readiness::blocked(version);
        }
        match self.needed_snapshot().filter(|_| self.is_new_enough()) {
            None if self.is_impaired() => Readiness::impaired(version),
            None if self.is_behind(self.now) => Readiness::behind(version),
            needs_snapshot => Readiness { version, needs_snapshot },
        }
    }

    /// Returns whether a peer reports a state that can serve. One undecodable row impairs all nodes, so an
    /// impaired leader demands no more than it has. It could otherwise neither hand over nor add a voter.
    pub(super) fn reports_usable_state(&self, peer: &Progress) -> bool {
        peer.readiness.needs_snapshot.is_none() || (self.is_impaired() && peer.readiness.is_impaired())
    }

    /// If this node leads, and all members that apply commands can apply a newer version, puts that version
    /// in force.
    pub(super) fn raise_version(&mut self) {
        let membership = self.membership();
        if self.version <= membership.version() {
            return;
        }
        let Some(leadership) = self.leadership() else { return };
        let own = self.readiness().version;
        if own <= membership.version() {
            return;
        }
        let reported = |node: NodeId| match leadership.peers.get(&node) {
            Some(peer) => peer.readiness.version,
            None if node == self.id => own,
            None => 0,
        };
        let full_members = membership.nodes().filter(|node| !membership.is_witness(*node));
        let version: u32 = match self.cluster_version {
            None => full_members.map(reported).min().unwrap_or_default(),
            Some(decided) => {
                // Every node has allowed that version, so a member that stays silent does not delay it.
                let timeout: Duration = self.config.election_timeout_max;
                let waits: bool = self.now.since(leadership.elected_at) < timeout;
                let is_silent = |node: &NodeId| {
                    leadership
                        .peers
                        .get(node)
                        .is_some_and(|peer| !peer.has_responded_within(timeout, self.now))
                };
                let versions = full_members.filter(|node| !is_silent(node) || waits).map(reported);
                versions.filter(|it| waits || *it > 0).fold(decided.min(own), u32::min)
            }
        };
        // After a refusal, the next step tries again.
        _ = self.append_membership(Amendment::Version(version));
    }
}

// Lost state.
impl Protocol {
    /// Returns the entry that a snapshot must cover, if the state machine can't continue from the log.
    fn needed_snapshot(&self) -> Option<LogIndex> {
        let needed = self.end_of_missing_state().or_else(|| self.unreadable_next())?;
        // The leader ignores a request for a skipped entry, because the skip usually ends the wait.
        let skip = self.skip_of(needed).filter(|decision| decision.at <= self.log.flushed());
        Some(skip.map_or(needed, |decision| decision.at))
    }

    /// Sends a snapshot to a peer that has lost its state, but not its log.
    pub(super) fn send_lost_state(&mut self, to: NodeId, peer: &mut Progress) {
        // This node can't take a snapshot of entries that it has not applied yet.
        let can_cover = |needed: &LogIndex| *needed <= self.applied_index && self.skip_of(*needed).is_none();
        let Some(needed) = peer.readiness.needs_snapshot.filter(can_cover) else { return };
        if peer.snapshot.is_some() || !peer.is_replicating() {
            return;
        }
        match self.snapshot_for(to).filter(|snapshot| snapshot.last.index >= needed) {
            Some(snapshot) => {
                let retry_after = self.config.election_timeout_max;
                peer.snapshot = Some(SnapshotTransfer::new(snapshot, retry_after));
            }
            None => self.take_full_snapshot(peer),
        }
    }

    /// Returns whether this node can replace its lost state with the snapshot, and then continue with its own
    /// log.
    pub(super) fn restores_lost_state(&self, snapshot: &SnapshotMeta) -> bool {
        !snapshot.without_state && self.needed_snapshot().is_some_and(|needed| snapshot.last.index >= needed)
    }
}
