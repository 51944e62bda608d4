//! Requests that change a cluster, and their answers.

use std::collections::BTreeMap;

use raft_actor::{
    membership::MembershipChange,
    types::{LogIndex, NodeId, Term},
};
use serde::{Deserialize, Serialize};

use crate::error::{ApiError, ErrorKind};

/// Changes of the members, which take effect together: `POST /raft/v1/members`. The answer contains the new
/// [`Members`](crate::status::Members).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MembersChange {
    /// New nodes and their addresses. Each becomes a voter as soon as it has caught up.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub voters: BTreeMap<NodeId, String>,
    /// New witnesses and their addresses. Each becomes a voter as soon as it has caught up.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub witnesses: BTreeMap<NodeId, String>,
    /// New learners and their addresses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub learners: BTreeMap<NodeId, String>,
    /// Learners that become voters. They must have caught up.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub promote: Vec<NodeId>,
    /// Voters that become learners.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub demote: Vec<NodeId>,
    /// Members to remove.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<NodeId>,
    /// Members and their new addresses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<NodeId, String>,
    /// Members and their new election priorities.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub priorities: BTreeMap<NodeId, u8>,
    /// Whether to make the change even if too few of the remaining voters seem to work. The leader still
    /// rejects it if they have not answered for a while.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

impl TryFrom<MembersChange> for MembershipChange {
    type Error = ApiError;

    /// Fails if an address is not of the form `host:port`.
    fn try_from(request: MembersChange) -> Result<MembershipChange, ApiError> {
        let MembersChange {
            voters, witnesses, learners, promote, demote, remove, addresses, priorities, ..
        } = request;
        let all = [&voters, &witnesses, &learners, &addresses];
        if let Some(wrong) = all.into_iter().flat_map(|nodes| nodes.values()).find(|text| !is_address(text)) {
            let message = format!("{wrong:?} is not an address of the form host:port");
            return Err(ApiError::new(ErrorKind::Invalid, message));
        }
        let new_voters = voters.keys().chain(witnesses.keys()).copied();
        let mut change = new_voters.fold(MembershipChange::new(), MembershipChange::promote_when_ready);
        for (node, address) in voters.into_iter().chain(learners) {
            change = change.add_learner(node, address);
        }
        for (node, address) in witnesses {
            change = change.add_witness(node, address);
        }
        for (node, address) in addresses {
            change = change.set_address(node, address);
        }
        for (node, priority) in priorities {
            change = change.set_priority(node, priority);
        }
        change = promote.into_iter().fold(change, MembershipChange::promote);
        change = demote.into_iter().fold(change, MembershipChange::demote);
        Ok(remove.into_iter().fold(change, MembershipChange::remove))
    }
}

/// Returns whether `text` has the form `host:port`. The host is a name or an IP address.
// Not a URI authority, which allows `user@` and shell characters, and rejects `:::7001`.
pub fn is_address(text: &str) -> bool {
    let parts = text.rsplit_once(':');
    parts.is_some_and(|(host, port)| {
        // An IPv6 address can have a zone, as in `[fe80::1%2]`.
        let signs = if host.contains(':') { "-._[]:%" } else { "-._[]" };
        let is_host = |c: char| c.is_ascii_alphanumeric() || signs.contains(c);
        !host.is_empty() && host.chars().all(is_host) && port.parse::<u16>().is_ok()
    })
}

/// Transfers leadership: `POST /raft/v1/leader`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LeaderChange {
    /// The new leader. Without it, the most up-to-date voter takes over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
}

/// The answer to a [`LeaderChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderChanged {
    /// The new leader, or `None` if its election was not complete after a second.
    pub leader: Option<NodeId>,
}

/// The answer to `POST /raft/v1/snapshot`, which takes a snapshot on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotsTaken {
    /// The new snapshot of each node.
    pub taken: BTreeMap<NodeId, SnapshotTaken>,
    /// The nodes without a new snapshot, and the reasons.
    pub failed: BTreeMap<NodeId, String>,
}

/// A snapshot that a node has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTaken {
    /// The index of the last entry in the snapshot.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// The size of the state in the snapshot, in bytes.
    pub size_bytes: u64,
}

/// Stops a node of a local cluster: `POST /raft/v1/fault`. This works only in clusters that `raftctl dev` has
/// started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// The node to stop.
    pub node: NodeId,
    /// How to stop it.
    pub kind: FaultKind,
}

/// How a [`Fault`] stops a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// Kills the process. `raftctl dev` then starts the node again.
    #[default]
    Kill,
    /// Pauses the process for 5 seconds.
    Pause,
}
