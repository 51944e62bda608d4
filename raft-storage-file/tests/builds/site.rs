//! A simulated cluster whose nodes can run any build.

use std::{ops::Deref, sync::Arc};

use async_trait::async_trait;
use raft_actor::{
    ClusterTime, Config, Consistency, Encoding, Node, NodeId, ReadError, Sessions, StartError, Status,
    WriteError,
    client::Connection,
    internal::{Corrected, Correction, KeyedRequest},
};
use raft_actor_testkit::{SimRuntime, internal::site::Site};
use raft_storage_file::{simulation::SimulatedStorage, store::StoreMachine};

use super::users::*;

#[async_trait]
pub(super) trait Server: Send + Sync {
    /// The key is the id of the first user.
    async fn register(&self, command: Register) -> Result<Option<u32>, WriteError>;
    async fn ask(&self, query: Query) -> Result<Vec<(u32, u32)>, ReadError>;
    async fn submit(&self, correction: Correction) -> Result<Corrected, WriteError>;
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
}

pub(super) struct UserSite(Site<Arc<dyn Server>>);

impl Deref for UserSite {
    type Target = Site<Arc<dyn Server>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Runs a test with three nodes of the first build.
pub(super) fn on_site<T>(seed: u64, config: Config, test: impl AsyncFnOnce(&UserSite) -> T) -> T {
    let simulator = SimRuntime::new(seed);
    let site = UserSite(Site::new(&simulator, 3, config));
    (1..=3).for_each(|node| site.lose_database(node));
    simulator.run_until(async {
        site.start_all(FIRST).await;
        test(&site).await
    })
}

impl UserSite {
    /// Crashes the node if it runs.
    pub(super) async fn start(&self, node: u64, build: u8) -> Result<(), StartError> {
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

    pub(super) async fn start_all(&self, build: u8) {
        for node in 1..=3 {
            self.start(node, build).await.unwrap();
        }
        self.sleep(3000).await;
    }

    /// Opens the database of a stopped node. Without a node, nothing checks it in the background.
    pub(super) fn open<const BUILD: u8>(&self, node: u64) -> StoreMachine<Users<BUILD>> {
        StoreMachine::on_simulated_disk(NodeId(node), self.machine(node).store.as_deref().unwrap()).unwrap()
    }

    async fn start_build<const BUILD: u8>(&self, node: u64) -> Result<(), StartError> {
        self.keep(node, Arc::new(self.start_store::<StoreMachine<Users<BUILD>>>(node).await?));
        Ok(())
    }

    pub(super) async fn restart(&self, node: u64, build: u8) {
        self.stop(node).await;
        self.start(node, build).await.unwrap();
    }

    pub(super) fn lose_database(&self, node: u64) {
        self.crash(node);
        self.machine(node).store = Some(Arc::new(SimulatedStorage::new(0)));
    }

    pub(super) async fn warning(&self, node: u64) -> String {
        self.status(node).await.storage_warning.unwrap_or_default()
    }

    pub(super) async fn lead(&self, node: u64) {
        self.sleep(3000).await;
        let leader = self.await_leader().await;
        if leader != node {
            self.replica(leader).transfer_leadership(Some(NodeId(node))).await.unwrap();
        }
    }

    pub(super) async fn register(&self, node: u64, id: u32, mail: &str) -> Result<Option<u32>, WriteError> {
        self.server(node).register(Register { users: vec![(id, mail.to_owned())], fee: None }).await
    }

    pub(super) async fn ids(&self, node: u64, mail: &str) -> Result<Vec<u32>, ReadError> {
        Ok(self.server(node).ask(Query::ByMail(mail.to_owned())).await?.into_iter().map(|it| it.0).collect())
    }

    pub(super) async fn reindex(&self) {
        let mut reindex = correction(0, None, None);
        reindex.rows[0].table = "by_mail".to_owned();
        assert_eq!(self.server(1).submit(reindex).await, Ok(Corrected::Done));
    }

    /// Checks that the nodes run without a problem, and have equal states.
    pub(super) async fn assert_healthy(&self) {
        self.sleep(5000).await;
        let hash = async |node| self.replica(node).digest(ClusterTime(0)).await.unwrap().value.hash;
        for node in self.running() {
            let Status { failure, replication_error, storage_warning, store_problem, .. } =
                self.status(node).await;
            assert_eq!(
                [failure, replication_error, storage_warning, store_problem],
                [None, None, None, None]
            );
            assert_eq!(hash(node).await, hash(1).await);
        }
    }
}

pub(super) fn correction(id: u32, old: Option<&User>, new: Option<&User>) -> Correction {
    let [old, new] = [old, new].map(|user| user.map(|it| Encoding::encode_row_value(it).unwrap().into()));
    let key = Encoding::encode_row_value(&id).unwrap().into();
    let row = raft_actor::internal::CorrectedRow { table: "users".to_owned(), key, old, new };
    Correction { version: 1, caller: String::new(), rows: vec![row] }
}
