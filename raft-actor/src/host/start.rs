//! Checks, repairs and opens the data of a host, and starts its groups.

use std::{collections::BTreeMap, io, sync::Arc};

use super::{
    Host,
    data::{DataDirectory, HostError},
};
use crate::{
    environment::{
        runtime::{BoxFuture, SharedRuntime},
        transport::{Inbox, Transport},
    },
    model::{config::Config, types::NodeId},
    node::{Node, NodeBuilder, Survey, groups::Groups},
    shards::{Sharded, ShardedNode, ShardedNodeBuilder},
    state::state_machine::{BatchStateMachine, Witness},
};

/// Starts the receiving end of a transport.
pub type Listen = Box<dyn FnOnce(Arc<dyn Inbox>) -> io::Result<()> + Send>;

/// The list to which a state on disk adds its repairs. The state gets it only after a leader has responded.
/// Without it, an unusable state fails with [`NeedsLeader`](super::data::NeedsLeader).
pub type StateRepairs<'a> = Option<&'a mut Vec<String>>;

/// The parts of a host that is about to start.
pub struct HostBuilder {
    /// The id of the node in all its groups.
    pub id: NodeId,
    /// The initial members of a new cluster, and the nodes that a repair asks.
    pub members: BTreeMap<NodeId, String>,
    /// The timeouts and limits of all groups.
    pub config: Config,
    /// Carries the messages of all groups, and the requests of a repair.
    pub transport: Arc<dyn Transport>,
    /// Runs the actors, and the requests of a repair.
    pub runtime: SharedRuntime,
    /// Has the logs and the snapshots.
    pub data: Box<dyn DataDirectory>,
    /// Runs once the groups have started. An error stops them, and fails the start.
    pub listen: Listen,
}

/// A host that has just started.
pub struct Started<N> {
    /// All its groups.
    pub host: Host,
    /// The handle for the commands and reads of the application.
    pub node: N,
    /// Describes each repair of this start.
    pub repairs: Vec<String>,
}

impl HostBuilder {
    /// Starts one group. `open_state` returns its state machine, and runs a second time only after
    /// [`NeedsLeader`](super::data::NeedsLeader). `configure` can replace any part of the node.
    pub async fn start_node<S: BatchStateMachine>(
        mut self,
        mut open_state: impl FnMut(StateRepairs<'_>) -> Result<S, HostError> + Send,
        configure: impl FnOnce(NodeBuilder<S>) -> Result<NodeBuilder<S>, HostError>,
    ) -> Result<Started<Node<S>>, HostError> {
        let mut state = None;
        let mut open = |repairs: StateRepairs<'_>| open_state(repairs).map(|opened| state = Some(opened));
        let repairs = self.prepare(&mut open).await?;
        let builder = Node::builder(self.id, state.expect("`prepare` has opened the state"))
            .members(self.members)
            .config(self.config)
            .shared_parts(self.transport, self.runtime);
        // `configure` can fail, for example to download a backup, and an open log has already created files.
        let builder = configure(builder)?.or_storages(self.data.open()?);
        let node = builder.start().await?;
        let host = listen(Host::from(&node), self.listen).await?;
        Ok(Started { host, node, repairs })
    }

    /// Does the same as [`HostBuilder::start_node`] for a witness.
    pub async fn start_witness(
        self,
        configure: impl FnOnce(NodeBuilder<Witness>) -> Result<NodeBuilder<Witness>, HostError>,
    ) -> Result<Started<Node<Witness>>, HostError> {
        self.start_node(|_| Ok(Witness::new()), configure).await
    }

    /// Returns the groups for [`HostBuilder::start_shards`]. None of them runs yet.
    pub fn groups(&self) -> Groups {
        Groups::with_shared(self.id, self.members.clone(), self.transport.clone(), self.runtime.clone())
    }

    /// Starts a sharded node in `groups`.
    pub async fn start_shards<S: Sharded>(
        mut self,
        groups: &Groups,
        configure: impl FnOnce(ShardedNodeBuilder<S>) -> Result<ShardedNodeBuilder<S>, HostError>,
    ) -> Result<Started<ShardedNode<S>>, HostError> {
        let repairs = self.prepare(&mut |_| Ok(())).await?;
        let builder = ShardedNode::builder_with_shared(groups, self.data.open_groups()?).config(self.config);
        let builder = configure(builder)?;
        let node = builder.start().await?;
        let host = listen(Host::from(groups), self.listen).await?;
        Ok(Started { host, node, repairs })
    }

    /// Checks and repairs the data, opens the state, and returns the repairs. This future and the next are
    /// boxed, because an application would otherwise compile them again.
    fn prepare<'a>(
        &'a mut self,
        open_state: &'a mut (dyn FnMut(StateRepairs<'_>) -> Result<(), HostError> + Send),
    ) -> BoxFuture<'a, Result<Vec<String>, HostError>> {
        Box::pin(async move {
            self.data.check()?;
            let survey =
                Survey::with_shared(self.id, self.transport.clone(), self.runtime.clone(), &self.config)
                    .with_members(self.members.clone());
            let mut repairs = Vec::new();
            if self.config.self_repair {
                repairs.extend(self.data.repair(&survey).await?);
            }
            if let Err(error) = open_state(None) {
                self.data.await_leader(&survey, *error.downcast()?).await?;
                open_state(Some(&mut repairs))?;
            }
            Ok(repairs)
        })
    }
}

fn listen(host: Host, listen: Listen) -> BoxFuture<'static, Result<Host, HostError>> {
    Box::pin(async move {
        if let Err(error) = listen(host.inbox()) {
            host.shutdown().await;
            return Err(error.into());
        }
        Ok(host)
    })
}
