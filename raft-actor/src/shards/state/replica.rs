//! The handle to this node's replica of a data group.

use std::ops::Deref;

use super::{
    application::{Application, Input},
    data_group::{AnyShards, GroupCommand},
};
use crate::{
    error::ReadError,
    node::{Consistency, Node, Untyped},
    sessions::SessionCommand,
    shards::routing::Outcome,
    types::Term,
};

/// Replaces the methods of [`Node`] that need the type of the state machine.
#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) node: Node<Untyped>,
    pub(crate) application: &'static dyn Application,
}

impl Deref for Replica {
    type Target = Node<Untyped>;

    fn deref(&self) -> &Node<Untyped> {
        &self.node
    }
}

impl Replica {
    pub(crate) async fn write(&self, command: GroupCommand<SessionCommand<Input>>) -> Outcome {
        self.application.submit(&self.node, None, command).await
    }

    /// The command enters the log while this replica leads `term`, or not at all.
    pub(crate) async fn write_in(&self, term: Term, command: GroupCommand<SessionCommand<Input>>) -> Outcome {
        self.application.submit(&self.node, Some(term), command).await
    }

    pub(crate) async fn read<R: Send + 'static>(
        &self,
        look: impl FnOnce(&dyn AnyShards) -> R + Send + 'static,
    ) -> Result<R, ReadError> {
        let application = self.application;
        self.node.read_any(Consistency::Linearizable, move |state| look(application.shards(state))).await
    }

    pub(crate) async fn wait_for<R: Send + 'static>(
        &self,
        mut look: impl FnMut(&dyn AnyShards) -> Option<R> + Send + 'static,
    ) -> Result<R, ReadError> {
        let application = self.application;
        self.node.wait_for_any(move |state| look(application.shards(state))).await
    }

    pub(crate) async fn inspect<R: Send + 'static>(
        &self,
        look: impl FnOnce(&mut dyn AnyShards) -> R + Send + 'static,
    ) -> Option<R> {
        let application = self.application;
        self.node.inspect(move |state| look(application.shards_mut(state))).await
    }
}
