//! Requests that change a cluster, and their answers.

use std::{collections::BTreeMap, fmt};

use raft_actor::{
    membership::MembershipChange,
    types::{LogIndex, NodeId, Term},
};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, MapAccess, Visitor},
};

use crate::{
    error::{ApiError, ErrorKind},
    parse::{ParseError, address::Address},
};

/// Changes of the members, which take effect together: `POST /raft/v1/members`. The answer contains the new
/// [`Members`](crate::status::Members).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MembersChange {
    /// New nodes and their addresses. Each becomes a voter as soon as it has caught up.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "by_node")]
    pub voters: BTreeMap<NodeId, String>,
    /// New witnesses and their addresses. Each becomes a voter as soon as it has caught up.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "by_node")]
    pub witnesses: BTreeMap<NodeId, String>,
    /// New learners and their addresses.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "by_node")]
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
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "by_node")]
    pub addresses: BTreeMap<NodeId, String>,
    /// Members and their new election priorities.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "by_node")]
    pub priorities: BTreeMap<NodeId, u8>,
    /// Whether to make the change even if too few of the remaining voters seem to work. The leader still
    /// rejects it if they have not answered for a while. This also lets a new node have the address of the
    /// member that it will replace.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

impl MembersChange {
    /// Rewrites each address as `host:port`. `has_certificates` says whether the cluster uses TLS.
    ///
    /// # Errors
    ///
    /// An [`Address`] is invalid for a member, or two nodes would get the same one.
    pub fn normalize(mut self, has_certificates: bool) -> Result<MembersChange, ApiError> {
        let mut taken: Vec<(NodeId, Address)> = Vec::new();
        let all = [&mut self.voters, &mut self.witnesses, &mut self.learners, &mut self.addresses];
        for (node, text) in all.into_iter().flatten() {
            let address: Address = member_address(text, has_certificates)?;
            if let Some((other, _)) = taken.iter().find(|(other, it)| other != node && it.is_same(&address)) {
                let message: String = format!("nodes {other} and {node} have the same address");
                return Err(ApiError::new(ErrorKind::Invalid, message));
            }
            *text = address.to_string();
            taken.push((*node, address));
        }
        Ok(self)
    }
}

impl TryFrom<MembersChange> for MembershipChange {
    type Error = ApiError;

    /// Fails if [`MembersChange::normalize`] does. Accepts `https://`.
    fn try_from(request: MembersChange) -> Result<MembershipChange, ApiError> {
        let MembersChange {
            voters, witnesses, learners, promote, demote, remove, addresses, priorities, ..
        } = request.normalize(true)?;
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

/// Parses the address of a member, and returns the error of a route.
fn member_address(text: &str, has_certificates: bool) -> Result<Address, ApiError> {
    let address: Result<Address, ParseError> = Address::parse(text).map_err(|mut error| {
        error.expected = "an address of the form host:port";
        error
    });
    let address: Result<Address, ParseError> =
        address.and_then(|address| address.with_certificates(has_certificates)?.for_member());
    address.map_err(|error| ApiError::new(ErrorKind::Invalid, error.to_string()))
}

/// Reads a JSON object with a value per node. A plain map would keep only the last value of a repeated id.
fn by_node<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<BTreeMap<NodeId, T>, D::Error> {
    struct ByNode<T>(BTreeMap<NodeId, T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for ByNode<T> {
        type Value = BTreeMap<NodeId, T>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("a map")
        }

        fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self::Value, A::Error> {
            while let Some((node, value)) = map.next_entry::<NodeId, T>()? {
                if self.0.insert(node, value).is_some() {
                    return Err(de::Error::custom(format!("node {node} is named twice")));
                }
            }
            Ok(self.0)
        }
    }

    input.deserialize_map(ByNode(BTreeMap::new()))
}

/// Records the wanted number of voters of a group: `POST /raft/v1/size`. The answer contains the unchanged
/// [`Members`](crate::status::Members).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SizeChange {
    /// From 1 to 999.
    pub voters: u64,
}

impl SizeChange {
    /// Creates the request.
    pub fn new(voters: u64) -> SizeChange {
        SizeChange { voters }
    }
}

/// Creates the cluster from its empty nodes: `POST /raft/v1/init`. The answer is [`Created`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Creation {
    /// The backup with which the cluster begins: the name of a file in `backup_to`, a path on the nodes, or
    /// `s3://bucket/path/file`.
    pub restore: Option<String>,
    /// Consents to a cluster that lacks data of the backups in `backup_to`. A refusal names the value.
    pub despite: Option<String>,
}

/// The answer to a [`Creation`]. The cluster has a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Created {
    /// `false` if the cluster has existed before the request.
    pub is_new: bool,
    /// A risk of the new cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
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

/// Skips a command on which the state machine has failed: `POST /raft/v1/skip`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CommandSkip {
    /// The index of the command.
    pub index: LogIndex,
}

impl CommandSkip {
    /// Creates the request for the command at `index`.
    pub fn new(index: LogIndex) -> CommandSkip {
        CommandSkip { index }
    }
}

/// The answer to a [`CommandSkip`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CommandSkipped {
    /// The index of the command.
    pub index: LogIndex,
}

impl CommandSkipped {
    /// Creates the answer.
    pub fn new(index: LogIndex) -> CommandSkipped {
        CommandSkipped { index }
    }
}

/// The answer to `POST /raft/v1/snapshot`, which takes a snapshot on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotsTaken {
    /// The new snapshot of each node.
    pub taken: BTreeMap<NodeId, SnapshotTaken>,
    /// The nodes without a new snapshot, and the reasons.
    pub failed: BTreeMap<NodeId, String>,
}

/// The answer to `POST /raft/v1/purge`, which removes the history from the files of every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Purged {
    /// The nodes whose files contain no entry from before the request.
    pub purged: Vec<NodeId>,
    /// The other nodes, and the reasons.
    pub failed: BTreeMap<NodeId, String>,
    /// The nodes in `purged` whose storage can't erase everything, and what may remain there.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub warnings: BTreeMap<NodeId, String>,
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
