//! Everything that a node remembers (Raft Figure 2, "State"), and the methods that read it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use super::{
    apply_failures::Failures,
    archive_hold::ArchiveHold,
    cluster_time::{ClusterClock, IdleTime},
    failure_reports::Reported,
    first_snapshot::FirstSnapshot,
    full_disks::Space,
    healing::Damage,
    leader_first::LeaderFirst,
    log::Log,
    progress::Progress,
    receipts::{Receipts, Recording},
    trailing_entries::Trailing,
};
use crate::{
    core::{Effects, LogReader},
    model::{
        config::Config,
        entry::{Entries, LogState, SnapshotMeta},
        membership::Membership,
        message::{Message, ReadId},
        status::{PeerStatus, Status},
        types::{ClusterTime, GroupId, HardState, LogId, LogIndex, NodeId, Role, Term, Time},
    },
};

/// The Raft state of one node. [`Raft`](crate::core::Raft) documents the methods that it forwards.
#[derive(Clone, Debug)]
pub(crate) struct Protocol {
    pub(super) id: NodeId,
    pub(super) config: Config,
    /// Set if the process runs several groups.
    pub(super) group: Option<GroupId>,
    /// The time of the current step.
    pub(super) now: Time,

    /// The term, the vote and the fence.
    pub(super) hard_state: HardState,
    /// Whether `hard_state` has changed since the last write.
    pub(super) hard_state_changed: bool,
    /// The sequence number of the last write that contains a hard state.
    pub(super) hard_state_sequence: u64,
    pub(super) log: Log,
    /// The entries that were requested from the disk, and have not been used yet. `None` while the disk reads
    /// them.
    pub(super) log_reads: BTreeMap<LogReader, Option<Entries>>,
    pub(super) disk: Disk,
    pub(super) space: Space,
    pub(super) trailing: Trailing,
    pub(super) first_snapshot: FirstSnapshot,
    /// `None` unless the process archives this log.
    pub(super) archive: Option<ArchiveHold>,

    pub(super) role: RoleState,
    pub(super) leader: Option<NodeId>,
    /// When this node last received a message from the leader.
    pub(super) leader_contact: Option<Time>,
    pub(super) following: Following,
    pub(super) elections: ElectionClock,
    pub(super) term_window: TermWindow,

    pub(super) commit_index: LogIndex,
    /// The index of the last entry sent to the state machine. It may not be applied yet.
    pub(super) dispatched_index: LogIndex,
    pub(super) applied_index: LogIndex,
    /// The last entry that the node had applied before it started. `None` in a core without a node.
    pub(super) applied_before_start: Option<LogId>,
    /// Whether that entry is only an upper bound, because the storage has no record of it.
    pub(super) lacks_record: bool,
    pub(super) contradiction: Option<super::restart::Contradiction>,
    pub(super) applying: Applying,
    pub(super) snapshots: Snapshots,
    /// The latest read index, and when it was requested.
    pub(super) latest_read_index: Option<(Time, LogIndex)>,

    pub(super) peers: Peers,
    pub(super) identity: Identity,
    /// The newest version of the application's commands that the state machine can apply.
    pub(super) version: u32,
    /// Set if the version is decided for several groups together. Contains the decision.
    pub(super) cluster_version: Option<u32>,
    /// Whether the state machine lacks a part of its state, because this build can't read it.
    pub(super) has_impairment: bool,
    /// Whether the state machine needs a snapshot from the leader before it can apply entries.
    pub(super) has_lost_state: bool,
    pub(super) failures: Failures,
    pub(super) leader_first: LeaderFirst,
    pub(super) reported: Reported,
    pub(super) receipts: Receipts,
    /// Whether the state machine is a store that can [log rows](super::switch).
    pub(super) executes: bool,
    pub(super) idle_time: IdleTime,
    /// Set until a restored or recovered cluster has skipped the log indexes of its predecessor.
    pub(super) skip: Option<super::terms_after_restore::Skip>,
    /// The start of the node, on its own clock and as Unix time. `None` in a core without a node.
    pub(super) started: Option<(Time, Duration)>,

