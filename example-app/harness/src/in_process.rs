//! A cluster of nodes in this process, with a server for each node.

use std::{
    collections::{BTreeMap, VecDeque},
    io::Read,
    net::{TcpListener, TcpStream},
    path::PathBuf,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use actix_web::{App, HttpServer, dev::ServerHandle, rt::System};
use raft_actor::{
    ActixRuntime, BatchStateMachine, ClusterId, Config, GroupId, Groups, Node, NodeBuilder, NodeId, Position,
    Sharded, ShardedNode, SnapshotView, StateMachine, StateMachineError, shards::MapChange,
    state_machine::Queries,
};
use raft_actor_admin::Admin;
use raft_actor_client::{Cluster, Operator, certificates::create, groups::Overview};
use raft_actor_testkit::{MemoryGroupStorage, MemoryLog, MemorySnapshots};
use raft_net_http::{Endpoint, HttpTransport, Tls, run::Served};
use tempfile::TempDir;

use crate::{http, ports::reserve, wait_until};

pub const CLUSTER: ClusterId = ClusterId(7);

/// How long to wait for something that must happen. This is long enough for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// A queue of numbers. An even command adds itself, and an odd one takes the oldest number.
#[derive(Default)]
pub struct Queue(VecDeque<u64>);

impl StateMachine for Queue {
    type Command = u64;
    type Output = Option<u64>;

    fn apply(&mut self, _: Position, command: u64) -> Option<u64> {
        if command % 2 == 1 {
            return self.0.pop_front();
        }
        self.0.push_back(command);
        None
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let bytes: Vec<u8> = self.0.iter().flat_map(|number| number.to_le_bytes()).collect();
        Some(Box::new(move |writer| writer.write_all(&bytes)))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        self.0 = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

impl Queries for Queue {
    type Query = u8;
    type Answer = ();

    fn answer(&self, _: u8) {}
}

impl Sharded for Queue {
    fn command_key(command: &u64) -> Option<impl AsRef<[u8]>> {
        Some(command.to_le_bytes())
    }

    fn query_key(_: &u8) -> Option<impl AsRef<[u8]>> {
        None::<[u8; 0]>
    }
}

/// Repeats a change until the group of the map has a leader that records it.
pub fn change_map(node: &ShardedNode<Queue>, change: &MapChange) {
    let until = Instant::now() + PATIENCE;
    while let Err(error) = System::new().block_on(node.change(change.clone())) {
        assert!(Instant::now() < until, "{error}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Nodes whose servers run on a thread of their own. Node 1 has the first address.
pub struct Nodes {
    addresses: Vec<String>,
    listeners: Vec<Option<TcpListener>>,
    /// A function that stops each running node.
    running: Vec<Option<Box<dyn Fn() + Send>>>,
    first_members: usize,
    /// The groups of each node, if the nodes run several.
    groups: BTreeMap<usize, Groups>,
    /// The folder with the certificates, if the nodes use TLS.
    certificates: Option<TempDir>,
}

impl Nodes {
    /// Starts a cluster, and waits for a leader. Another `joining` nodes can be started later.
    pub fn start(count: usize, joining: usize) -> Nodes {
        Nodes::start_with(count, joining, None)
    }

    /// Starts a cluster in which every node and every client needs a certificate.
    pub fn start_with_tls(count: usize) -> Nodes {
        let folder = tempfile::tempdir().unwrap();
        let nodes = (1..=count as u64).map(|node| (NodeId(node), Vec::new())).collect();
        create(folder.path(), CLUSTER, &nodes).unwrap();
        Nodes::start_with(count, 0, Some(folder))
    }

    fn start_with(count: usize, joining: usize, certificates: Option<TempDir>) -> Nodes {
        let mut nodes = Nodes::listen(count, joining, certificates);
        for id in 1..=count {
            nodes.run(id, Queue::default());
        }
        nodes.wait_until("a healthy cluster", |cluster| cluster.is_healthy);
        nodes
    }

    /// Starts `count` processes, and then one group per list of members. The first group has the id 1.
    pub fn start_groups(count: usize, joining: usize, members: &[&[usize]]) -> Nodes {
        let mut nodes = Nodes::listen(count, joining, None);
        (1..=count).for_each(|id| nodes.run_process(id));
        for (group, members) in (1..).zip(members) {
            for id in *members {
                nodes.run_group(*id, group, members, Queue::default());
            }
        }
        nodes.wait_for_groups(|overview| overview.is_healthy && overview.group_count == members.len());
        nodes
    }

    /// Starts a process without groups.
    pub fn run_process(&mut self, id: usize) {
        self.run_process_with(id, |admin| admin);
    }

    pub fn run_process_with(&mut self, id: usize, configure: impl FnOnce(Admin) -> Admin + Send + 'static) {
        let node = NodeId(id as u64);
        let addresses = (1..).map(NodeId).zip(self.addresses[..self.first_members].to_vec());
        let groups =
            Groups::new(node, addresses, HttpTransport::new(CLUSTER, node), ActixRuntime::new(1).unwrap());
        self.groups.insert(id, groups.clone());
        self.serve(id, None, async move {
            let endpoint = Endpoint::new(CLUSTER, node, groups.inbox());
            (configure(Admin::for_groups(&groups, &endpoint).without_missing_methods()), endpoint, groups)
        });
    }

    /// Starts a sharded cluster of three nodes with 12 shards. Group 1 runs on all nodes, group 2 on node 1,
    /// and group 3 on node 3. Also returns node 1.
    pub fn start_sharded() -> (Nodes, ShardedNode<Queue>) {
        let mut nodes = Nodes::listen(3, 0, None);
        let [first, ..] = [1, 2, 3].map(|id| nodes.run_sharded::<Queue>(id));
        for (group, node) in [(2, 1), (3, 3)] {
            change_map(&first, &MapChange::Join { group: GroupId(group), members: [NodeId(node)].into() });
        }
        let is_settled = || System::new().block_on(first.map()).is_ok_and(|map| map.is_settled());
        wait_until(PATIENCE, "balanced shards", is_settled);
        nodes.wait_for_groups(|overview| overview.is_healthy && overview.group_count == 4);
        (nodes, first)
    }

    pub fn groups(&self, id: usize) -> &Groups {
        &self.groups[&id]
    }

    /// Starts a process of a sharded cluster with 12 shards.
    pub fn run_sharded<S: Sharded>(&mut self, id: usize) -> ShardedNode<S> {
        self.run_process(id);
        let builder = ShardedNode::<S>::builder(&self.groups[&id], MemoryGroupStorage::new());
        System::new().block_on(builder.shards(12).config(config()).start()).expect("the node can start")
    }

    /// Starts a group in a process. If `members` is empty, the node waits to be added.
    pub fn run_group<S: BatchStateMachine>(
        &self,
        id: usize,
        group: u32,
        members: &[usize],
        state: S,
    ) -> Node<S> {
        let builder = self.groups[&id].node(GroupId(group), state);
        let builder = match members {
            [] => builder.join(),
            _ => builder.members(members.iter().map(|id| (NodeId(*id as u64), self.address(*id)))),
        };
        let builder =
            builder.storage(MemoryLog::new()).snapshots(MemorySnapshots::default()).config(config());
        System::new().block_on(builder.start()).expect("the group can start")
    }

    /// Waits until the first running node describes the groups as expected.
    #[track_caller]
    pub fn wait_for_groups(&self, holds: impl Fn(&Overview) -> bool) -> Overview {
        let until = Instant::now() + PATIENCE;
        loop {
            match self.operator(self.running()[0]).groups() {
                Ok(Some(overview)) if holds(&overview) => return overview,
                other => assert!(Instant::now() < until, "{other:?}"),
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn listen(count: usize, joining: usize, certificates: Option<TempDir>) -> Nodes {
        let listeners = (0..count + joining).map(|_| TcpListener::bind(reserve()).unwrap());
        let listeners: Vec<TcpListener> = listeners.collect();
        let addresses = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string());
        Nodes {
            groups: BTreeMap::new(),
            addresses: addresses.collect(),
            running: listeners.iter().map(|_| None).collect(),
            listeners: listeners.into_iter().map(Some).collect(),
            first_members: count,
            certificates,
        }
    }

    /// Starts a node.
    pub fn run<S: BatchStateMachine>(&mut self, id: usize, machine: S) {
        self.run_builder(id, Node::builder(NodeId(id as u64), machine));
    }

    pub fn run_builder<S: BatchStateMachine>(&mut self, id: usize, builder: NodeBuilder<S>) {
        let node_id = NodeId(id as u64);
        let members = (1..).map(NodeId).zip(self.addresses[..self.first_members].to_vec());
        let builder = match id > self.first_members {
            true => builder.join(),
            false => builder.members(members),
        };
        let builder =
            builder.storage(MemoryLog::new()).snapshots(MemorySnapshots::default()).config(config());
        let transport = HttpTransport::new(CLUSTER, node_id);
        let tls = self
            .certificates
            .as_ref()
            .map(|folder| Tls::load(folder.path().join(format!("node-{id}")), CLUSTER, node_id).unwrap());
        let builder = match &tls {
            Some(tls) => builder.transport(transport.with_tls(tls.clone())),
            None => builder.transport(transport),
        };
        self.serve(id, tls, async move {
            let node = builder.start().await.expect("the node can start");
            let endpoint = Endpoint::new(CLUSTER, node_id, node.inbox());
            (Admin::new(&node, &endpoint).without_missing_methods(), endpoint, node)
        });
    }

    fn serve<N: Served>(
        &mut self,
        id: usize,
        tls: Option<Tls>,
        start: impl Future<Output = (Admin, Endpoint, N)> + Send + 'static,
    ) {
        let listener = self.listeners[id - 1].take().expect("the node has not been started yet");
        let (sender, started) = mpsc::channel();
        thread::spawn(move || {
            System::new().block_on(async move {
                let (admin, endpoint, node) = start.await;
                let peers = endpoint.clone();
                let app = move || App::new().configure(peers.routes()).configure(admin.routes());
                let server = match tls {
                    Some(tls) => {
                        endpoint.use_tls(tls.clone());
                        tls.serve(listener, 1, 100, app).unwrap()
                    }
                    None => {
                        let server = HttpServer::new(app).workers(1).disable_signals();
                        server.listen(listener).unwrap().run()
                    }
                };
                let handle: ServerHandle = server.handle();
                let stopping = node.clone();
                let system = System::current();
                let arbiter = system.arbiter().clone();
                let stop = move || {
                    let (node, handle) = (stopping.clone(), handle.clone());
                    arbiter.spawn_fn(|| {
                        actix_web::rt::spawn(async move {
                            node.shutdown().await;
                            handle.stop(false).await;
                        });
                    });
                };
                sender.send(Box::new(stop)).unwrap();
                server.await.unwrap();
            });
        });
        self.running[id - 1] = Some(started.recv().expect("the node has started"));
    }

    /// Shuts down a node and its server, and waits until its port is closed.
    pub fn stop(&mut self, id: usize) {
        self.running[id - 1].take().expect("the node runs")();
        wait_until(PATIENCE, "the server to stop", || TcpStream::connect(&self.addresses[id - 1]).is_err());
    }

    pub fn address(&self, id: usize) -> String {
        self.addresses[id - 1].clone()
    }

    /// Returns an operator that talks to one node only.
    pub fn operator(&self, id: usize) -> Operator {
        match &self.certificates {
            Some(_) => self.caller(id, "operator"),
            None => Operator::new([&self.addresses[id - 1]], PATIENCE),
        }
    }

    /// Returns an operator with the certificate of this holder.
    pub fn caller(&self, id: usize, holder: &str) -> Operator {
        let operator = Operator::new([&self.addresses[id - 1]], PATIENCE);
        operator.with_certificates(&self.certificate(holder)).unwrap()
    }

    /// Returns the folder with the certificate of a holder.
    pub fn certificate(&self, holder: &str) -> PathBuf {
        self.certificates.as_ref().expect("the nodes use TLS").path().join(holder)
    }

    /// Returns the numbers of the running nodes.
    pub fn running(&self) -> Vec<usize> {
        (1..=self.running.len()).filter(|id| self.running[id - 1].is_some()).collect()
    }

    /// Waits until every running node describes the cluster as expected. Returns the last description.
    pub fn wait_until(&self, what: &str, holds: impl Fn(&Cluster) -> bool) -> Cluster {
        let until = Instant::now() + PATIENCE;
        loop {
            let views: Vec<_> = self.running().iter().map(|id| self.operator(*id).cluster()).collect();
            if let Ok(views) = views.into_iter().collect::<Result<Vec<Cluster>, _>>()
                && views.iter().all(&holds)
            {
                return views.into_iter().next_back().expect("a node runs");
            }
            assert!(Instant::now() < until, "waited for {what}: {:?}", self.operator(1).cluster());
            thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn leader(&self) -> usize {
        let cluster = self.wait_until("a leader", |cluster| cluster.leader.is_some());
        cluster.leader.expect("there is a leader").0 as usize
    }

    /// Sends a request, and returns the whole answer.
    pub fn send(&self, id: usize, request: &str, headers: &str, body: &str) -> String {
        http::send(&self.addresses[id - 1], request, headers, body)
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.running.iter().flatten().for_each(|stop| stop());
    }
}

/// Returns settings with long election timeouts, so that a busy machine causes no election.
pub fn config() -> Config {
    let mut config = Config::default();
    config.election_timeout_min = Duration::from_millis(1500);
    config.election_timeout_max = Duration::from_millis(2500);
    config
}
