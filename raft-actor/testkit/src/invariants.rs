//! Invariants that a cluster must satisfy after every step of a core: the five properties of Raft Figure 3
//! under their names in the paper, and further properties that this crate adds. A test that runs cores, or
//! observes those of complete nodes, passes each write, each message and each node after its step to
//! [`Invariants`]. A [`Violation`] describes which invariant was broken, and how.

mod held;

use std::{collections::BTreeMap, sync::Arc};

pub use self::held::{Held, HeldLog, Kept};

use raft_actor::{
    core::Raft,
    entry::{Entry, SnapshotMeta},
    membership::Membership,
    message::{AppendOutcome, Message, ReadId},
    types::{ClusterTime, HardState, LogId, LogIndex, NodeId, Role, Term},
};

/// A broken invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the rule \"{invariant}\" is broken: {what}")]
pub struct Violation {
    /// The name of the invariant, from [`INVARIANTS`] or [`simulation`](crate::simulation).
    pub invariant: &'static str,
    /// The observation that breaks the invariant.
    pub what: String,
}

impl From<Violation> for String {
    fn from(violation: Violation) -> String {
        violation.to_string()
    }
}

/// Raft Figure 3: at most one leader can be elected in a given term.
pub const ELECTION_SAFETY: &str = "Election Safety";
/// Raft Figure 3: a leader never overwrites or deletes entries in its log.
pub const LEADER_APPEND_ONLY: &str = "Leader Append-Only";
/// Raft Figure 3: if two logs contain the same entry at an index, they are identical up to this index.
pub const LOG_MATCHING: &str = "Log Matching";
/// Raft Figure 3: an entry that is committed in a term is in the logs of the leaders of all later terms.
pub const LEADER_COMPLETENESS: &str = "Leader Completeness";
/// Raft Figure 3: no two servers apply different entries at the same index.
pub const STATE_MACHINE_SAFETY: &str = "State Machine Safety";
/// While a node runs, its commit index never decreases and never exceeds the end of its log.
pub const COMMIT_INDEX_NEVER_DECREASES: &str = "The commit index never decreases";
/// While a node runs, its term never decreases.
pub const TERM_NEVER_DECREASES: &str = "The term never decreases";
/// A state machine applies only entries that are committed and on the disk of its own node. It applies each
/// index once, in order, and never returns to an earlier state.
pub const APPLIED_IS_COMMITTED: &str = "Only committed entries are applied";
/// A node acknowledges only entries that it has flushed.
pub const ACKNOWLEDGED_IS_FLUSHED: &str = "Only flushed entries are acknowledged";
/// Before a node sends a message, the message's term and any vote in it are on the node's disk.
pub const FLUSHED_BEFORE_SENT: &str = "Terms and votes are flushed before they are sent";
/// A node votes for at most one candidate per term, even across restarts.
pub const ONE_VOTE_PER_TERM: &str = "One vote per term";
/// While a node leads a term, the match index of each peer never decreases.
pub const MATCH_INDEX_NEVER_DECREASES: &str = "The match index never decreases";
/// A read returns all data that was committed when the read began.
pub const READS_ARE_NOT_STALE: &str = "Reads are not stale";
/// An entry that a node considers committed is on the disks of a quorum. A fenced node counts towards this
/// quorum even if it has lost the entry.
pub const COMMITTED_IS_ON_A_QUORUM: &str = "Committed entries are on a quorum";
/// Within a log, the time of the cluster never decreases.
pub const TIME_NEVER_DECREASES: &str = "The time never decreases";
/// All entries that were purged from a log are covered by a durable snapshot on the same node.
pub const PURGED_IS_IN_A_SNAPSHOT: &str = "Purged entries are in a snapshot";
/// Flushed data survives a crash.
pub const FLUSHED_IS_KEPT: &str = "Flushed data is kept";

/// The names of the invariants of the cores. [`simulation`](crate::simulation) has more, for whole clusters.
pub const INVARIANTS: [&str; 17] = [
    ELECTION_SAFETY,
    LEADER_APPEND_ONLY,
    LOG_MATCHING,
    LEADER_COMPLETENESS,
    STATE_MACHINE_SAFETY,
    COMMIT_INDEX_NEVER_DECREASES,
    TERM_NEVER_DECREASES,
    APPLIED_IS_COMMITTED,
    ACKNOWLEDGED_IS_FLUSHED,
    FLUSHED_BEFORE_SENT,
    ONE_VOTE_PER_TERM,
    MATCH_INDEX_NEVER_DECREASES,
    READS_ARE_NOT_STALE,
    COMMITTED_IS_ON_A_QUORUM,
    TIME_NEVER_DECREASES,
    PURGED_IS_IN_A_SNAPSHOT,
    FLUSHED_IS_KEPT,
];

