//! Three nodes with backups, wall clocks that can step, and clients that note the times of their writes.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use raft_actor::{
    BatchStateMachine, ClusterId, Config, Membership, NodeId, SerdeMachine, Sessions, ShutdownOutcome,
    internal::{
        KeyedRequest,
        backups::{Backups, Schedule},
        offline::{Replayer, replayer},
    },
    runtime::{Affinity, Runtime, sleep},
};
use raft_actor_testkit::{
    SimRuntime,
    internal::site::{Site, Volume},
    simulation::Disk,
};
use raft_storage_file::{simulation::SimulatedStorage, store::StoreMachine};

use super::{ledger::Ledger, observed::Observed, share::Share};
use crate::support::deref_to_site;

pub(super) const NODES: [u64; 3] = [1, 2, 3];
pub(super) const ARCHIVE_INTERVAL: Duration = Duration::from_secs(2);
pub(super) const BACKUP_INTERVAL: Duration = Duration::from_secs(90);

#[derive(Default)]
pub(super) struct Clients {
    pub(super) are_active: AtomicBool,
    /// When each write has begun, and when it was acknowledged. Its position is its command.
    pub(super) writes: Mutex<Vec<(u64, Option<u64>)>>,
}

pub(super) struct LedgerSite {
    site: Site<Backups>,
    pub(super) has_store: bool,
    pub(super) cluster: ClusterId,
    /// The build with which nodes start.
    pub(super) build: u8,
    /// All nodes can have the same one.
    pub(super) shares: BTreeMap<u64, Share>,
    pub(super) clients: Arc<Clients>,
}

deref_to_site!(LedgerSite, Backups);

pub(super) fn config() -> Config {
    let mut config = Config::default();
    (config.backup_to, config.backup_keep) = (Some("share".to_owned()), 3);
    (config.archive_interval, config.backup_interval) = (ARCHIVE_INTERVAL, BACKUP_INTERVAL);
    (config.snapshot_entries, config.trailing_entries) = (60, 10);
    (config.skip_panics, config.self_repair) = (Some(true), true);
    config
}

fn store<const BUILD: u8>(node: u64, files: &dyn Disk) -> Observed<BUILD> {
    Observed(StoreMachine::on_simulated_disk(NodeId(node), files).unwrap())
}

impl LedgerSite {
    pub(super) fn new(simulator: &SimRuntime, has_store: bool, is_shared: bool) -> LedgerSite {
        let site = Site::new(simulator, 3, config());
        let common = Share::new(&site.runtime);
        let shares = NODES.map(|it| (it, if is_shared { common.clone() } else { Share::new(&site.runtime) }));
        let clients = Arc::default();
        LedgerSite { site, has_store, cluster: ClusterId(1), build: 0, shares: shares.into(), clients }
    }

    /// Returns the true time, in milliseconds since 1970.
    pub(super) fn now(&self) -> u64 {
        self.runtime.unix_time().as_millis() as u64
    }

    pub(super) fn draw(&self, count: u64) -> u64 {
        self.runtime.random() % count
    }

    pub(super) async fn wait(&self, duration: Duration) {
        sleep(&*self.runtime, duration).await;
    }

    /// Replaces all disks, and creates a cluster as `init` does.
    pub(super) async fn create(&self, backup: Option<PathBuf>) {
        let mut all = Membership::new(self.machine(1).members.clone()).unwrap();
        for node in NODES {
            self.lose_disk(node);
            self.machine(node).join = true;
            self.start(node).await;
            all = all.with_incarnation(NodeId(node), self.status(node).await.incarnation);
        }
        assert_eq!(self.replica(1).found_cluster(all, backup).await, Ok(true));
    }

    pub(super) async fn start(&self, node: u64) {
        let files = self.machine(node).store.clone().expect("`create` gives each machine a disk");
        match (self.has_store, self.build) {
            (false, 0) => self.start_with(node, SerdeMachine::<Ledger<0>>::default()).await,
            (false, _) => self.start_with(node, SerdeMachine::<Ledger<1>>::default()).await,
            (true, 0) => self.start_with(node, store::<0>(node, &*files)).await,
            (true, _) => self.start_with(node, store::<1>(node, &*files)).await,
        }
    }

    pub(super) fn replayer(&self) -> Replayer {
        let files = SimulatedStorage::new(0);
        let replayer = match (self.has_store, self.build) {
            (false, 0) => replayer(SerdeMachine::<Ledger<0>>::default()),
            (false, _) => replayer(SerdeMachine::<Ledger<1>>::default()),
            (true, 0) => replayer(store::<0>(1, &files)),
            (true, _) => replayer(store::<1>(1, &files)),
        };
        replayer.unwrap()
    }

    /// Starts the backups of a running host.
    pub(super) fn start_backups(&self, node: u64) {
        let (schedule, share) = (Schedule::of(&config()).unwrap(), Arc::new(self.shares[&node].clone()));
        self.keep(node, Backups::start(schedule, self.host(node), self.cluster, share, None));
    }

    async fn start_with<M: BatchStateMachine<Command = u64, Output = u64>>(&self, number: u64, state: M) {
        let node = self.site.start(number, Sessions::new(state)).await;
        self.start_backups(number);
        let (clients, clock) = (self.clients.clone(), self.runtime.clone());
        let client = async move {
            let now = || clock.unix_time().as_millis() as u64;
            loop {
                sleep(&*clock, Duration::from_millis(clock.random() % 600)).await;
                if !clients.are_active.load(Relaxed) {
                    continue;
                }
                clients.writes.lock().unwrap().push((now(), None));
                let id = clients.writes.lock().unwrap().len() - 1;
                let request = KeyedRequest { key: (id as u128).to_le_bytes(), user: None, fingerprint: 0 };
                if let Ok(Ok(_)) = node.write_keyed(request, id as u64).await {
                    clients.writes.lock().unwrap()[id].1 = Some(now());
                }
            }
        };
        self.tasks(number).spawn("client", Affinity::Any, Box::pin(client));
    }

    pub(super) fn lose_disk(&self, node: u64) {
        self.crash(node);
        let mut machine = self.machine(node);
        machine.volume = Volume::with_incarnations(self.runtime.clone());
        machine.store = Some(Arc::new(SimulatedStorage::new(0)));
    }

    /// Stops these nodes at once, as their servers do. Returns the last entry that each has applied.
    pub(super) async fn stop(&self, nodes: &[u64]) -> Vec<u64> {
        let stop = async |node: &u64| {
            self.server(*node).note_time().await;
            assert_eq!(self.host(*node).shutdown().await, ShutdownOutcome::Clean);
            self.status(*node).await.applied_index.0
        };
        let applied = futures_util::future::join_all(nodes.iter().map(stop)).await;
        nodes.iter().for_each(|node| self.crash(*node));
        applied
    }
}