    /// The effects of the current step.
    pub(super) effects: Effects,
    /// The messages to send, including those that wait until the term and the vote are on disk.
    pub(super) outbox: VecDeque<(NodeId, Message)>,
    /// The role, term and leader in the last [`Effect::RoleChanged`](crate::core::Effect::RoleChanged).
    pub(super) reported_role: (Role, Term, Option<NodeId>),
}

/// The role of the node, with the data for that role.
#[derive(Clone, Debug)]
pub(super) enum RoleState {
    Follower,
    /// Asks for pre-votes for the next term. If the node was a candidate in the current term, it still counts
    /// the votes for the current term.
    PreCandidate {
        pre_votes: Votes,
        votes: Votes,
    },
    Candidate {
        votes: Votes,
    },
    Leader(Box<Leadership>),
}

/// Whether each node granted its vote. The key is the node, so that a duplicate reply counts once.
pub(super) type Votes = BTreeMap<NodeId, bool>;

/// The data that a node has only while it is the leader.
#[derive(Clone, Debug)]
pub(super) struct Leadership {
    /// Sorted, so that the leader always sends messages in the same order.
    pub(super) peers: BTreeMap<NodeId, Progress>,
    /// The index of the first entry of the leader's own term.
    pub(super) term_start: LogIndex,
    pub(super) elected_at: Time,
    pub(super) clock: ClusterClock,
    pub(super) next_heartbeat: Time,
    /// Whether every peer receives a heartbeat in this step.
    pub(super) is_heartbeat_due: bool,
    /// The number of the latest heartbeat round (thesis §6.4).
    pub(super) round: u64,
    pub(super) reads: LeaderReads,
    pub(super) transfer: Option<Transfer>,
    /// The membership change that a caller is waiting for.
    pub(super) change: Option<PendingChange>,
    pub(super) recording: Option<Recording>,
}

/// The reads that a leader has to answer, and its lease.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderReads {
    /// Requests for the next round, oldest first.
    pub(super) waiting: Vec<ReadRequest>,
    /// The rounds in flight, oldest first.
    pub(super) rounds: Vec<ReadRound>,
    /// How long the latest confirmed round took. It only paces the rounds, so safety does not depend on it.
    pub(super) round_trip: Duration,
    /// When the latest confirmed round began. The lease begins at the same time.
    pub(super) lease_start: Option<Time>,
    /// Whether the lease was used since the last heartbeat. If so, the next heartbeat renews it.
    pub(super) is_lease_used: bool,
    /// Whether a successor was asked to start an election. It may do so at any time in this term, so the
    /// leader can't use its lease any more.
    pub(super) is_lease_over: bool,
}

/// A round of heartbeats that confirms reads.
#[derive(Clone, Debug)]
pub(super) struct ReadRound {
    pub(super) number: u64,
    pub(super) began: Time,
    /// The commit index when the round began.
    pub(super) read_index: LogIndex,
    pub(super) requests: Vec<ReadRequest>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRequest {
    /// The follower that sent the request, or `None` for this node itself.
    pub(super) from: Option<NodeId>,
    pub(super) id: ReadId,
    pub(super) since: Time,
}

/// A leadership transfer in progress.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    pub(super) began: Time,
    /// When the leader gives up the transfer.
    pub(super) deadline: Time,
    /// When the leader last asked the successor to start an election. The message may be lost.
    pub(super) asked_at: Option<Time>,
    /// Whether the leader first applies its whole log.
    pub(super) is_planned: bool,
    /// See [`Action::DelayTransfer`](super::Action::DelayTransfer).
    pub(super) is_delayed: bool,
}

/// A membership change that a caller is waiting for.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingChange {
    pub(super) id: u64,
    /// The entry that completes the change: C_new, or the only entry. `None` until it is appended.
    pub(super) done_by: Option<LogIndex>,
}

