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
    SnapshotView, StateMachine, StateMachineError, Unsupported,
    internal::host::{Admission, Host},
    message::Envelope,
    node::AnyNode,
    runtime::{Affinity, Runtime},
    shards::shard_of,
    status::Evidence,
    storage::{GroupDamage, GroupStorage, StorageError, Storages},
    transport::{Inbox, PeerLink, Transport, TransportError},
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

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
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
    pub(super) number: u64,
    /// Differs from the number if two machines have one id.
    pub(super) id: NodeId,
    pub(super) tasks: SimNode,
    pub(super) network: Network,
    pub(super) listeners: Listeners,
    pub(super) volume: Arc<Mutex<Volume>>,
    /// The groups whose files can't be opened.
    pub(super) unusable: Arc<Mutex<Vec<GroupId>>>,
    pub(super) address: String,
    pub(super) members: BTreeMap<NodeId, String>,
    /// The addresses that this machine can't reach.
    pub(super) blocked: Vec<String>,
    pub(super) join: bool,
    /// Whether the program asks by itself, like the HTTP server.
    pub(super) asks_to_join: bool,
    /// Older releases do not.
    pub(super) reports_disk: bool,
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
    fn id(&self) -> NodeId {
        match self {
            Process::Plain(node) => node.id(),
            Process::Sharded(groups, _) => groups.id(),
        }
    }

    pub(super) fn host(&self) -> Host {
        match self {
            Process::Plain(node) => node.into(),
            Process::Sharded(groups, _) => groups.into(),
        }
    }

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
        self.network.host(NodeId(self.number), self.id);
        self.network
            .attach(NodeId(self.number), if self.reports_disk { inbox } else { Arc::new(Unreported(inbox)) });
        if self.self_repair && self.asks_to_join {
            let (it, host) = (self.clone(), process.host());
            let task = async move { host.join(|| it.ask_members()).await };
            self.tasks.spawn("join", Affinity::Any, Box::pin(task));
        }
        self.listeners.lock().unwrap().insert(self.number, (self.address.clone(), process));
    }

    async fn ask_members(&self) -> Vec<Admission> {
        let mut responses = Vec::new();
        for (member, address) in self.members.iter().filter(|it| *it.0 != self.id) {
            if let Some((_, process)) = self.find(*member, address) {
                responses.push(process.host().admit(self.id, &self.address, false).await);
            }
        }
        responses
    }

    /// Returns the number of the machine at an address, and its process.
    fn find(&self, peer: NodeId, address: &str) -> Option<(u64, Process)> {
        // "host1 via proxy" is another route to "host1".
        let host = address.split(" via ").next().filter(|_| !self.blocked.iter().any(|it| it == address))?;
        let listeners = self.listeners.lock().unwrap();
        let (number, (_, process)) = listeners.iter().find(|(_, it)| it.0 == host && it.1.id() == peer)?;
        Some((*number, process.clone()))
    }

    /// Returns the address of the peer in the [`Network`].
    fn route(&self, peer: NodeId, address: &str) -> String {
        Network::address(self.find(peer, address).map_or(peer, |(number, _)| NodeId(number)))
    }

    fn check(&self, peer: NodeId, address: &str) -> Result<(), TransportError> {
        let address = address.to_owned();
        let accepts = match self.find(peer, &address) {
            None => return Err(TransportError::NotListening { peer, address }),
            Some((_, Process::Plain(node))) => node.accepts_peer(self.id),
            Some((_, Process::Sharded(groups, _))) => groups.accepts_peer(self.id),
        };
        let reason = format!("node {} is not a member of the cluster", self.id);
        if accepts { Ok(()) } else { Err(TransportError::Refused { peer, address, reason }) }
    }
}

/// Hides the disk of an inbox.
struct Unreported(Arc<dyn Inbox>);

impl Inbox for Unreported {
    fn deliver(&self, batch: Vec<Envelope>) {
        self.0.deliver(batch);
    }
}

#[async_trait]
impl Transport for Machine {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        let link =
            self.network.transport(NodeId(self.number)).connect(peer, &self.route(peer, address)).await?;
        self.check(peer, address).map(|()| link)
    }

    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        self.check(peer, address)?;
        self.network.transport(NodeId(self.number)).evidence(peer, &self.route(peer, address)).await
    }

    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        let transport = self.network.transport(NodeId(self.number));
        let link = transport.connect_for_elections(peer, &self.route(peer, address)).await?;
        self.check(peer, address).map(|()| link)
    }
}

impl GroupStorage for Machine {
    fn open(&self, group: GroupId) -> Result<Storages, StorageError> {
        if self.unusable.lock().unwrap().contains(&group) {
            return Err(StorageError::Waiting("the volume is missing".to_owned()));
        }
        let (log, snapshots) = self.directory(group);
        Ok(Storages { log: Box::new(log), snapshots: Box::new(snapshots) })
    }

    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Ok(self.volume.lock().unwrap().keys().copied().collect())
    }

    fn remove(&self, group: GroupId) -> Result<(), StorageError> {
        self.volume.lock().unwrap().remove(&group);
        Ok(())
    }

    fn protect_replicas(&self, _: &[GroupId]) -> Result<(), Unsupported> {
        Err(Unsupported)
    }

    fn damage(&self, _: GroupId) -> Result<Option<GroupDamage>, Unsupported> {
        Err(Unsupported)
    }

    fn repair(&self, _: GroupId, _: Duration) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}
