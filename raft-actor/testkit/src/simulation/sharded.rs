//! Simulates sharded clusters.
//!
//! The nodes are real [`ShardedNode`](raft_actor::ShardedNode)s, each with the types of its own release. A
//! wrapper around each shard ([`observed`]) reports every entry to the [`histories`], which compare it with
//! the other replicas, with a copy without faults, and with the answers to clients.

mod backups;
mod clients;
mod cluster;
mod convergence;
mod disks;
mod histories;
mod host;
mod members;
mod observed;
mod operator;
mod releases;
mod routing;
mod run;
mod server;
mod upgrades;

pub use self::releases::{Releases, ShardedWorkload};
pub(super) use self::{disks::MonitoredGroups, host::first_failure};
use super::{Coverage, Failure, Report, Simulation, seeds};

/// A simulation of sharded clusters, from [`Simulation::sharded`]. Cheap to clone.
///
/// During the faults, an operator moves shards and replicas, adds and removes groups, takes backups, and
/// upgrades the nodes if the workload has a previous release. After the faults, every move must end. Then the
/// simulation restores one backup onto other numbers of nodes and groups, while these nodes crash.
///
/// The simulation checks that:
///
/// * every step of every replica keeps the [invariants](crate::invariants::INVARIANTS). The exception is
///   group 0 of the restored cluster, whose log skips indexes;
/// * an acknowledged write is applied exactly once in its shard, and a rejected write never;
/// * reads are linearizable;
/// * every replica has the outputs and the digest of a copy that never restarts or moves;
/// * the releases agree on routing keys, and can read each other's commands and snapshots;
/// * a restored shard has a prefix of its history, with its sessions and every write from before the backup.
///
/// [`Default`] creates the shards, and [`Queries::answer`](raft_actor::Queries::answer) answers the queries.
/// A query without a routing key goes to a random shard. The faults `BitFlip`, `LostDatabase`, `OldCopy` and
/// `Misbehaviour` do not occur, and sessions have no names.
pub struct ShardedSimulation<W: ShardedWorkload> {
    simulation: Simulation<W>,
    shards: u32,
    groups: u32,
}

impl<W: ShardedWorkload> Clone for ShardedSimulation<W> {
    fn clone(&self) -> ShardedSimulation<W> {
        ShardedSimulation { simulation: self.simulation.clone(), ..*self }
    }
}

impl<W: ShardedWorkload> Simulation<W> {
    /// Runs the workload on sharded clusters, with the settings so far.
    ///
    /// With the `SimulatedStorage` of `raft-storage-file` as [disks](Simulation::disks), the groups of a node
    /// share one log, as they do in production. With disks in memory, each replica has its own.
    pub fn sharded(self) -> ShardedSimulation<W> {
        ShardedSimulation { simulation: self.with_incarnations(), shards: 8, groups: 2 }
    }
}

impl<W: ShardedWorkload> ShardedSimulation<W> {
    /// Sets the number of shards, from 1 to 4,096. Default: 8.
    pub fn shards(self, shards: u32) -> ShardedSimulation<W> {
        ShardedSimulation { shards, ..self }
    }

    /// Sets the number of data groups at the start, from 1 to 1,024. Default: 2.
    pub fn initial_groups(self, groups: u32) -> ShardedSimulation<W> {
        ShardedSimulation { groups, ..self }
    }

    /// See [`Simulation::run`].
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn run(&self, seed: u64) -> Result<Report, Failure> {
        run::run(self, seed, None)
    }

    /// See [`Simulation::replay`]. The operator works as in every run.
    ///
    /// # Errors
    ///
    /// Returns the first violation.
    pub fn replay(&self, seed: u64, faults: &[usize]) -> Result<Report, Failure> {
        run::run(self, seed, Some(faults))
    }

    /// See [`Simulation::check`].
    ///
    /// # Panics
    ///
    /// Panics with the [`Failure`] if a run fails.
    #[track_caller]
    pub fn check(&self, seeds: impl IntoIterator<Item = u64>) -> Coverage {
        seeds::check(seeds, |seed, only| run::run(self, seed, only))
    }

    /// See [`Simulation::shrink`].
    pub fn shrink(&self, failure: Failure, runs_max: usize) -> Failure {
        seeds::shrink(failure, runs_max, |seed, faults| self.replay(seed, faults))
    }
}