/// The state of a follower that belongs to the leader of its term.
#[derive(Clone, Debug, Default)]
pub(super) struct Following {
    /// Up to this index, the log is known to match the leader's log.
    pub(super) verified: LogIndex,
    /// The heartbeat round in the last message from the leader.
    pub(super) round: u64,
    /// Whether the node must send an acknowledgement to the leader.
    pub(super) ack_due: bool,
    /// Whether the leader is known to [apply its entries first](super::leader_first).
    pub(super) leader_applies_first: bool,
    /// The leader names its build only to a node with a mismatch.
    pub(super) leader_build: Option<crate::model::receipt::Recorder>,
    /// Only for witnesses: all full voters have the log up to this index.
    pub(super) replicated_index: LogIndex,
    /// The reads that were forwarded to the leader and when, oldest first.
    pub(super) reads: VecDeque<(Time, ReadId)>,
}

/// Decides when this node starts an election.
#[derive(Clone, Copy, Debug)]
pub(super) struct ElectionClock {
    /// The state of the random number generator.
    pub(super) random: u64,
    pub(super) deadline: Time,
    /// Whether the deadline counts only in a step with a tick. See [`Protocol::with_election_timer`].
    pub(super) needs_tick: bool,
    /// How many more election timeouts this node waits, so that nodes with a higher priority can start an
    /// election first. `None` while there is a leader.
    pub(super) timeouts_to_skip: Option<usize>,
    /// The leader that has asked for the last election of this node, if any.
    pub(super) chosen_by: Option<NodeId>,
}

/// Limits how far messages can raise the term in the current time window.
#[derive(Clone, Copy, Debug)]
pub(super) struct TermWindow {
    pub(super) since: Time,
    /// The term at the start of the window.
    pub(super) first: Term,
}

/// The recent progress of this node's disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Disk {
    /// Since when the disk has had pending writes without completing one. `None` if no write is pending.
    pub(super) busy_since: Option<Time>,
    /// A quorum has been ahead of the disk at least since this time, and the disk has completed no write
    /// since then.
    pub(super) behind_since: Option<Time>,
    /// When the last term and vote were sent to the disk.
    pub(super) vote_sent: Time,
    /// How long the disk took to flush that term and vote, or any later write if that was faster.
    pub(super) vote_took: Duration,
    /// When the disk last completed a write.
    pub(super) completed: Time,
}

/// The entries that the state machine has received but not applied yet. Their number and size are limited.
/// Otherwise, a slow state machine could fill the memory with waiting entries.
#[derive(Clone, Debug, Default)]
pub(super) struct Applying {
    /// For each [`Effect::Apply`](crate::core::Effect::Apply), the last index and the size in bytes.
    pub(super) batches: VecDeque<(LogIndex, u64)>,
    pub(super) bytes: u64,
    /// When the state machine has something to do, see [`Input::Deadline`](crate::core::Input::Deadline).
    pub(super) deadline: Option<ClusterTime>,
    /// The last progress of a state machine that is blocked.
    pub(super) blocked_since: Option<Time>,
    /// The commit index when the state machine last resumed.
    pub(super) backlog_end: LogIndex,
    /// The leader's commit index when this node last found a leader, or restored its snapshot.
    pub(super) missed: LogIndex,
    /// A committed entry, and since when it waits for the state machine.
    pub(super) timed: Option<(LogIndex, Time)>,
    /// Whether the timed entry before it has waited for `request_timeout`.
    pub(super) was_late: bool,
    /// How long this node would wait for a command as the leader, and until when that holds.
    pub(super) hang_limit: (Duration, Time),
    /// Whether the state machine pauses for the work on a large state, or catches up after that.
    pub(super) is_housekeeping: bool,
}

