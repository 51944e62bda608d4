//! A simulated cluster whose nodes can run any build.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use raft_actor::{
    ClusterTime, Config, Consistency, Encoding, GroupId, Node, NodeId, ReadError, Role, Sessions, StartError,
    Status, WriteError,
    client::Connection,
    internal::{Corrected, Correction, KeyedRequest},
    node::AnyNode,
    runtime::{SharedRuntime, sleep},
    storage::GroupStorage,
};
use raft_actor_testkit::{MemoryGroupStorage, Network, SimNode, SimRuntime, simulation::Disk};
use raft_storage_file::{simulation::SimulatedStorage, store::StoreMachine};

use super::users::*;

#[async_trait]
pub(super) trait Server: Send + Sync {
    /// The key is the id of the first user.
    async fn register(&self, command: Register) -> Result<Option<u32>, WriteError>;
    async fn ask(&self, query: Query) -> Result<Vec<(u32, u32)>, ReadError>;
    async fn submit(&self, correction: Correction) -> Result<Corrected, WriteError>;
    async fn hash(&self) -> u64;
    fn any(&self) -> Arc<dyn AnyNode>;
}

#[async_trait]
impl<const BUILD: u8> Server for Node<Sessions<StoreMachine<Users<BUILD>>>> {
    async fn register(&self, command: Register) -> Result<Option<u32>, WriteError> {
        let key = [command.users[0].0, command.users[0].1.len() as u32, command.fee.unwrap_or(0), 0];
        let key = key.map(u32::to_le_bytes).concat().try_into().unwrap();
        Ok(self.write_keyed(KeyedRequest { key, user: None, fingerprint: 0 }, command).await?.ok().unwrap())
    }

    async fn ask(&self, query: Query) -> Result<Vec<(u32, u32)>, ReadError> {
        Connection::query(self, Consistency::Linearizable, query).await
    }

    async fn submit(&self, correction: Correction) -> Result<Corrected, WriteError> {
        Ok(self.correct(correction).await?.1)
    }

    async fn hash(&self) -> u64 {
        self.digest(ClusterTime(0)).await.unwrap().value.hash
    }

    fn any(&self) -> Arc<dyn AnyNode> {
        self.into()
    }
}

pub(super) struct Site {
    pub(super) config: Config,
    pub(super) runtime: SharedRuntime,
    pub(super) servers: BTreeMap<u64, Arc<dyn Server>>,
    pub(super) machines: BTreeMap<u64, SimNode>,
    simulator: Arc<SimRuntime>,
    network: Network,
    disks: BTreeMap<u64, (MemoryGroupStorage, SimulatedStorage)>,
}

/// Runs a test with three nodes of the first build.
pub(super) fn on_site<T>(seed: u64, config: Config, test: impl AsyncFnOnce(&mut Site) -> T) -> T {
    let simulator = Arc::new(SimRuntime::new(seed));
    let runtime: SharedRuntime = Arc::new(simulator.node("network"));
    let (network, disks) =
        (Network::new(runtime.clone(), seed), (1..=3).map(|node| (node, new_disks())).collect());
    let (servers, machines) = Default::default();
    let mut site = Site { config, runtime, servers, machines, simulator: simulator.clone(), network, disks };
    simulator.run_until(async {
        site.start_all(FIRST).await;
        test(&mut site).await
    })
}

fn new_disks() -> (MemoryGroupStorage, SimulatedStorage) {
    (MemoryGroupStorage::new(), SimulatedStorage::new(0))
}

impl Site {
    /// Crashes the node if it runs.
    pub(super) async fn start(&mut self, node: u64, build: u8) -> Result<(), StartError> {
        self.crash(node);
        match build {
            FIRST => self.start_build::<FIRST>(node).await,
            OTHER_RULE => self.start_build::<OTHER_RULE>(node).await,
            EDITED => self.start_build::<EDITED>(node).await,
            SECOND => self.start_build::<SECOND>(node).await,
            SECOND_OTHER_RULE => self.start_build::<SECOND_OTHER_RULE>(node).await,
            RENAMED => self.start_build::<RENAMED>(node).await,
            _ => self.start_build::<NARROW>(node).await,
        }
    }

    pub(super) async fn start_all(&mut self, build: u8) {
        for node in 1..=3 {
            self.start(node, build).await.unwrap();
        }
        self.wait(3000).await;
    }

