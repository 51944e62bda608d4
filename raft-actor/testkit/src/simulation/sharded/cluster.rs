//! A sharded cluster, and its faults.

use std::{cell::Cell, ops::Deref, sync::Arc, time::Duration};

use futures_util::future::join_all;

use super::{disks::Disks, histories::Histories, host::Host, releases::ShardedWorkload, server::Settings};
use crate::{
    simulation::{
        CONVERGES, PlannedFault, Simulation,
        engine::{ANSWER_TIMEOUT, Engine, Launch, Setup},
        faults::Fault,
        monitor::Monitor,
    },
    simulator::SimRuntime,
};
use raft_actor::{NodeId, runtime::timeout, shards::ShardMap};

/// What all clusters of a run share.
pub(super) struct World<'a, W: ShardedWorkload> {
    pub(super) simulation: &'a Simulation<W>,
    pub(super) simulator: &'a SimRuntime,
    pub(super) seed: u64,
    pub(super) monitor: &'a Arc<Monitor>,
    pub(super) histories: &'a Histories<W>,
}

pub(super) struct Cluster<'a, W: ShardedWorkload> {
    pub(super) world: &'a World<'a, W>,
    pub(super) settings: Settings,
    pub(super) engine: Arc<Engine<Arc<Host<W>>>>,
    /// Its holder may change members and lose disks. So no two such changes can combine to lose a quorum.
    pub(super) members_lock: tokio::sync::Mutex<()>,
    /// Whether the clients and the operator begin no more work.
    pub(super) is_ending: Cell<bool>,
}

impl<W: ShardedWorkload> Deref for Cluster<'_, W> {
    type Target = Arc<Engine<Arc<Host<W>>>>;

    fn deref(&self) -> &Self::Target {
        &self.engine
    }
}

impl<'a, W: ShardedWorkload> Cluster<'a, W> {
    /// Creates the machines, and starts their nodes.
    pub(super) async fn start(world: &'a World<'a, W>, settings: Settings) -> Cluster<'a, W> {
        let (launched, disks) = (settings.clone(), settings.setup.disks.clone());
        let launch: Launch<Arc<Host<W>>> =
            Box::new(move |engine, index| Box::pin(Host::start(launched.clone(), engine, index)));
        let setup = Setup {
            disks: Arc::new(move |seed| Arc::new(Disks::new(disks.clone(), seed))),
            ..settings.setup.clone()
        };
        let engine = Engine::new(world.simulator, world.seed, world.monitor.clone(), setup, launch);
        let cluster =
            Cluster { world, settings, engine, members_lock: Default::default(), is_ending: false.into() };
        cluster.boot_all().await;
        cluster
    }

    /// Carries out each fault at its time, and returns when all have ended.
    pub(super) async fn cause_faults(&self, plan: &[PlannedFault]) {
        let carry_out = async |planned: &PlannedFault| {
            self.sleep_until(planned.at).await;
            let done = match planned.fault.clone() {
                Fault::Upgrade { back_for: Some(_), .. } if !self.can_downgrade() => None,
                Fault::LostDisk { target, same_id } => self.lose_disk(target, same_id).await,
                Fault::Join => self.add_node().await,
                Fault::Leave { target } => self.remove_node(target).await,
                Fault::Exchange { target } => self.exchange_node(target).await,
                Fault::Demote { target, lasts } => self.demote(target, lasts).await,
                fault => self.inject(fault).await,
            };
            self.count(planned.kind, done);
        };
        join_all(plan.iter().map(|planned| Box::pin(carry_out(planned)))).await;
        self.network.heal();
        self.reset_network();
    }

    /// Returns `None` if `future` returns it, or takes longer than `limit`.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = Option<T>>,
    ) -> Option<T> {
        timeout(&*self.runtime, limit, future).await.flatten()
    }

    /// Repeats an attempt that must succeed once the faults are over. An attempt returns why it has failed.
    pub(super) async fn repeat<T>(&self, what: &str, attempt: impl AsyncFn() -> Result<T, String>) -> T {
        let limit: Duration = self.world.simulation.duration + ANSWER_TIMEOUT;
        let mut last: String = "no answer".to_owned();
        let attempts = async {
            loop {
                match attempt().await {
                    Ok(value) => return value,
                    Err(reason) => last = reason,
                }
                self.sleep(Duration::from_millis(100)).await;
            }
        };
        if let Some(value) = timeout(&*self.runtime, limit, attempts).await {
            return value;
        }
        let states: String = self.states().await;
        self.fail(CONVERGES, format!("{what} does not succeed in {limit:?}: {last}{states}")).await
    }

    /// Reads the map through a random node.
    pub(super) async fn map(&self) -> Result<ShardMap, String> {
        let machine: Arc<Host<W>> = self.any_machine()?;
        let read = machine.call(|_, server| async move { server.map().await });
        let map = self.within(Duration::from_secs(2), read).await.ok_or("no node returns the map")?;
        map.map_err(|error| format!("node {} can't read the map: {error}", machine.id))
    }

    pub(super) fn any_machine(&self) -> Result<Arc<Host<W>>, String> {
        Ok(self.pick_running(self.runtime.random()).ok_or("no node runs")?)
    }

    pub(super) fn host(&self, id: NodeId) -> Option<Arc<Host<W>>> {
        self.running().into_iter().find(|host| host.id == id)
    }
}

impl<W: ShardedWorkload> Drop for Cluster<'_, W> {
    fn drop(&mut self) {
        self.ids().into_values().for_each(|index| self.crash(index, 0));
        self.monitor.end_groups();
    }
}
