//! The Raft groups that a process serves: one, or several.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use raft_actor::{
    Groups,
    node::{AnyNode, Node, ShutdownOutcome},
    state_machine::BatchStateMachine,
    status::Evidence,
    types::{GroupId, NodeId},
};
use raft_actor_protocol::{ApiError, error::ErrorKind};

/// The nodes behind a set of routes. `N` is a [`Node`] for clients, and an [`AnyNode`] for operators.
///
/// This type is public only for `raft-actor-admin`.
#[non_exhaustive]
pub enum Nodes<N = Arc<dyn AnyNode>> {
    /// One group, which requests need not name.
    Single(N),
    /// A fixed set of groups on the node with this id.
    Listed(NodeId, BTreeMap<GroupId, N>),
    /// The groups that run at the time of each request.
    Groups(Groups),
}

/// A node, with or without the type of its state machine.
pub trait Handle: Clone {
    fn ids(&self) -> (NodeId, GroupId);
    fn find(groups: &Groups, group: GroupId) -> Option<Self>;
}

impl<S: BatchStateMachine> Handle for Node<S> {
    fn ids(&self) -> (NodeId, GroupId) {
        (self.id(), self.group())
    }

    fn find(groups: &Groups, group: GroupId) -> Option<Self> {
        groups.get(group)
    }
}

impl Handle for Arc<dyn AnyNode> {
    fn ids(&self) -> (NodeId, GroupId) {
        (AnyNode::id(&**self), self.group())
    }

    fn find(groups: &Groups, group: GroupId) -> Option<Self> {
        groups.nodes().remove(&group)
    }
}

impl<N: Handle> Nodes<N> {
    /// Returns the node id, which is the same in all groups.
    pub fn id(&self) -> NodeId {
        match self {
            Nodes::Single(node) => node.ids().0,
            Nodes::Listed(id, _) => *id,
            Nodes::Groups(groups) => groups.id(),
        }
    }

    /// Returns `None` if the set of groups is fixed.
    pub fn groups(&self) -> Option<&Groups> {
        if let Nodes::Groups(groups) = self { Some(groups) } else { None }
    }

    /// Returns the node for a request. A program with several groups always needs the id, even if this
    /// process runs only one of them: the request may be meant for a group on other nodes.
    pub fn select(&self, named: Option<GroupId>) -> Result<Cow<'_, N>, ApiError> {
        let group = match (self, named) {
            (_, Some(group)) => group,
            (Nodes::Single(node), None) => return Ok(Cow::Borrowed(node)),
            (_, None) => return Err(ApiError::group_required()),
        };
        let node = match self {
            Nodes::Single(node) => (node.ids().1 == group).then_some(Cow::Borrowed(node)),
            Nodes::Listed(_, nodes) => nodes.get(&group).map(Cow::Borrowed),
            Nodes::Groups(groups) => N::find(groups, group).map(Cow::Owned),
        };
        node.ok_or_else(|| {
            // The second lookup tells a group that has just started from one of another type.
            let has_other_type = |all: &Groups| runs(all, group) && N::find(all, group).is_none();
            unavailable(self.id(), group, self.groups().is_some_and(has_other_type))
        })
    }
}

fn runs(groups: &Groups, group: GroupId) -> bool {
    groups.nodes().contains_key(&group)
}

fn unavailable(node: NodeId, group: GroupId, has_other_type: bool) -> ApiError {
    let problem = match has_other_type {
        true => format!("runs group {group} as a witness or with another state machine"),
        false => format!("does not run group {group}"),
    };
    ApiError::new(ErrorKind::Unavailable, format!("node {node} {problem}; try another node"))
}

impl Nodes {
    /// Returns the node of each group, even if it has stopped.
    pub fn all(&self) -> BTreeMap<GroupId, Arc<dyn AnyNode>> {
        match self {
            Nodes::Single(node) => BTreeMap::from([(node.group(), node.clone())]),
            Nodes::Listed(_, nodes) => nodes.clone(),
            Nodes::Groups(groups) => groups.nodes(),
        }
    }

    /// Returns the only group, or group 0. With shards, that group has every node as a member.
    pub fn main_group(&self) -> Option<Arc<dyn AnyNode>> {
        match self {
            Nodes::Single(node) => Some(node.clone()),
            nodes => nodes.all().remove(&GroupId(0)),
        }
    }

    /// Returns the input of the health model, without alarms.
    pub async fn evidence(&self) -> Evidence {
        if let Some(groups) = self.groups() {
            return groups.evidence().await;
        }
        let mut evidence = Evidence::default();
        for (group, node) in self.all() {
            evidence.groups.insert(group, node.status().await);
        }
        evidence
    }
}

/// What [`run()`](crate::run()) serves: a [`Node`], or all [`Groups`] of the process.
#[allow(missing_docs, reason = "both types document these methods")]
pub trait Served: Clone + Send + Sync + 'static {
    fn id(&self) -> NodeId;
    fn accepts_peer(&self, peer: NodeId) -> bool;
    fn stopped(&self) -> impl Future<Output = Option<String>>;
    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome>;
    /// Returns the nodes for scheduled backups and joins. This method is public only for `raft-service`.
    #[doc(hidden)]
    fn served_nodes(&self) -> Option<Nodes> {
        None
    }
}

impl<S: BatchStateMachine> Served for Node<S> {
    fn id(&self) -> NodeId {
        Node::id(self)
    }

    fn accepts_peer(&self, peer: NodeId) -> bool {
        Node::accepts_peer(self, peer)
    }

    fn stopped(&self) -> impl Future<Output = Option<String>> {
        Node::stopped(self)
    }

    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome> {
        Node::shutdown(self)
    }

    fn served_nodes(&self) -> Option<Nodes> {
        Some(Nodes::Single(self.into()))
    }
}

impl Served for Groups {
    fn id(&self) -> NodeId {
        Groups::id(self)
    }

    fn accepts_peer(&self, peer: NodeId) -> bool {
        Groups::accepts_peer(self, peer)
    }

    fn stopped(&self) -> impl Future<Output = Option<String>> {
        Groups::stopped(self)
    }

    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome> {
        Groups::shutdown(self)
    }

    fn served_nodes(&self) -> Option<Nodes> {
        Some(Nodes::Groups(self.clone()))
    }
}
