//! Three nodes, each of which can run any build of the bank.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use raft_actor::{
    Config, Consistency, GroupId, LogIndex, SerdeMachine, Sessions, entry::Payload, internal::read_receipt,
    runtime::SharedRuntime, storage::LogStorage,
};
use raft_actor_testkit::{MemoryLog, SimRuntime, internal::site::Site};
use raft_storage_file::{simulation::SimulatedStorage, store::StoreMachine};

use super::{
    bank::{Bank, Command, Database, MARK, OwnDatabase, Tables},
    clients::{Clients, Server, Written},
};
use crate::support::deref_to_site;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Form {
    Memory,
    Store,
    Shards,
    OwnDatabase,
}

pub(super) struct BankSite {
    site: Site<Arc<dyn Server>>,
    pub(super) clients: Arc<Clients>,
    pub(super) form: Form,
    databases: BTreeMap<u64, Database>,
}

deref_to_site!(BankSite, Arc<dyn Server>);

impl BankSite {
    pub(super) fn new(simulator: &SimRuntime, form: Form) -> BankSite {
        let site = Site::new(simulator, 3, Config::default());
        site.configure(|config| config.skip_panics = Some(true));
        site.change_machines(|machine| machine.store = Some(Arc::new(SimulatedStorage::new(0))));
        let databases = (1..=3).map(|node| (node, Database::default())).collect();
        BankSite { site, clients: Arc::default(), form, databases }
    }

    /// Starts all nodes, and makes the first deposit. Returns the leader and both followers.
    pub(super) async fn begin<const BUILD: u8>(&self) -> [u64; 3] {
        for node in 1..=3 {
            self.start::<BUILD>(node).await;
        }
        self.sleep(3000).await;
        assert_eq!(self.deposit(1).await, 100);
        self.sleep(1000).await;
        self.roles().await
    }

    pub(super) async fn start<const BUILD: u8>(&self, node: u64) {
        self.reset_work_time(node);
        let server: Arc<dyn Server> = match self.form {
            Form::Memory => {
                Arc::new(self.site.start(node, Sessions::new(SerdeMachine::<Bank<BUILD>>::default())).await)
            }
            Form::Store => Arc::new(self.start_store::<StoreMachine<Tables<BUILD>>>(node).await.unwrap()),
            Form::OwnDatabase => {
                let state = OwnDatabase::<BUILD>(self.databases[&node].clone());
                Arc::new(self.site.start(node, Sessions::new(state)).await)
            }
            Form::Shards => {
                let started = self.start_shards::<SerdeMachine<Bank<BUILD>>>(node, |it| it.shards(1));
                Arc::new(started.await.unwrap())
            }
        };
        self.keep(node, server);
        self.start_clients(node);
    }

    fn start_clients(&self, node: u64) {
        let machine: SharedRuntime = Arc::new(self.tasks(node));
        self.clients.start(&self.server(node), &machine);
    }

    pub(super) async fn restart<const BUILD: u8>(&self, node: u64) {
        self.crash(node);
        self.start::<BUILD>(node).await;
        self.sleep(3000).await;
    }

    pub(super) fn start_traffic(&self) {
        self.clients.are_active.store(true, Relaxed);
        self.running().into_iter().for_each(|node| self.start_clients(node));
    }

    /// Also waits for the writes in progress.
    pub(super) async fn end_traffic(&self) {
        self.clients.are_active.store(false, Relaxed);
        self.sleep(12_000).await;
    }

    pub(super) async fn error(&self, node: u64) -> String {
        self.replica(node).status().await.replication_error.unwrap_or_default()
    }

    /// Also counts a mismatch that a snapshot has ended.
    pub(super) async fn has_mismatch(&self) -> bool {
        let statuses = self.statuses().await.into_iter();
        let mut errors = statuses.flat_map(|it| [it.replication_error, it.recent_apply_failure]).flatten();
        errors.any(|it| it.contains("applied it first") || it.contains("the result differs"))
    }

    pub(super) async fn write(&self, node: u64, command: Command) -> Written {
        self.server(node).submit(self.clients.new_key(), command).await
    }

    /// Returns the balance.
    pub(super) async fn deposit(&self, node: u64) -> u64 {
        let key = self.clients.new_key();
        self.server(node).submit(key, Command::Deposit(MARK + key)).await.unwrap().unwrap().balance
    }

    pub(super) async fn balance(&self, node: u64) -> Option<u64> {
        Some(self.server(node).booking(Consistency::Linearizable).await?.balance)
    }

    pub(super) async fn local_balance(&self, node: u64) -> Option<u64> {
        Some(self.server(node).booking(Consistency::Local).await?.balance)
    }

    pub(super) async fn expect_balance(&self, balance: u64) {
        self.sleep(3000).await;
        for (node, server) in &self.servers() {
            let found = server.booking(Consistency::Linearizable).await.map(|it| it.balance);
            let error = self.error(*node).await;
            assert_eq!((found, &*error), (Some(balance), ""), "node {node}, {:?}", self.form);
        }
    }

    pub(super) fn log(&self, node: u64) -> MemoryLog {
        self.volume(node).replica(GroupId((self.form == Form::Shards).into())).0
    }

    /// Returns the first entry of each deposit in a node's log, and whether a receipt has its result.
    pub(super) async fn deposits(&self, node: u64) -> BTreeMap<u64, (LogIndex, bool)> {
        let log = self.log(node).recover().await.unwrap().tail;
        let results = log.iter().filter_map(read_receipt).flat_map(|(_, results)| results);
        let recorded: BTreeSet<LogIndex> = results.filter(|it| it.1 != 0).map(|it| it.0).collect();
        let mut deposits = BTreeMap::new();
        for entry in log.iter() {
            let Payload::Command(command) = &entry.payload else { continue };
            let mut numbers = command.windows(8).map(|it| u64::from_be_bytes(it.try_into().unwrap()));
            if let Some(id) = numbers.find(|it| it >> 32 == MARK >> 32) {
                deposits.entry(id - MARK).or_insert((entry.id.index, recorded.contains(&entry.id.index)));
            }
        }
        deposits
    }

    pub(super) async fn unrecorded(&self, node: u64) -> Vec<u64> {
        let deposits = self.deposits(node).await.into_iter();
        deposits.filter(|(_, (_, is_recorded))| !is_recorded).map(|(id, _)| id).collect()
    }
}