/// The snapshots of this node, and those from the leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshots {
    /// Whether the node has snapshot storage.
    pub(super) enabled: bool,
    /// The newest snapshot on disk.
    pub(super) latest: Option<SnapshotMeta>,
    /// The previous snapshot, if `latest` is [that of a stop](super::last_snapshot).
    pub(super) kept: Option<Box<SnapshotMeta>>,
    pub(super) is_taking: bool,
    /// Whether that snapshot still waits for this node's turn.
    pub(super) is_waiting: bool,
    /// Whether the last attempt was for a peer.
    pub(super) is_full: bool,
    /// Whether the last attempt was for the result of a slow rebuild.
    pub(super) is_of_rebuild: bool,
    /// Whether the state machine has answered the last attempt without a snapshot.
    pub(super) is_unsupported: bool,
    pub(super) failure: Option<SnapshotFailure>,
    pub(super) damage: Damage,
    /// The applied index when the last snapshot was taken or attempted.
    pub(super) taken_index: LogIndex,
    /// The total size of all entries sent to the state machine so far, and the same total at the time of the
    /// last snapshot or attempt.
    pub(super) dispatched_bytes: u64,
    pub(super) taken_bytes: u64,
    /// The number of entries in `dispatched_bytes`.
    pub(super) dispatched_entries: u64,
    /// `taken_index` and `taken_bytes` before the last attempt.
    pub(super) taken_before_full: (LogIndex, u64),
    /// Until when the node neither retries a snapshot nor takes one for a peer, because the last attempt
    /// failed.
    pub(super) full_refused_until: Time,
    /// A snapshot that this node is receiving from the leader.
    pub(super) receiving: Option<ReceivedSnapshot>,
    /// The leader's snapshot that is replacing this node's state and log.
    pub(super) restoring: Option<SnapshotMeta>,
    /// How many consecutive snapshots could not be restored, and until when the node refuses further
    /// snapshots.
    pub(super) failures: u32,
    pub(super) refused_until: Time,
    /// The snapshots that the storage must keep, as last reported in
    /// [`Effect::RetainSnapshots`](crate::core::Effect::RetainSnapshots).
    pub(super) retained: Vec<u64>,
    /// The number of snapshots that the other groups of this process are sending.
    pub(super) other_transfers: u64,
}

/// Consecutive snapshots that have failed because of the state machine, or for lack of space.
#[derive(Clone, Debug)]
pub(super) struct SnapshotFailure {
    pub(super) count: u32,
    /// The state machine's reason for the last one, or `None` if it did not fit.
    pub(super) reason: Option<String>,
    /// Whether the last one was for a peer.
    pub(super) is_full: bool,
}

#[derive(Clone, Debug)]
pub(super) struct ReceivedSnapshot {
    pub(super) snapshot: SnapshotMeta,
    pub(super) next_offset: u64,
    /// Whether all chunks are stored, and the storage completes the snapshot.
    pub(super) is_finishing: bool,
}

/// The nodes that this node exchanges messages with: the other members, and for a while also removed ones.
#[derive(Clone, Debug, Default)]
pub(super) struct Peers {
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// The membership from which `addresses` was computed, and the log ID of its entry. The log ID is `None`
    /// at the start.
    pub(super) members: (Option<LogId>, Membership),
    pub(super) removed: BTreeMap<NodeId, RemovedPeer>,
}

/// A node that was removed from the cluster.
#[derive(Clone, Debug)]
pub(super) struct RemovedPeer {
    pub(super) address: String,
    /// When this node stops communicating with the removed node. `None` until the change is committed.
    pub(super) until: Option<Time>,
}

/// The identity of this node, and what it knows about the identities of others.
#[derive(Clone, Debug, Default)]
pub(super) struct Identity {
    /// The incarnation of this node's log, or 0 if it has none.
    pub(super) incarnation: u64,
    /// Whether this node joined an existing cluster. `false` for the initial members.
    pub(super) is_joining: bool,
    /// Whether the rules for [bootstrapping](super::bootstrap) apply.
    pub(super) guards_bootstrap: bool,
    /// Since when this new node has had a quorum of pre-votes, and no denial.
    pub(super) unopposed_since: Option<Time>,
    /// Whether this node has acknowledged entries or led since its start. If so, the node knows which entries
    /// its log must have.
    pub(super) knows_its_log: bool,
    /// The peers that were rejected within the last election timeout, and when.
    pub(super) rejected: BTreeMap<NodeId, Time>,
    /// Since when the leader has known an incarnation that it has not recorded yet.
    pub(super) unrecorded_since: Option<Time>,
    /// The members that have [vouched](super::lost_disks) for another incarnation than the recorded one.
    pub(super) vouched: BTreeMap<NodeId, u64>,
    /// The voters whose ignored vote has been reported.
    pub(super) ignored_voters: BTreeSet<NodeId>,
    /// The snapshot with which this node [founds a cluster](super::creation), until its term is on disk.
    pub(super) first_snapshot: Option<u64>,
}

