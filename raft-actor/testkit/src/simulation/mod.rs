//! Simulates whole clusters with many kinds of faults, in virtual time and for any state machine.
//!
//! A [`Simulation`] takes a [`Workload`], which is a state machine and the operations of its clients. It runs
//! the workload on clusters of real nodes, with the real core, the real actors and any storage. One seed
//! determines the order of tasks, the delivery of every message, every fault and every operation. Each of
//! them has its own stream of random numbers, so a change in one does not affect the others. The same seed
//! always gives the same run, with the same hash in its [`Report`].
//!
//! During the run, the simulation checks:
//!
//! * every step of every node, against all [invariants](super::invariants::INVARIANTS);
//! * every storage, against the writes that it has acknowledged;
//! * the outputs of each node, against those of the other nodes;
//! * the [digest](raft_actor::StateMachine::digest) of each node's state, if the state machine has one;
//! * a deadline that it adds to the state machine. It must pass at the same entry on every node.
//!
//! At the end, all faults are healed, and the cluster has to converge and serve requests. Then the simulation
//! uses the committed log to check every answer that a client received: see [`Workload`].
//!
//! A run that breaks a rule returns a [`Failure`] with the seed, the violation, and the faults before it.
//! [`Simulation::shrink`] removes the faults that are not needed to reproduce it.
//!
//! [`Simulation::sharded`] runs the same workload on sharded clusters.

pub mod coverage;
pub(crate) mod data_directory;
mod engine;
mod exchange;
mod failed_command;
mod faults;
#[doc(hidden)]
pub mod mixed;
mod monitor;
mod seeds;
mod sharded;
mod single;
mod storage;
mod workload;

use std::{fmt, sync::Arc, time::Duration};

pub use self::{
    coverage::Coverage,
    faults::{FaultKind, Faults, PlannedFault},
    sharded::{Releases, ShardedSimulation, ShardedWorkload},
    storage::{Disk, DiskFault, MemoryDisk, Storages},
    workload::{Call, Chance, Command, Operation, Outcome, Output, Workload},
};
use self::{engine::Setup, storage::NewDisk};
use crate::{
    invariants::Violation,
    stored::{OwnDatabase, StoredMachine},
};
use raft_actor::config::Config;

/// An acknowledged write is in the log, unchanged and at the acknowledged position.
pub const ACKNOWLEDGED_IS_KEPT: &str = "Acknowledged writes are kept";
/// An acknowledged write is applied exactly once, and a rejected write is never applied.
pub const EXACTLY_ONCE: &str = "Exactly once";
/// Clients get the same answers as from a single state machine that executes each operation at one moment
/// between its call and its answer.
pub const LINEARIZABLE: &str = "Linearizability";
/// Nodes that have applied the same entries have the same state.
pub const SAME_STATE: &str = "Same state";
/// Every command of the workload can be encoded and decoded.
pub const ENCODABLE: &str = "Commands can be encoded";
/// The state machine can write each snapshot, and read it back.
pub const SNAPSHOTS_WORK: &str = "Snapshots work";
/// A deadline passes once, at the same entry on every node, and never too early.
pub const DEADLINES: &str = "Deadlines";
/// No node applies commands of a version that its build does not know. A version is in force only after each
/// member could apply it, and within a second after the last member was upgraded.
pub const VERSIONS: &str = "Versions";
/// The additional rules of the workload: [`Workload::check`].
pub const WORKLOAD: &str = "The workload's own check";
/// Every call gets an answer.
pub const ANSWERS: &str = "Every call gets an answer";
/// A node stops or refuses to start only if its disk is broken, or if a misbehaving member has sent it
/// malformed messages. A clean shutdown ends within `shutdown_timeout`, unless a fault explains the delay.
/// If your own `Disk` sleeps, set a longer `shutdown_timeout` with [`Simulation::config`].
pub const STAYS_UP: &str = "Nodes stay up";
/// After all faults are healed, the cluster has a leader, and every member serves requests.
pub const CONVERGES: &str = "The cluster converges";
/// No code panics.
pub const NO_PANIC: &str = "No code panics";
/// A request has the same routing key in every release, and a query has the routing key of its data.
pub const ROUTING: &str = "Routing keys";
/// A restored shard has a prefix of its history with every write from before the backup, and its sessions.
pub const BACKUPS_WORK: &str = "Backups work";

type FindDatabase<M> = fn(&mut M) -> &mut dyn OwnDatabase;

