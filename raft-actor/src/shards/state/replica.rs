//! The handles to this node's replicas of the data groups.

use std::{any::Any, collections::BTreeMap, ops::Deref, sync::Arc};

use parking_lot::Mutex;

use super::{
    application::Application,
    data_group::{AnyShards, GroupCommand},
    key_budget::KeyBudget,
};
use crate::{
    model::{
        error::ReadError,
        types::{GroupId, LogIndex, Role, ShardId, Term},
    },
    node::{AnyNode, Consistency, Node, Untyped},
    shards::requests::{Input, Outcome, Reply, unreachable, write_error},
    state::{sessions::SessionCommand, state_machine::Page},
};

/// Replaces the methods of [`Node`] that need the type of the state machine.
#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) node: Node<Untyped>,
    pub(crate) application: &'static dyn Application,
    pub(crate) keys: Arc<KeyBudget>,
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

    /// This and [`Replica::page`] stop waiting when the shard leaves, and return a redirect.
    pub(crate) async fn index(&self, shard: ShardId, known: Option<LogIndex>) -> Outcome {
        let application = self.application;
        let index = move |state: &dyn Any| application.shards(state).changes(shard).map(|(index, _)| index);
        let is_ready = move |state: &dyn Any| !index(state).is_ok_and(|index| Some(index) <= known);
        let look = move |state: &dyn Any| index(state).map_or_else(|reply| reply, Reply::Index);
        self.long_poll(known.is_some(), is_ready, look).await.map_err(write_error)
    }

    pub(crate) async fn page(&self, shard: ShardId, after: Option<u64>, waits: bool) -> Outcome {
        let application = self.application;
        let is_ready = move |state: &dyn Any| match application.shards(state).changes(shard) {
            Ok((_, Some(feed))) => Some(feed.last) > after,
            _ => true,
        };
        let look = move |state: &dyn Any| match application.shards(state).changes(shard) {
            Ok((_, feed)) => Reply::Feed(Page::of(feed, after, waits)),
            Err(reply) => reply,
        };
        self.long_poll(waits, is_ready, look).await.map_err(write_error)
    }

    /// Carries out a `Request::Stages`.
    pub(crate) async fn list_stages(&self) -> Outcome {
        let stages = self.read(|shards| shards.stages()).await.map_err(write_error)?;
        Ok(Reply::Stages(postcard::to_vec(&stages).map_err(unreachable)?.into()))
    }

    /// Takes a snapshot that is expected to fail, which puts the reason into the status.
    pub(crate) async fn report_snapshot_error(&self) {
        if self.status().await.snapshot_error.is_none() {
            let _ = self.snapshot().await;
        }
    }
}

/// The data groups that run on this node.
#[derive(Default)]
pub(crate) struct LocalReplicas(Mutex<Running>);

#[derive(Default)]
struct Running {
    replicas: BTreeMap<GroupId, Replica>,
    /// The version of the cluster, or 0 until this node knows one above 1.
    decided_version: u32,
}

impl LocalReplicas {
    pub(crate) fn get(&self, group: GroupId) -> Option<Replica> {
        self.0.lock().replicas.get(&group).cloned()
    }

    pub(crate) fn all(&self) -> BTreeMap<GroupId, Replica> {
        self.0.lock().replicas.clone()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().replicas.len()
    }

    pub(crate) fn insert(&self, group: GroupId, replica: Replica) {
        // Under this lock, the replica can't miss a new version.
        let mut running = self.0.lock();
        replica.set_cluster_version(running.decided_version);
        running.replicas.insert(group, replica);
    }

    pub(crate) fn remove(&self, group: GroupId) {
        self.0.lock().replicas.remove(&group);
    }

    pub(crate) async fn leads(&self, group: GroupId) -> bool {
        let Some(replica) = self.get(group) else { return false };
        !replica.has_stopped() && replica.status().await.role == Role::Leader
    }

    pub(crate) fn decided_version(&self) -> u32 {
        self.0.lock().decided_version.max(1)
    }

    /// Lets the data groups on this node use a version.
    pub(crate) fn decide(&self, version: u32) {
        let mut running = self.0.lock();
        if version > running.decided_version.max(1) {
            running.decided_version = version;
            running.replicas.values().for_each(|replica| replica.set_cluster_version(version));
        }
    }
}