impl Protocol {
    pub(crate) fn new(
        id: NodeId,
        config: &Config,
        seed: u64,
        now: Time,
        state: LogState,
        base: Membership,
    ) -> Protocol {
        let (hard_state, purged) = (state.hard_state, state.purged().index);
        let failures = Failures::after_start(state.last());
        let identity = Identity { incarnation: state.incarnation, ..Identity::default() };
        // thesis §6.4.1: before the restart, this node may have promised a leader not to vote for others.
        let may_have_promised = config.lease_reads && hard_state.term > Term(0);
        let mut raft = Protocol {
            id,
            config: config.clone(),
            group: None,
            now,
            hard_state,
            hard_state_changed: false,
            hard_state_sequence: 0,
            log: Log::new(state, base),
            log_reads: BTreeMap::new(),
            disk: Disk::default(),
            space: Space::default(),
            trailing: Trailing::default(),
            first_snapshot: FirstSnapshot::default(),
            archive: None,
            role: RoleState::Follower,
            leader: None,
            leader_contact: may_have_promised.then_some(now),
            following: Following::default(),
            elections: ElectionClock {
                random: seed,
                deadline: now,
                needs_tick: false,
                timeouts_to_skip: None,
                chosen_by: None,
            },
            term_window: TermWindow { since: now, first: hard_state.term },
            // The commit index is not part of the hard state (Raft Figure 2). See also `restart.rs`.
            commit_index: purged,
            dispatched_index: purged,
            applied_index: purged,
            applied_before_start: None,
            lacks_record: false,
            contradiction: None,
            applying: Applying::default(),
            snapshots: Snapshots::default(),
            latest_read_index: None,
            peers: Peers::default(),
            identity,
            version: 1,
            cluster_version: None,
            has_impairment: false,
            has_lost_state: false,
            failures,
            leader_first: LeaderFirst::default(),
            reported: Reported::default(),
            receipts: Receipts::default(),
            executes: false,
            idle_time: IdleTime::default(),
            skip: None,
            started: None,
            effects: Effects::new(),
            outbox: VecDeque::new(),
            reported_role: (Role::Follower, hard_state.term, None),
        };
        raft.commit_to(purged);
        raft.restart_election_timeout();
        raft.find_first_peers();
        raft
    }

    pub(crate) fn in_group(mut self, group: GroupId) -> Protocol {
        self.group = Some(group);
        self
    }

    pub(super) fn leadership(&self) -> Option<&Leadership> {
        match &self.role {
            RoleState::Leader(leadership) => Some(leadership),
            _ => None,
        }
    }

