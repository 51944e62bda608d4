//! Decides whether a group can rely on one member.

use std::time::Duration;

use super::{PeerState, PeerStatus, Status};
use crate::model::types::LogIndex;

/// A member that lacks more committed entries is catching up. By default, it could not become a voter either.
const LAG_MAX: u64 = 1000;

/// A member that has more committed entries to apply is catching up, if its release has no better measure.
const APPLY_LAG_MAX: u64 = 10_000;

/// Replaces the election timeout of a leader that does not report it.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a group can't rely on a member. If several causes apply, the first one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Cause {
    /// The process did not respond.
    Silent,
    /// The process responded, but does not run the group.
    NotStarted,
    /// The node has stopped after an error.
    Failed,
    /// The node is shutting down.
    Stopping,
    /// The node's data directory is not the one that the group has recorded.
    LostData,
    /// The node's log belongs to a cluster with another genesis.
    OtherCluster,
    /// Other nodes reject this one, or it refuses to form a cluster.
    Rejected,
    /// The disk does not respond.
    DiskStalled,
    /// The node and the leader do not hear from each other.
    NoContact,
    /// The node can't read or apply what the leader sends.
    CannotReplicate,
    /// The state machine makes no progress.
    ApplyStalled,
    /// The node has lost log entries, so it does not vote.
    Fenced,
    /// The node responds to heartbeats, but stores no new entries.
    ReplicationStalled,
    /// The node is far behind, receives a snapshot, or lacks the current member list.
    CatchingUp,
    /// A file is damaged, or the disk is full. The node may stop when it needs the file.
    Storage,
    /// The node can't connect to another working voter, so they could not elect a leader together.
    Partitioned,
    /// The only voter of a group works, but a node of another cluster rejects it.
    Disputed,
    /// The state differs from that of other replicas. The node still votes, and serves reads if it agrees
    /// with the leader.
    Diverged,
}

impl Cause {
    /// Each cause, with its name in metrics and JSON.
    pub const NAMES: &[(Cause, &str)] = &[
        (Cause::Silent, "silent"),
        (Cause::NotStarted, "not_started"),
        (Cause::Failed, "failed"),
        (Cause::Stopping, "stopping"),
        (Cause::LostData, "lost_data"),
        (Cause::OtherCluster, "other_cluster"),
        (Cause::Rejected, "rejected"),
        (Cause::DiskStalled, "disk_stalled"),
        (Cause::NoContact, "no_contact"),
        (Cause::CannotReplicate, "cannot_replicate"),
        (Cause::ApplyStalled, "apply_stalled"),
        (Cause::Fenced, "fenced"),
        (Cause::ReplicationStalled, "replication_stalled"),
        (Cause::CatchingUp, "catching_up"),
        (Cause::Storage, "storage"),
        (Cause::Partitioned, "partitioned"),
        (Cause::Disputed, "disputed"),
        (Cause::Diverged, "diverged"),
    ];

    /// Returns the name of the cause in metrics and JSON.
    pub fn name(self) -> &'static str {
        Cause::NAMES.iter().find(|(cause, _)| *cause == self).map_or("unknown", |(_, name)| name)
    }

    /// Returns the causes that a node can see without the status of other nodes.
    pub fn seen_by(status: &Status) -> impl Iterator<Item = Cause> + use<> {
        let unapplied = status.commit_index.0.saturating_sub(status.applied_index.0);
        let is_alone = status.membership.all_voters().eq([status.id]);
        let causes = [
            (status.failure.is_some(), Cause::Failed),
            (status.is_stopping, Cause::Stopping),
            (
                status.refusal.is_some() && (status.leader.is_none() || status.fence.is_some()),
                Cause::Rejected,
            ),
            (status.disk_stalled_for.is_some(), Cause::DiskStalled),
            (status.replication_error.is_some(), Cause::CannotReplicate),
            (status.apply_stalled_for.is_some(), Cause::ApplyStalled),
            (status.fence.is_some(), Cause::Fenced),
            (status.is_behind.unwrap_or(unapplied > APPLY_LAG_MAX), Cause::CatchingUp),
            (status.storage_warning.is_some(), Cause::Storage),
            (status.refusal.is_some() && is_alone, Cause::Disputed),
        ];
        causes.into_iter().filter_map(|(applies, cause)| applies.then_some(cause))
    }

    /// Returns whether a voter with this cause still votes in elections.
    pub fn can_vote(self) -> bool {
        self >= Cause::NoContact && self != Cause::Fenced
    }

    /// Returns whether a node with this cause can still serve clients.
    pub(super) fn can_serve(self) -> bool {
        self >= Cause::Fenced
    }
}

/// Compares a node's log with the member list of `newest`.
pub(super) fn identity(status: &Status, newest: &Status) -> Option<Cause> {
    let differ = |ours: u64, theirs: u64| ours != 0 && theirs != 0 && ours != theirs;
    if differ(newest.membership.incarnation(status.id), status.incarnation) {
        return Some(Cause::LostData);
    }
    differ(newest.membership.genesis(), status.membership.genesis()).then_some(Cause::OtherCluster)
}

/// Compares a follower's view with the leader's. Either one alone can be outdated: the leader remembers a
/// process that has ended, and a rejected node still follows the leader.
pub(super) fn replication(status: &Status, leader: &Status) -> Option<Cause> {
    let timeout = leader.election_timeout.unwrap_or(CONTACT_TIMEOUT);
    let follows = (status.leader, status.term) == (Some(leader.id), leader.term);
    let is_linked = !status.unreachable.contains(&leader.id) && !leader.unreachable.contains(&status.id);
    let is_heard = |peer: &&PeerStatus| peer.last_contact.is_some_and(|silence| silence <= timeout);
    // Without an incarnation, only the empty log shows that the leader has heard an earlier process.
    let is_turned_away = status.refusal.is_some() && status.last_log_id.index <= LogIndex(1);
    let peer = leader.peers.get(&status.id).filter(is_heard);
    let Some(peer) = peer.filter(|_| follows && is_linked && !is_turned_away) else {
        return Some(if status.refusal.is_some() { Cause::Rejected } else { Cause::NoContact });
    };
    if leader.stalled_peers.contains(&status.id) {
        return Some(Cause::ReplicationStalled);
    }
    // A new voter starts no election until its own log records its incarnation.
    let is_recorded = status.incarnation == 0 || status.membership.incarnation(status.id) != 0;
    let has_members = status.membership_log_id == leader.membership_log_id
        && peer.match_index >= leader.membership_log_id.index;
    let is_current = is_recorded && has_members && peer.snapshot.is_none() && keeps_up(peer, leader);
    (!is_current || peer.is_behind).then_some(Cause::CatchingUp)
}

/// Returns whether a peer can acknowledge a new entry soon.
pub(super) fn keeps_up(peer: &PeerStatus, leader: &Status) -> bool {
    let uncommitted = leader.last_log_id.index.0.saturating_sub(leader.commit_index.0);
    peer.state != PeerState::Snapshot && peer.lag.saturating_sub(uncommitted) <= LAG_MAX
}
