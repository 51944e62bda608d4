//! The hardware and the settings of one machine.

use std::{collections::BTreeMap, path::PathBuf, rc::Rc, sync::Arc};

use super::volume::{InMemory, Volume};
use crate::{
    network::Network,
    simulation::{Disk, data_directory::SimulatedDirectory},
    simulator::{SimNode, SimRuntime},
};
use raft_actor::{
    BatchStateMachine, Config, NodeBuilder, NodeId, Sharded,
    internal::host::{DataDirectory, HostBuilder, RequiredFiles},
    observer::Observer,
    shards::ShardedNodeBuilder,
    storage::GroupStorage,
};

#[derive(Clone)]
pub struct Machine {
    /// Differs from the machine's number if two machines have one id.
    pub id: NodeId,
    pub tasks: SimNode,
    pub logs: Logs,
    pub volume: Volume,
    /// The disk with the files of a store.
    pub store: Option<Arc<dyn Disk>>,
    pub config: Config,
    pub members: BTreeMap<NodeId, String>,
    pub witnesses: Vec<NodeId>,
    pub priorities: Vec<(NodeId, u8)>,
    pub join: bool,
    /// Whether an empty node with `self_repair` asks the members to add it, as it does over HTTP.
    pub asks_to_join: bool,
    pub restore: Option<PathBuf>,
    /// Observes a host with one group.
    pub observer: Option<Arc<dyn Observer>>,
    /// Whether a connection needs the right address and a peer that accepts this node, as it does over HTTP.
    pub checks_peers: bool,
    /// Where a machine that checks its peers finds this one.
    pub address: String,
    /// The addresses that this machine can't reach, if it checks its peers.
    pub blocked: Vec<String>,
    /// Wraps parts of the host before each start.
    pub adapt: Option<Rc<dyn Fn(HostBuilder) -> HostBuilder>>,
}

/// Where a machine keeps its logs and snapshots.
#[derive(Clone)]
pub enum Logs {
    /// In [`Machine::volume`].
    Volume,
    /// In a storage of the test.
    Custom(Arc<dyn GroupStorage>),
    /// In files, which a start repairs. The test cuts the power of this disk.
    Files(Arc<dyn Disk>),
}

impl Machine {
    pub(super) fn new(simulator: &SimRuntime, number: u64, size: u64, config: Config) -> Machine {
        let (id, join) = (NodeId(number), number > size);
        let members = (1..=size).map(NodeId).filter(|_| !join);
        Machine {
            id,
            tasks: simulator.node(&format!("machine {number}")),
            logs: Logs::Volume,
            volume: Volume::default(),
            store: None,
            config,
            members: members.map(|member| (member, Network::address(member))).collect(),
            witnesses: Vec::new(),
            priorities: Vec::new(),
            join,
            asks_to_join: false,
            restore: None,
            observer: None,
            checks_peers: false,
            address: Network::address(id),
            blocked: Vec::new(),
            adapt: None,
        }
    }

    pub(super) fn data_directory(&self, files: RequiredFiles) -> Box<dyn DataDirectory> {
        match self.logs.clone() {
            Logs::Volume => Box::new(InMemory(Arc::new(self.volume.clone()))),
            Logs::Custom(storage) => Box::new(InMemory(storage)),
            Logs::Files(disk) => {
                Box::new(SimulatedDirectory::new(disk, self.id, Arc::new(self.tasks.clone()), files))
            }
        }
    }

    pub(super) fn configure<M: BatchStateMachine>(&self, builder: NodeBuilder<M>) -> NodeBuilder<M> {
        let mut builder = builder.witnesses(self.witnesses.clone()).priorities(self.priorities.clone());
        builder = self.observer.iter().cloned().fold(builder, NodeBuilder::observer);
        builder = self.restore.iter().fold(builder, NodeBuilder::restore);
        if self.join { builder.join() } else { builder }
    }

    pub(super) fn configure_shards<M: Sharded>(
        &self,
        builder: ShardedNodeBuilder<M>,
    ) -> ShardedNodeBuilder<M> {
        self.restore.iter().fold(builder.joins(self.join), ShardedNodeBuilder::restore)
    }
}
