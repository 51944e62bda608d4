//! A simulated machine with settings and a volume. Its transport checks addresses and members, like HTTP.

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    Config, Consistency, GroupId, Groups, Node, NodeId, Position, Queries, ShardId, Sharded, ShardedNode,
    SnapshotView, StateMachine, StateMachineError,
    node::AnyNode,
    runtime::Runtime,
    shards::shard_of,
    storage::{GroupStorage, StorageError, Storages},
    transport::{PeerLink, Transport, TransportError},
};
use raft_actor_testkit::{MemoryLog, MemorySnapshots, Network, SimNode};

/// The number of counters, of shards, and of data groups.
pub(super) const COUNTERS: u8 = 2;

#[derive(Default)]
pub(super) struct Counters([u64; COUNTERS as usize]);

impl StateMachine for Counters {
    type Command = u8;
    type Output = u64;

    fn apply(&mut self, _: Position, counter: u8) -> u64 {
        self.0[counter as usize] += 1;
        self.0[counter as usize]
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let values = self.0;
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &values)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }
}

impl Queries for Counters {
    type Query = u8;
    type Answer = u64;

    fn answer(&self, counter: u8) -> u64 {
        self.0[counter as usize]
    }
}

impl Sharded for Counters {
    fn command_key(counter: &u8) -> Option<impl AsRef<[u8]>> {
        (0..=u8::MAX).map(|key| [key]).find(|key| shard_of(key, COUNTERS.into()).0 == u32::from(*counter))
    }

    fn query_key(counter: &u8) -> Option<impl AsRef<[u8]>> {
        Counters::command_key(counter)
    }
}

pub(super) type Volume = BTreeMap<GroupId, (MemoryLog, MemorySnapshots)>;

/// The running processes with their addresses.
pub(super) type Listeners = Arc<Mutex<BTreeMap<u64, (String, Process)>>>;

#[derive(Clone)]
pub(super) struct Machine {
    pub(super) id: NodeId,
    pub(super) tasks: SimNode,
    pub(super) network: Network,
    pub(super) listeners: Listeners,
    pub(super) volume: Arc<Mutex<Volume>>,
    pub(super) address: String,
    pub(super) members: BTreeMap<NodeId, String>,
    /// The addresses that this machine can't reach.
    pub(super) blocked: Vec<String>,
    pub(super) join: bool,
    pub(super) self_repair: bool,
    pub(super) voters: u64,
    pub(super) voter_timeout: Duration,
    pub(super) append_entries_max: u64,
    pub(super) restore: Option<PathBuf>,
}

#[derive(Clone)]
pub(super) enum Process {
    Plain(Node<Counters>),
    Sharded(Groups, ShardedNode<Counters>),
}

impl Process {
    pub(super) fn replicas(&self) -> BTreeMap<GroupId, Arc<dyn AnyNode>> {
        match self {
            Process::Plain(node) => [(GroupId(0), Arc::new(node.clone()) as _)].into(),
            Process::Sharded(groups, _) => groups.nodes(),
        }
    }

    pub(super) async fn increment(self, counter: u8) -> Option<u64> {
        match self {
            Process::Plain(node) => node.write(counter).await.ok(),
            Process::Sharded(_, node) => node.write(counter).await.ok(),
        }
    }

    pub(super) async fn read_locally(self) -> Option<u64> {
        match self {
            Process::Plain(node) => node.read_with(Consistency::Local, |state| state.0[0]).await.ok(),
            Process::Sharded(_, node) => node.query_in(ShardId(0), Consistency::Local, 0).await.ok(),
        }
    }
}

impl Machine {
    pub(super) fn directory(&self, group: GroupId) -> (MemoryLog, MemorySnapshots) {
        let new = || (MemoryLog::new().with_incarnation(self.tasks.random() | 1), MemorySnapshots::default());
        self.volume.lock().unwrap().entry(group).or_insert_with(new).clone()
    }

    pub(super) async fn start(self, is_sharded: bool) {
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (60, 20);
        (config.self_repair, config.append_entries_max) = (self.self_repair, self.append_entries_max);
        (config.voters, config.voter_timeout) = (self.voters, self.voter_timeout);
        let (inbox, process) = if is_sharded {
            let groups = Groups::new(self.id, self.members.clone(), self.clone(), self.tasks.clone());
            let builder = ShardedNode::builder(&groups, self.clone()).config(config).joins(self.join);
            let node = builder.initial_groups(COUNTERS.into()).shards(COUNTERS.into()).start().await.unwrap();
            (groups.inbox(), Process::Sharded(groups, node))
        } else {
            let (log, snapshots) = self.directory(GroupId(0));
            let builder = Node::builder(self.id, Counters::default()).members(self.members.clone());
            let builder = builder.storage(log).snapshots(snapshots).transport(self.clone()).config(config);
            let builder = if self.join { builder.join() } else { builder };
            let builder = match &self.restore {
                Some(file) => builder.restore(file),
                None => builder,
            };
            let node = builder.runtime(self.tasks.clone()).start().await.unwrap();
            (node.inbox(), Process::Plain(node))
        };
        self.network.attach(self.id, inbox);
        self.listeners.lock().unwrap().insert(self.id.0, (self.address.clone(), process));
    }

    fn check(&self, peer: NodeId, address: &str) -> Result<(), TransportError> {
        let (address, listener) = (address.to_owned(), self.listeners.lock().unwrap().get(&peer.0).cloned());
        // "host1 via proxy" is another route to "host1".
        let host = address.split(" via ").next().filter(|_| !self.blocked.contains(&address)).unwrap_or("");
        let accepts = match listener.filter(|(listens_at, _)| listens_at == host) {
            None => return Err(TransportError::NotListening { peer, address }),
            Some((_, Process::Plain(node))) => node.accepts_peer(self.id),
            Some((_, Process::Sharded(groups, _))) => groups.accepts_peer(self.id),
        };
        let reason = format!("node {} is not a member of the cluster", self.id);
        if accepts { Ok(()) } else { Err(TransportError::Refused { peer, address, reason }) }
    }
}

#[async_trait]
impl Transport for Machine {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        let link = self.network.transport(self.id).connect(peer, address).await?;
        self.check(peer, address).map(|()| link)
    }

    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        let link = self.network.transport(self.id).connect_for_elections(peer, address).await?;
        self.check(peer, address).map(|()| link)
    }
}

impl GroupStorage for Machine {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        let (log, snapshots) = self.directory(group);
        Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.volume.lock().unwrap().remove(&group);
        Ok(())
    }
}
