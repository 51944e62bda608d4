//! Basic types: ids, terms, positions in the log, roles, and times.
//!
//! Ids, terms and indexes have types of their own, so the compiler finds a term that is passed as an index.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// The id of a node. It can't be 0. A node with a new data directory can't simply take the id of a
    /// member: give it a new id, or first remove the old member from the cluster.
    NodeId(u64)
}
number! {
    /// The id of a cluster. Nodes reject messages from other clusters.
    ClusterId(u64)
}
number! {
    /// The id of a Raft group. A process can run [several groups](crate::groups::Groups).
    GroupId(u32)
}
number! {
    /// The number of a [shard](crate::shards), counted from 0.
    ShardId(u32)
}
number! {
    /// A term: a numbered period with at most one leader (Raft §5.1).
    Term(u64)
}
number! {
    /// The position of an entry in the log, counted from 1 (Raft §5.3). 0 is the position before the first
    /// entry.
    LogIndex(u64)
}
number! {
    /// A point in time, in nanoseconds since the runtime started.
    Time(u64)
}
number! {
    /// The time of a cluster: the milliseconds for which it has had a leader. It never goes back, and it is
    /// the same on every node, because the log contains it.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use raft_actor::{ClusterTime, Position};
    /// // `apply` gets the position from the node. A test sets the time itself.
    /// let at = Position::default().with_time(ClusterTime(10_000));
    /// let expires = at.time.after(Duration::from_secs(60));
    /// assert_eq!(expires, ClusterTime(70_000));
    /// assert_eq!(expires.since(at.time), Duration::from_secs(60));
    /// ```
    ClusterTime(u64)
}

impl Term {
    /// Returns the next term, or `None` after `u64::MAX`.
    pub fn next(self) -> Option<Term> {
        self.0.checked_add(1).map(Term)
    }
}

impl LogIndex {
    /// Returns the next index.
    pub fn next(self) -> LogIndex {
        LogIndex(self.0 + 1)
    }

    /// Returns the previous index, or 0 for 0.
    pub fn previous(self) -> LogIndex {
        LogIndex(self.0.saturating_sub(1))
    }
}

impl ClusterTime {
    /// The latest possible time, two million years after the start of the cluster.
    pub const MAX: ClusterTime = ClusterTime((1 << 56) - 1);

    /// Returns the time that is `duration` later, but at most [`ClusterTime::MAX`].
    pub fn after(self, duration: std::time::Duration) -> ClusterTime {
        let seconds = duration.as_secs().saturating_mul(1000);
        let millis = seconds.saturating_add(u64::from(duration.subsec_millis()));
        ClusterTime(self.0.saturating_add(millis)).min(ClusterTime::MAX)
    }

    /// Returns the time that has passed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: ClusterTime) -> std::time::Duration {
        std::time::Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Time {
    /// Returns the time that is `duration` later, or the latest possible time on overflow.
    pub fn after(self, duration: std::time::Duration) -> Time {
        let whole = duration.as_secs().saturating_mul(1_000_000_000);
        Time(self.0.saturating_add(whole).saturating_add(u64::from(duration.subsec_nanos())))
    }

    /// Returns the time that has passed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Time) -> std::time::Duration {
        std::time::Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// The index and term of an entry. If two logs have an entry with the same log ID, they are equal up to that
/// entry (Log Matching, Raft §5.3).
///
/// Log IDs are ordered by term first. This is how elections compare logs (Raft §5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemars", derive(schemars::JsonSchema))]
pub struct LogId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The position of the entry.
    pub index: LogIndex,
}

impl LogId {
    /// The log ID before the first entry.
    pub const ZERO: LogId = LogId { term: Term(0), index: LogIndex(0) };

    /// Returns the log ID of the entry with this term and index.
    pub fn new(term: Term, index: LogIndex) -> LogId {
        LogId { term, index }
    }
}

impl fmt::Display for LogId {
    /// Writes `index@term`, as in traces and log messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// The term, the vote and the fence. A node must never lose these values (Raft Figure 2, persistent state).
///
/// Storages write and flush the three values together, because a vote is only valid for its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term that the node has seen.
    pub term: Term,
    /// The candidate that the node voted for in `term`.
    pub voted_for: Option<NodeId>,
    /// Set if the log may have lost entries that the node acknowledged. This is the last term in which the
    /// node may have acknowledged these entries. The node does not vote or start elections until its log has
    /// an entry of a later term.
    #[serde(default)]
    pub fence: Option<Term>,
}

/// A fence together with a vote for this id marks a node that has retired from a second cluster. Every
/// storage can keep this mark.
pub(crate) const NOBODY: NodeId = NodeId(u64::MAX);

impl HardState {
    /// Returns whether the node has retired from a second cluster, so that it never follows a leader again.
    pub fn is_retired(self) -> bool {
        self.fence.is_some() && self.voted_for == Some(NOBODY)
    }

    /// Returns the state for a node whose log has lost entries: fenced, and in the next term. If the current
    /// leader still relies on the lost entries, the new term makes it step down. Returns `None` if there is
    /// no later term.
    pub fn fenced(self) -> Option<HardState> {
        let term = self.term.next().filter(|term| term.0 < u64::MAX)?;
        // A repair must not bring back a node that has retired.
        Some(HardState { term, voted_for: self.is_retired().then_some(NOBODY), fence: Some(self.term) })
    }
}

/// The role of a node in its term (Raft §5.1). Learners are followers without a vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Accepts entries from a leader, and votes.
    #[default]
    Follower,
    /// Asks the other nodes whether it could win an election. It does not enter a new term yet (thesis §9.6).
    PreCandidate,
    /// Asks the other nodes for their votes.
    Candidate,
    /// Accepts writes and replicates its log to the other nodes.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Follower => "follower",
            Role::PreCandidate => "pre-candidate",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        })
    }
}

/// Identifies the log and the cluster of a node. Every message contains the identity of its sender, so the
/// receiver notices if the sender has lost its disk, or belongs to another cluster with the same id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SenderIdentity {
    /// The [`LogState::incarnation`](crate::entry::LogState::incarnation) of the node, or 0 if it is not
    /// known.
    pub incarnation: u64,
    /// The [`Membership::genesis`](crate::membership::Membership::genesis) of the node's cluster, or 0 if the
    /// node is not a member yet.
    pub genesis: u64,
}

/// A storage, a transport or a runtime returns this from a method that it leaves out. The node then works
/// without the feature, and names the method in [`missing_methods`](crate::Status::missing_methods).
///
/// `StorageError` and `TransportError` have a variant with this name for the methods that return them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this part of the program does not support the method")]
pub struct Unsupported;
