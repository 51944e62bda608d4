//! The Raft groups that a process serves: one, or several.

use raft_actor::{
    Groups,
    node::{Node, ShutdownOutcome},
    state_machine::BatchStateMachine,
    types::NodeId,
};

/// What [`run()`](crate::run()) serves: a [`Node`], or all [`Groups`] of the process.
#[allow(missing_docs, reason = "both types document these methods")]
pub trait Served: Clone + Send + Sync + 'static {
    fn id(&self) -> NodeId;
    fn accepts_peer(&self, peer: NodeId) -> bool;
    fn stopped(&self) -> impl Future<Output = Option<String>>;
    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome>;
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
}