/// A simulation of clusters that run a workload. Cheap to clone.
pub struct Simulation<W: Workload> {
    workload: Arc<W>,
    disks: NewDisk,
    faults: Faults,
    duration: Duration,
    clients: u64,
    pause: Duration,
    sizes: Vec<u64>,
    config: Option<Config>,
    has_databases: bool,
    own_database: Option<FindDatabase<W::Machine>>,
    has_default_disks: bool,
    has_self_repair: bool,
}

impl<W: Workload> Clone for Simulation<W> {
    fn clone(&self) -> Simulation<W> {
        Simulation {
            workload: self.workload.clone(),
            disks: self.disks.clone(),
            faults: self.faults.clone(),
            sizes: self.sizes.clone(),
            config: self.config.clone(),
            ..*self
        }
    }
}

/// The result of a run without violations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// A hash of everything that happened. The same seed always gives the same hash.
    pub hash: u64,
    /// Counts of what happened in the run.
    pub coverage: Coverage,
}

/// The result of a run that broke a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// When the violation was found, in virtual time since the start.
    pub at: Duration,
    /// The broken rule, with details.
    pub violation: Violation,
    /// The faults that had begun before the violation.
    pub faults: Box<[PlannedFault]>,
    /// Counts of what happened before the violation.
    pub coverage: Coverage,
}

/// The first line contains the seed, the time and the violation. One line per fault follows. The last line is
/// the call of [`Simulation::replay`] that repeats the run.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}, after {:.3} s: {}", self.seed, self.at.as_secs_f64(), self.violation)?;
        self.faults.iter().try_for_each(|planned| write!(f, "\n  {planned}"))?;
        write!(f, "\nreplay({}, &{:?})", self.seed, self.numbers())
    }
}

impl std::error::Error for Failure {}

impl Failure {
    /// Returns the numbers of the faults, for [`Simulation::replay`].
    pub fn numbers(&self) -> Vec<usize> {
        self.faults.iter().map(|planned| planned.number).collect()
    }
}

impl<W: Workload> Simulation<W> {
    /// Creates a simulation with the default [`Faults`] and in-memory disks. Faults occur for 20
    /// seconds of virtual time.
    pub fn new(workload: W) -> Simulation<W> {
        Simulation {
            workload: Arc::new(workload),
            disks: Arc::new(|_| Arc::new(MemoryDisk::new())),
            faults: Faults::default(),
            duration: Duration::from_secs(20),
            clients: 4,
            pause: Duration::from_millis(100),
            sizes: vec![3, 3, 5],
            config: None,
            has_databases: false,
            own_database: None,
            has_default_disks: true,
            has_self_repair: false,
        }
    }

    /// Sets the disks of the machines. `disks` receives a seed for random numbers, and returns an empty disk.
    /// Default: [`MemoryDisk`].
    pub fn disks(mut self, disks: impl Fn(u64) -> Arc<dyn Disk> + Send + Sync + 'static) -> Simulation<W> {
        self.disks = Arc::new(disks);
        self.has_default_disks = false;
        self
    }

    /// Sets which faults occur, and how often.
    pub fn faults(mut self, faults: Faults) -> Simulation<W> {
        self.faults = faults;
        self
    }

    /// Sets for how long faults occur, in virtual time. Default: 20 seconds.
    pub fn duration(mut self, duration: Duration) -> Simulation<W> {
        self.duration = duration;
        self
    }

    /// Sets the number of clients. They are numbered from 0, and clients with odd numbers write in sessions.
    /// Every second of these has a name, and continues its session after a crash. Default: 4.
    pub fn clients(mut self, clients: u64) -> Simulation<W> {
        self.clients = clients;
        self
    }

    /// Sets the average pause between two calls of a client. Default: 100 ms.
    pub fn pause(mut self, pause: Duration) -> Simulation<W> {
        self.pause = pause;
        self
    }

    /// Sets the possible numbers of initial voters. The seed selects one of them. Default: usually 3,
    /// sometimes 5.
    pub fn sizes(mut self, sizes: impl IntoIterator<Item = u64>) -> Simulation<W> {
        self.sizes = sizes.into_iter().filter(|size| *size > 0).collect();
        if self.sizes.is_empty() {
            self.sizes.push(3);
        }
        self
    }

    /// Sets the configuration of the nodes. Default: random settings that depend on the seed. Their limits
    /// are often so low that the nodes reach them.
    pub fn config(mut self, config: Config) -> Simulation<W> {
        let has_self_repair: bool = config.self_repair;
        self.config = Some(config);
        if has_self_repair { self.with_incarnations() } else { self }
    }

    /// Stores the state of each node in a simulated database, which can lose its latest commits in a power
    /// failure. By default, the state is only in memory.
    pub fn with_databases(mut self) -> Simulation<W> {
        self.has_databases = true;
        self
    }