    /// Opens the database of a stopped node. Without a node, nothing checks it in the background.
    pub(super) fn open<const BUILD: u8>(&self, node: u64) -> StoreMachine<Users<BUILD>> {
        StoreMachine::on_simulated_disk(NodeId(node), &self.disks[&node].1).unwrap()
    }

    async fn start_build<const BUILD: u8>(&mut self, node: u64) -> Result<(), StartError> {
        let (id, (storage, files), machine) =
            (NodeId(node), &self.disks[&node], self.simulator.node("machine"));
        let store = StoreMachine::<Users<BUILD>>::on_simulated_disk(id, files)?;
        self.machines.insert(node, machine.clone());
        let server = Node::builder(id, Sessions::new(store))
            .storages(storage.open(GroupId(0)).unwrap())
            .transport(self.network.transport(id))
            .runtime(Arc::new(machine))
            .config(self.config.clone())
            .members([1, 2, 3].map(|node| (NodeId(node), Network::address(NodeId(node)))))
            .start()
            .await?;
        self.network.attach(id, server.inbox());
        self.servers.insert(node, Arc::new(server));
        Ok(())
    }

    /// The store loses what it has not flushed.
    pub(super) fn crash(&mut self, node: u64) {
        let Some(machine) = self.machines.remove(&node) else { return };
        self.disks[&node].1.cut_power(1);
        machine.crash();
        self.network.detach(NodeId(node));
        self.servers.remove(&node);
    }

    /// Flushes the store first.
    pub(super) async fn stop(&mut self, node: u64) {
        self.servers[&node].any().shutdown().await;
        self.crash(node);
    }

    pub(super) async fn restart(&mut self, node: u64, build: u8) {
        self.stop(node).await;
        self.start(node, build).await.unwrap();
    }

    pub(super) fn lose_database(&mut self, node: u64) {
        self.crash(node);
        self.disks.get_mut(&node).unwrap().1 = new_disks().1;
    }

    pub(super) async fn wait(&self, milliseconds: u64) {
        sleep(&*self.runtime, Duration::from_millis(milliseconds)).await;
    }

    pub(super) async fn status(&self, node: u64) -> Status {
        self.servers[&node].any().status().await
    }

    pub(super) async fn warning(&self, node: u64) -> String {
        self.status(node).await.storage_warning.unwrap_or_default()
    }

    pub(super) async fn leader(&self) -> u64 {
        loop {
            for node in self.servers.keys() {
                if self.status(*node).await.role == Role::Leader {
                    return *node;
                }
            }
            self.wait(10).await;
        }
    }

    pub(super) async fn lead(&self, node: u64) {
        self.wait(3000).await;
        let leader = self.leader().await;
        if leader != node {
            self.servers[&leader].any().transfer_leadership(Some(NodeId(node))).await.unwrap();
        }
    }

    pub(super) async fn register(&self, node: u64, id: u32, mail: &str) -> Result<Option<u32>, WriteError> {
        self.servers[&node].register(Register { users: vec![(id, mail.to_owned())], fee: None }).await
    }

    pub(super) async fn ids(&self, node: u64, mail: &str) -> Result<Vec<u32>, ReadError> {
        Ok(self.servers[&node]
            .ask(Query::ByMail(mail.to_owned()))
            .await?
            .into_iter()
            .map(|it| it.0)
            .collect())
    }

    pub(super) async fn reindex(&self) {
        let mut reindex = correction(0, None, None);
        reindex.rows[0].table = "by_mail".to_owned();
        assert_eq!(self.servers[&1].submit(reindex).await, Ok(Corrected::Done));
    }

    /// Checks that the nodes run without a problem, and have equal states.
    pub(super) async fn assert_healthy(&self) {
        self.wait(5000).await;
        for (node, server) in &self.servers {
            let Status { failure, replication_error, storage_warning, store_problem, .. } =
                self.status(*node).await;
            assert_eq!(
                [failure, replication_error, storage_warning, store_problem],
                [None, None, None, None]
            );
            assert_eq!(server.hash().await, self.servers[&1].hash().await);
        }
    }
}

pub(super) fn correction(id: u32, old: Option<&User>, new: Option<&User>) -> Correction {
    let [old, new] = [old, new].map(|user| user.map(|it| Encoding::encode_row_value(it).unwrap().into()));
    let key = Encoding::encode_row_value(&id).unwrap().into();
    let row = raft_actor::internal::CorrectedRow { table: "users".to_owned(), key, old, new };
    Correction { version: 1, caller: String::new(), rows: vec![row] }
}