    pub(super) fn leadership_mut(&mut self) -> Option<&mut Leadership> {
        match &mut self.role {
            RoleState::Leader(leadership) => Some(leadership),
            _ => None,
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn group(&self) -> Option<GroupId> {
        self.group
    }

    /// Returns whether this group stands for its process: it is the only one, or group 0.
    pub(crate) fn is_main_group(&self) -> bool {
        self.group.is_none_or(|group| group == GroupId(0))
    }

    pub(crate) fn is_data_group(&self) -> bool {
        self.cluster_version.is_some()
    }

    pub(crate) fn term(&self) -> Term {
        self.hard_state.term
    }

    pub(crate) fn role(&self) -> Role {
        match self.role {
            RoleState::Follower => Role::Follower,
            RoleState::PreCandidate { .. } => Role::PreCandidate,
            RoleState::Candidate { .. } => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub(crate) fn voted_for(&self) -> Option<NodeId> {
        self.hard_state.voted_for
    }

    pub(crate) fn fence(&self) -> Option<Term> {
        self.hard_state.fence
    }

    pub(crate) fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    pub(crate) fn applied_index(&self) -> LogIndex {
        self.applied_index
    }

    pub(crate) fn flushed_index(&self) -> LogIndex {
        self.log.flushed()
    }

    pub(crate) fn last_log_id(&self) -> LogId {
        self.log.last()
    }

    pub(crate) fn first_index(&self) -> LogIndex {
        self.log.purged().index.next()
    }

    pub(crate) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.terms().term_at(index)
    }

    pub(crate) fn membership(&self) -> &Membership {
        self.log.membership().1
    }

    pub(crate) fn membership_log_id(&self) -> LogId {
        self.log.membership().0
    }

    pub(crate) fn peers(&self) -> &BTreeMap<NodeId, String> {
        &self.peers.addresses
    }

    pub(crate) fn match_indexes(&self) -> impl Iterator<Item = (NodeId, LogIndex)> {
        let peers = self.leadership().into_iter().flat_map(|leadership| &leadership.peers);
        peers.map(|(peer, progress)| (*peer, progress.match_index()))
    }

    pub(crate) fn unresponsive_peers(&self, now: Time) -> Vec<NodeId> {
        let timeout = self.config.election_timeout_min;
        let peers = self.leadership().into_iter().flat_map(|leadership| &leadership.peers);
        let unresponsive = peers.filter(|(_, progress)| !progress.has_responded_within(timeout, now));
        unresponsive.map(|(peer, _)| *peer).collect()
    }

    pub(crate) fn status(&self, now: Time) -> Status {
        let last = self.log.last();
        let leadership = self.leadership();
        let peers = leadership.into_iter().flat_map(|leadership| &leadership.peers);
        let receiving = self.snapshots.receiving.as_ref();
        let describe = |peer: &Progress| PeerStatus {
            is_behind: self.is_peer_behind(peer),
            ..peer.status(last.index, now)
        };
        Status {
            id: self.id,
            incarnation: self.identity.incarnation,
            election_timeout: Some(self.config.election_timeout_max),
            self_repair: self.config.self_repair,
            is_drill: self.config.drill,
            wanted_voters: self.wanted_voters(),
            role: self.role(),
            term: self.term(),
            voted_for: self.voted_for(),
            fence: self.fence(),
            leader: self.leader,
            first_index: self.first_index(),
            last_log_id: last,
            last_log_time: self.last_log_time(),
            flushed_index: self.flushed_index(),
            commit_index: self.commit_index,
            applied_index: self.applied_index,
            snapshot: self.snapshots.latest.clone(),
            receiving: receiving.map(|it| (it.next_offset, it.snapshot.size_bytes)),
            membership: self.membership().clone(),
            membership_log_id: self.membership_log_id(),
            version: self.readiness().version,
            peers: peers.map(|(peer, progress)| (*peer, describe(progress))).collect(),
            transfer: leadership.and_then(|leadership| leadership.transfer.as_ref()).map(|it| it.to),
            election_in: leadership.is_none().then(|| self.elections.deadline.since(now)),
            disk_stalled_for: self.disk_stalled_for(now),
            apply_stalled_for: self.apply_stalled_for(now),
            is_behind: Some(self.is_behind(now)),
            read_confirmed_ago: self.read_confirmed_ago(now),
            snapshot_error: self.snapshots.failure.as_ref().and_then(|failure| failure.reason.clone()),
            is_log_full: self.is_log_full(),
            snapshot_lacks_space: self.snapshot_lacks_space(),
            is_group_waiting: self.is_group_waiting(),
            raises_counters: self.waits_for_skip(),
            was_failed_command_applied: self.open_failure().is_some_and(|it| self.was_applied(it.entry)),
            needs_snapshots: self.needs_snapshots(),
            logs_commands: self.executes && !self.runs_requests(),
            switch: self.log.switch(),
            build_change: self.receipts.build_change,
            ..Status::default()
        }
    }
}