/// Returns a violation of `invariant` if `holds` is false. `what` describes the violation.
pub(super) fn ensure(
    holds: bool,
    invariant: &'static str,
    what: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { invariant, what: what() }) }
}

/// Returns whether the node's fence prevents it from voting for a candidate without this entry. If it does,
/// the entry counts as stored even if the node has lost it.
pub fn lost_behind_fence(held: HardState, entry: LogId) -> bool {
    held.fence.is_some_and(|fence| entry.term <= fence)
}

/// The state of a node after a step.
#[derive(Clone, Copy, Debug)]
pub struct NodeView<'a> {
    /// The node.
    pub raft: &'a Raft,
    /// The log after all pending writes are flushed.
    pub log: &'a dyn HeldLog,
    /// The log that the node would recover from its disk after a restart. This takes into account that a
    /// durable snapshot can replace the log.
    pub disk: &'a dyn HeldLog,
    /// The entries that the state machine has applied in this run, after the state that it was restored from.
    pub applied: &'a dyn HeldLog,
    /// The log has not changed up to this index since the previous check of the node, so these entries are
    /// not checked again. 0 if this is unknown.
    pub unchanged: LogIndex,
}

/// The observations of earlier checks, for one node in its current run.
#[derive(Clone, Debug, Default)]
struct Seen {
    term: Term,
    commit_index: LogIndex,
    applied: LogIndex,
    members: Option<Arc<Membership>>,
    /// If the node leads: its term, its last entry, and the match index of each peer.
    leading: Option<(Term, LogId, BTreeMap<NodeId, LogIndex>)>,
}

/// The history of a cluster. Every new observation is checked against it.
#[derive(Clone, Debug, Default)]
pub struct Invariants {
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// Every entry ever written, with the id of the entry before it.
    known: BTreeMap<LogId, (LogId, Entry)>,
    /// All committed entries in log order, each with the term in which its commit was first observed.
    committed: Vec<(LogId, Term)>,
    /// The committed entries whose commit was first observed after a later term already had a leader.
    late: Vec<(LogId, Term)>,
    seen: BTreeMap<NodeId, Seen>,
    /// The number of committed entries when each read began.
    reads: BTreeMap<(NodeId, ReadId), usize>,
    /// The last entry covered by each snapshot that was sent, by snapshot id.
    snapshots: BTreeMap<u64, LogId>,
}

impl Invariants {
    /// Returns all committed entries in log order, each with the term in which its commit was first observed.
    pub fn committed(&self) -> &[(LogId, Term)] {
        &self.committed
    }

    /// Returns an entry that any node has written.
    pub fn known(&self, id: LogId) -> Option<&Entry> {
        self.known.get(&id).map(|(_, entry)| entry)
    }

    /// Forgets the history of a node that was removed and rejoins under the same id with an empty disk.
    pub fn forget(&mut self, id: NodeId) {
        self.votes.retain(|(voter, _), _| *voter != id);
        self.seen.remove(&id);
    }

    /// Records the start or restart of a node with this hard state and log on its disk.
    pub fn start(&mut self, id: NodeId, held: HardState, log: Held<'_>) -> Result<(), Violation> {
        self.seen.insert(id, Seen { term: held.term, ..Seen::default() });
        if let Some(candidate) = held.voted_for {
            self.vote(id, held.term, candidate)?;
        }
        self.write(log.purged, log.entries)
    }

    /// Records that a node writes `entries` directly after the entry `before`.
    pub fn write(&mut self, mut before: LogId, entries: &[Entry]) -> Result<(), Violation> {
        for entry in entries {
            let time_before = self.known(before).map_or(ClusterTime(0), |before| before.time);
            ensure(entry.time >= time_before, TIME_NEVER_DECREASES, || {
                format!("entry {} has the time {}, but {before} has {time_before}", entry.id, entry.time)
            })?;
            let now = (before, entry.clone());
            let known = self.known.entry(entry.id).or_insert_with(|| now.clone());
            ensure(*known == now, LOG_MATCHING, || {
                format!(
                    "two logs contain different entries {}: {:?} after {}, and {:?} after {}",
                    entry.id, known.1, known.0, now.1, now.0
                )
            })?;
            before = entry.id;
        }
        Ok(())
    }

