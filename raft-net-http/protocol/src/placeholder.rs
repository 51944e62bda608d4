//! The learner that remembers the role of a node while `raftctl shard rebuild` gives it a new disk.

use raft_actor::types::NodeId;

/// The first id of a placeholder. All of them are below 2^53, so JavaScript reads them exactly.
const FIRST_ID: u64 = 9_000_000_000_000_000;
const VOTE: u64 = 1000 * PRIORITY;
const PRIORITY: u64 = 1_000_000_000;

/// A learner without a process, whose id encodes the role of another node.
///
/// A group accepts a new disk only after it has removed the node and added it again. These are two changes.
/// The first one also adds a placeholder, so an interruption does not lose the role of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Placeholder {
    /// The node that gets its role back.
    pub node: NodeId,
    /// Whether that node was a voter.
    pub is_voter: bool,
    /// The election priority of that node.
    pub priority: u8,
}

impl Placeholder {
    /// Returns the id of the placeholder for a member, or `None` if `node` has more than nine digits.
    pub fn id(node: NodeId, is_voter: bool, priority: u8) -> Option<NodeId> {
        let role: u64 = u64::from(is_voter) * VOTE + u64::from(priority) * PRIORITY;
        (node.0 < PRIORITY).then(|| NodeId(FIRST_ID + role + node.0))
    }

    /// Returns the placeholder with this id, or `None` if the id belongs to a real node.
    pub fn of(id: NodeId) -> Option<Placeholder> {
        let code: u64 = id.0.checked_sub(FIRST_ID).filter(|code| *code < 2 * VOTE)?;
        let priority: u8 = u8::try_from(code % VOTE / PRIORITY).ok()?;
        Some(Placeholder { node: NodeId(code % PRIORITY), is_voter: code >= VOTE, priority })
    }
}