    /// Runs the state machine's own database on the disks. This is public only for the store of
    /// `raft-service`.
    #[doc(hidden)]
    pub fn with_own_databases(mut self) -> Simulation<W>
    where
        W::Machine: StoredMachine,
    {
        self.own_database = Some(StoredMachine::database);
        self.with_databases()
    }

    /// Turns [`Config::self_repair`] on. A node that [loses its disk](FaultKind::LostDisk) then restarts with
    /// its old id, and must get its roles back without an operator. Sometimes two disks are lost at once, or
    /// the old disk returns for a while. Your own [`Disk`] needs incarnations for this.
    ///
    /// Unless the cluster is sharded, or has your own [`config`](Simulation::config), the odd seeds also
    /// set [`Config::voters`]. New nodes then join as spares, and replace voters that are dead or cut off.
    pub fn with_self_repair(mut self) -> Simulation<W> {
        self.has_self_repair = true;
        self.with_incarnations()
    }

    fn with_incarnations(mut self) -> Simulation<W> {
        if self.has_default_disks {
            self.disks = Arc::new(|seed| Arc::new(MemoryDisk::new().with_incarnation(seed | 1)));
        }
        self
    }

    /// Runs one seed.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn run(&self, seed: u64) -> Result<Report, Failure> {
        single::run(self, seed, None)
    }

    /// Repeats the run of a seed, but only with some of its faults. `faults` contains their numbers
    /// ([`PlannedFault::number`]).
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn replay(&self, seed: u64, faults: &[usize]) -> Result<Report, Failure> {
        single::run(self, seed, Some(faults))
    }

    /// Runs these seeds one after the other, and returns the sum of their counts.
    ///
    /// # Panics
    ///
    /// Panics with the [`Failure`] if a run fails. Before that, makes up to 20 more runs to find the faults
    /// that caused it.
    #[track_caller]
    pub fn check(&self, seeds: impl IntoIterator<Item = u64>) -> Coverage {
        seeds::check(seeds, |seed, only| single::run(self, seed, only))
    }

    /// Repeats a failing run with fewer and fewer faults. Returns the run with the fewest faults that still
    /// breaks the same invariant. Makes at most `runs_max` runs.
    pub fn shrink(&self, failure: Failure, runs_max: usize) -> Failure {
        seeds::shrink(failure, runs_max, |seed, faults| self.replay(seed, faults))
    }

    /// Draws the faults of a seed. With `only`, keeps only those with these numbers.
    fn plan(
        &self,
        seed: u64,
        only: Option<&[usize]>,
        is_possible: impl Fn(FaultKind) -> bool,
    ) -> Vec<PlannedFault> {
        let has_previous = self.workload.previous_machine().is_some();
        let is_possible = |kind| is_possible(kind) && (kind != FaultKind::Upgrade || has_previous);
        let mut plan = self.faults.plan(&mut Chance::stream(seed, "faults", 0), self.duration, is_possible);
        plan.retain(|planned| only.is_none_or(|only| only.contains(&planned.number)));
        plan
    }

    fn setup(&self, chance: &mut Chance) -> Setup {
        let mut setup = Setup {
            nodes: *chance.pick(&self.sizes),
            disk_time: chance.millis(0, 6),
            config: self.config_of(chance),
            disks: self.disks.clone(),
            is_upgraded: self.workload.previous_machine().is_none(),
        };
        setup.config.self_repair |= self.has_self_repair;
        setup
    }

    fn config_of(&self, chance: &mut Chance) -> Config {
        if let Some(config) = &self.config {
            return config.clone();
        }
        let mut config = Config::default();
        // It needs disks with incarnations, which `with_self_repair` brings.
        config.self_repair = false;
        if chance.once_in(2) {
            config.heartbeat_interval = Duration::from_millis(100);
            config.election_timeout_min = Duration::from_millis(500);
            config.election_timeout_max = Duration::from_secs(1);
        }
        config.lease_reads = chance.once_in(2);
        if chance.once_in(2) {
            config.append_entries_max = 1 + chance.below(8);
            config.inflight_max = 1 + chance.below(5);
            config.log_cache_bytes_max = chance.below(400);
        }
        if !chance.once_in(4) {
            config.snapshot_entries = 20 + chance.below(400);
            config.trailing_entries = chance.below(60);
            config.snapshot_chunk_bytes = 16 + chance.below(2000);
        }
        config.promotion_lag_max = chance.below(200);
        config.apply_inline = chance.once_in(4);
        config
    }
}