    fn vote(&mut self, voter: NodeId, term: Term, candidate: NodeId) -> Result<(), Violation> {
        let first = *self.votes.entry((voter, term)).or_insert(candidate);
        ensure(first == candidate, ONE_VOTE_PER_TERM, || {
            format!("in term {term}, n{voter} voted for both n{first} and n{candidate}")
        })
    }

    /// Checks a message that a node sends. `held` is the hard state on the sender's disk, and `flushed` is
    /// the last index of the log there.
    pub fn send(
        &mut self,
        from: NodeId,
        to: NodeId,
        held: HardState,
        flushed: LogIndex,
        message: &Message,
    ) -> Result<(), Violation> {
        let Some(term) = message.term() else { return Ok(()) };
        let is_for_next_term = match message {
            Message::RequestVote(request) => request.pre_vote,
            Message::RequestVoteReply(reply) => reply.pre_vote && reply.vote_granted,
            _ => false,
        };
        ensure(is_for_next_term || term <= held.term, FLUSHED_BEFORE_SENT, || {
            format!("n{from} sent a message of term {term}, but has flushed only term {}", held.term)
        })?;
        match message {
            Message::RequestVoteReply(reply) if reply.vote_granted && !reply.pre_vote => {
                let is_flushed = held.term > term || held.voted_for == Some(to);
                ensure(is_flushed, FLUSHED_BEFORE_SENT, || {
                    format!("n{from} sent a vote for n{to} in term {term}, but has flushed only {held:?}")
                })?;
                self.vote(from, term, to)
            }
            Message::RequestVote(request) if !request.pre_vote => self.vote(from, term, from),
            Message::AppendEntriesReply(reply) => match reply.outcome {
                AppendOutcome::Matched { match_index } => {
                    ensure(match_index <= flushed, ACKNOWLEDGED_IS_FLUSHED, || {
                        format!(
                            "n{from} acknowledged index {match_index}, but has flushed only index {flushed}"
                        )
                    })
                }
                _ => Ok(()),
            },
            Message::InstallSnapshot(request) => {
                let SnapshotMeta { id, last, .. } = request.snapshot;
                self.snapshots.insert(id, last);
                ensure(self.is_committed(last), STATE_MACHINE_SAFETY, || {
                    format!("n{from} sent a snapshot that ends at {last}, but that entry is not committed")
                })
            }
            Message::InstallSnapshotReply(reply) if reply.installed => {
                let covered = self.snapshots.get(&reply.snapshot_id).copied().unwrap_or_default();
                ensure(covered.index <= flushed, ACKNOWLEDGED_IS_FLUSHED, || {
                    format!(
                        "n{from} acknowledged a snapshot that ends at {covered}, but has flushed only index \
                         {flushed}"
                    )
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks a disk after a write that changed its hard state from `before` to `now`. If the write removed a
    /// fence, the log must contain all committed entries that the fence protected.
    pub fn rewritten(
        &self,
        node: NodeId,
        before: HardState,
        now: HardState,
        log: Held<'_>,
    ) -> Result<(), Violation> {
        if before.fence.is_none() || now.fence.is_some() {
            return Ok(());
        }
        let mut committed = self.committed.iter().map(|(id, _)| *id);
        let missing = committed.find(|id| lost_behind_fence(before, *id) && !log.covers(*id));
        ensure(missing.is_none(), COMMITTED_IS_ON_A_QUORUM, || {
            let missing = missing.unwrap_or_default();
            format!("n{node} has lifted its fence, but its log lacks {missing}, which is committed")
        })
    }

    /// Checks that the newest durable snapshot of a node, which covers entries through `snapshot`, covers
    /// everything purged from its log.
    pub fn purged(&self, node: NodeId, purged: LogId, snapshot: LogId) -> Result<(), Violation> {
        ensure(purged.index <= snapshot.index, PURGED_IS_IN_A_SNAPSHOT, || {
            format!("n{node} has purged its log through {purged}, but its newest snapshot ends at {snapshot}")
        })
    }

    /// Records the start of a read that accepts stale data. It must return at least the first `committed`
    /// committed entries.
    pub fn begin_stale_read(&mut self, node: NodeId, read: ReadId, committed: usize) {
        self.reads.insert((node, read), committed);
    }

    fn is_committed(&self, entry: LogId) -> bool {
        let place = entry.index.0.checked_sub(1).map(|place| place as usize);
        place.and_then(|place| self.committed.get(place)).is_some_and(|(committed, _)| *committed == entry)
    }

    /// Records the start of a client's read on a node.
    pub fn begin_read(&mut self, node: NodeId, read: ReadId) {
        self.reads.insert((node, read), self.committed.len());
    }

    /// Checks the read index of a read. The node serves the read when it has applied `read_index`.
    pub fn end_read(&mut self, node: NodeId, read: ReadId, read_index: LogIndex) -> Result<(), Violation> {
        let at_least = self.reads.get(&(node, read)).copied().unwrap_or(usize::MAX);
        ensure(read_index.0 as usize >= at_least, READS_ARE_NOT_STALE, || {
            format!(
                "read {} on n{node} got the read index {read_index}, but {at_least} was committed before",
                read.0
            )
        })
    }

    /// Checks a node after a step. `on_disk` returns whether the disk of a node contains an entry.
    pub fn check(
        &mut self,
        view: NodeView<'_>,
        on_disk: impl Fn(NodeId, LogId) -> bool,
    ) -> Result<(), Violation> {
        self.check_terms(view)?;
        self.check_leader(view)?;
        self.check_commit(view, on_disk)?;
        self.check_applied(view)
    }

    fn check_terms(&mut self, view: NodeView<'_>) -> Result<(), Violation> {
        let raft = view.raft;
        let id = raft.id();
        let last = view.log.last();
        ensure(raft.last_log_id() == last, LOG_MATCHING, || {
            format!(
                "the log of n{id} ends at {} in its core, but at {last} in its writes",
                raft.last_log_id()
            )
        })?;
        let flushed = view.disk.last().index;
        ensure(raft.flushed_index() <= flushed, ACKNOWLEDGED_IS_FLUSHED, || {
            format!("n{id} counts index {} as flushed, but its disk ends at {flushed}", raft.flushed_index())
        })?;
        let seen = self.seen.entry(id).or_default();
        ensure(raft.term() >= seen.term, TERM_NEVER_DECREASES, || {
            format!("the term of n{id} decreased from {} to {}", seen.term, raft.term())
        })?;
        seen.term = raft.term();
        Ok(())
    }

    fn check_leader(&mut self, view: NodeView<'_>) -> Result<(), Violation> {
        let raft = view.raft;
        let (id, term) = (raft.id(), raft.term());
        let seen = self.seen.entry(id).or_default();
        let before = seen.leading.take();
        if raft.role() != Role::Leader {
            return Ok(());
        }
        let leader = *self.leaders.entry(term).or_insert(id);
        ensure(leader == id, ELECTION_SAFETY, || {
            format!("term {term} has two leaders: n{leader} and n{id}")
        })?;
        // Ignore removed peers: such a node may rejoin with an empty disk. The same holds for a learner whose
        // incarnation the leader has cleared.
        let (members, has_incarnations) = (raft.membership(), raft.identity().incarnation != 0);
        let is_cleared = |peer| has_incarnations && members.incarnation(peer) == 0 && !members.is_voter(peer);
        let members = raft.match_indexes().filter(|(peer, _)| members.contains(*peer) && !is_cleared(*peer));
        let matches: BTreeMap<NodeId, LogIndex> = members.collect();
        let before = before.filter(|(led, ..)| *led == term);
        // A leader's log only grows. After the first check, only entries whose commit was observed late
        // remain to be checked.
        let to_be_there = if before.is_some() { &self.late } else { &self.committed };
        for (entry, since) in to_be_there.iter().filter(|(_, since)| *since < term) {
            ensure(view.log.covers(*entry), LEADER_COMPLETENESS, || {
                format!(
                    "n{id} leads term {term}, but its log lacks {entry}, which was committed in term {since}"
                )
            })?;
        }
        if let Some((_, last, known)) = before {
            let kept = view.log.covers(last);
            ensure(kept, LEADER_APPEND_ONLY, || {
                format!("n{id} leads term {term}, but has removed {last} from its log")
            })?;
            for (peer, index) in known {
                let now = matches.get(&peer).copied().unwrap_or(index);
                ensure(now >= index, MATCH_INDEX_NEVER_DECREASES, || {
                    format!("on n{id}, the match index of n{peer} decreased from {index} to {now}")
                })?;
            }
        }
        seen.leading = Some((term, raft.last_log_id(), matches));
        Ok(())
    }

    fn check_commit(
        &mut self,
        view: NodeView<'_>,
        on_disk: impl Fn(NodeId, LogId) -> bool,
    ) -> Result<(), Violation> {
        let raft = view.raft;
        let id = raft.id();
        let seen = self.seen.entry(id).or_default();
        let commit_index = raft.commit_index();
        ensure(commit_index >= seen.commit_index, COMMIT_INDEX_NEVER_DECREASES, || {
            format!("the commit index of n{id} decreased from {} to {commit_index}", seen.commit_index)
        })?;
        let checked = view.unchanged.min(seen.commit_index);
        seen.commit_index = commit_index;
        // In one step, a leader can commit an entry and then append new members.
        let is_changed = seen.members.as_deref() != Some(raft.membership());
        let former = is_changed.then(|| seen.members.replace(Arc::new(raft.membership().clone()))).flatten();
        // A snapshot covers only entries that were committed before it was taken.
        let purged = view.log.purged();
        ensure(purged == LogId::ZERO || self.is_committed(purged), STATE_MACHINE_SAFETY, || {
            format!("n{id} has purged its log through {purged}, but that entry is not committed")
        })?;
        let first = checked.max(purged.index).next();
        for index in (first.0..=commit_index.0).map(LogIndex) {
            let Some(entry) = view.log.id_at(index) else {
                return ensure(false, COMMIT_INDEX_NEVER_DECREASES, || {
                    format!("n{id} has committed index {index}, but its log ends before that")
                });
            };
            match self.committed.get(index.0 as usize - 1) {
                Some((committed, _)) => ensure(*committed == entry, STATE_MACHINE_SAFETY, || {
                    format!("n{id} has committed {entry}, but another node has committed {committed}")
                })?,
                None => {
                    let is_stored = |members: &Membership| members.has_quorum(|node| on_disk(node, entry));
                    ensure(
                        is_stored(raft.membership()) || former.as_deref().is_some_and(is_stored),
                        COMMITTED_IS_ON_A_QUORUM,
                        || {
                            format!(
                                "n{id} has committed {entry}, but that entry is not on the disks of a quorum"
                            )
                        },
                    )?;
                    self.committed.push((entry, raft.term()));
                    if self.leaders.keys().next_back().is_some_and(|newest| *newest > raft.term()) {
                        self.late.push((entry, raft.term()));
                    }
                }
            }
        }
        Ok(())
    }

    /// A state machine that has failed on an entry drops the later ones when it restores a snapshot.
    pub(crate) fn drop_unapplied(&mut self, id: NodeId, restored: LogIndex) {
        let seen = self.seen.entry(id).or_default();
        seen.applied = seen.applied.min(restored);
    }

    fn check_applied(&mut self, view: NodeView<'_>) -> Result<(), Violation> {
        let id = view.raft.id();
        let (restored, applied) = (view.applied.purged(), view.applied.last().index);
        let committed = LogIndex(self.committed.len() as u64);
        let bound = committed.min(view.disk.last().index).min(view.raft.commit_index());
        ensure(applied <= bound, APPLIED_IS_COMMITTED, || {
            format!("n{id} has applied index {applied}, but only index {bound} is committed and on its disk")
        })?;
        let seen = &mut self.seen.entry(id).or_default().applied;
        let before = std::mem::replace(seen, applied);
        ensure(applied >= before, APPLIED_IS_COMMITTED, || {
            format!("the applied index of n{id} decreased from {before} to {applied}")
        })?;
        let first = before.max(restored.index.previous()).next();
        for index in (first.0..=applied.0).map(LogIndex) {
            let committed = self.committed[index.0 as usize - 1].0;
            ensure(view.applied.id_at(index) == Some(committed), STATE_MACHINE_SAFETY, || {
                let applied = view.applied.id_at(index);
                format!("n{id} has applied {applied:?}, but {committed} is committed at that index")
            })?;
        }
        Ok(())
    }
}
