//! The nodes behind the server, and behind the routes for clients.

use std::{borrow::Cow, collections::BTreeMap};

use raft_actor::{
    Groups,
    internal::host::Host,
    node::{Node, ShutdownOutcome},
    state_machine::BatchStateMachine,
    types::{GroupId, NodeId},
};
use raft_actor_protocol::{ApiError, error::ErrorKind};

/// Finds the node that serves a client's request.
pub(crate) struct Nodes<S: BatchStateMachine> {
    /// Serves the requests that name no group. A program with several groups always needs the id, even if
    /// this process runs only one of them: the request may be meant for a group on other nodes.
    default: Option<Node<S>>,
    find: Box<dyn Fn(GroupId) -> Result<Node<S>, ApiError> + Send + Sync>,
}

impl<S: BatchStateMachine> Nodes<S> {
    pub(crate) fn single(node: &Node<S>) -> Nodes<S> {
        Nodes { default: Some(node.clone()), ..Nodes::listed(node.id(), [node.clone()]) }
    }

    /// A fixed set of groups on the node `id`.
    pub(crate) fn listed(id: NodeId, nodes: impl IntoIterator<Item = Node<S>>) -> Nodes<S> {
        let nodes = BTreeMap::from_iter(nodes.into_iter().map(|node| (node.group(), node)));
        let find = move |group| nodes.get(&group).cloned().ok_or_else(|| missing_group(id, group));
        Nodes { default: None, find: Box::new(find) }
    }

    /// The groups that run at the time of each request.
    pub(crate) fn running_in(groups: Groups) -> Nodes<S> {
        let find = move |group| match groups.get(group) {
            Some(node) => Ok(node),
            // The second lookup tells a group that has just started from one of another type.
            None if groups.nodes().contains_key(&group) => {
                groups.get(group).ok_or_else(|| group_of_other_type(groups.id(), group))
            }
            None => Err(missing_group(groups.id(), group)),
        };
        Nodes { default: None, find: Box::new(find) }
    }

    pub(crate) fn select(&self, named: Option<GroupId>) -> Result<Cow<'_, Node<S>>, ApiError> {
        match named {
            Some(group) => (self.find)(group).map(Cow::Owned),
            None => self.default.as_ref().map(Cow::Borrowed).ok_or_else(ApiError::group_required),
        }
    }
}

/// Returns the error of a request for a group that `node` does not run.
pub fn missing_group(node: NodeId, group: GroupId) -> ApiError {
    unavailable(node, &format!("does not run group {group}"))
}

fn group_of_other_type(node: NodeId, group: GroupId) -> ApiError {
    unavailable(node, &format!("runs group {group} as a witness or with another state machine"))
}

fn unavailable(node: NodeId, problem: &str) -> ApiError {
    ApiError::new(ErrorKind::Unavailable, format!("node {node} {problem}; try another node"))
}

/// What [`run()`](crate::run()) serves: a [`Node`], or all [`Groups`] of the process.
#[allow(missing_docs, reason = "both types document these methods")]
pub trait Served: Clone + Send + Sync + 'static {
    fn id(&self) -> NodeId;
    fn accepts_peer(&self, peer: NodeId) -> bool;
    fn stopped(&self) -> impl Future<Output = Option<String>>;
    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome>;
    /// Returns the host for scheduled backups and joins. This method is public only for `raft-service`.
    #[doc(hidden)]
    fn host(&self) -> Option<Host> {
        None
    }
}

/// Forwards each method of [`Served`] to the method of the same name.
macro_rules! forward_served {
    () => {
        fn id(&self) -> NodeId {
            Self::id(self)
        }

        fn accepts_peer(&self, peer: NodeId) -> bool {
            Self::accepts_peer(self, peer)
        }

        fn stopped(&self) -> impl Future<Output = Option<String>> {
            Self::stopped(self)
        }

        fn shutdown(&self) -> impl Future<Output = ShutdownOutcome> {
            Self::shutdown(self)
        }
    };
}

impl<S: BatchStateMachine> Served for Node<S> {
    forward_served!();

    fn host(&self) -> Option<Host> {
        Some(self.into())
    }
}

impl Served for Groups {
    forward_served!();

    fn host(&self) -> Option<Host> {
        Some(self.into())
    }
}

impl Served for Host {
    forward_served!();

    fn host(&self) -> Option<Host> {
        Some(self.clone())
    }
}
