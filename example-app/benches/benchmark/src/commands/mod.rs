//! The subcommands. Each of them prints one table.

mod backup;
mod bookings;
mod copies;
mod counts;
mod delay;
mod failover;
mod features;
mod idle;
mod large_state;
mod leases;
mod lone;
mod moves;
mod panic;
mod scale;
mod soak;
mod throughput;
mod watch;

use clap::Subcommand;

use crate::{Result, rounds::Rounds};

#[derive(Subcommand)]
pub enum Command {
    /// Every interface, feature and chore on a service with the store and a login, at two sizes. Needs wrk
    Features(features::Features),
    /// Writes and reads of the Rust client, compared with etcd over gRPC and with PostgreSQL
    Writes(throughput::Writes),
    /// One write at a time, compared with an fsync and two round trips
    Lone(lone::Lone),
    /// The instructions and allocations for a write. Needs valgrind
    Counts(counts::Counts),
    /// How often a write copies its value. Needs valgrind
    Copies(copies::Copies),
    /// The booking example, compared with the same service on PostgreSQL. Needs wrk
    Bookings(bookings::Bookings),
    /// Writes with the log archive, compared with none, and its bytes per write
    Archive(throughput::Archive),
    /// Writes to few and to many groups
    Groups(throughput::Groups),
    /// Writes to more and more emulated machines with shards, compared with three without. Needs root
    Scale(scale::Scale),
    /// The latency of writes and reads with a delay between the nodes
    Delay(delay::Delay),
    /// The time without writes after the leader freezes or is killed, compared with etcd
    Failover(failover::Failover),
    /// Whether the applied writes equal the acknowledged ones if the leader is killed under load
    Crash(failover::Crash),
    /// The time without writes after a command has panicked, compared with a restart
    Panic(panic::Panic),
    /// The memory, disk space, restart time and pauses of a large state. Needs wrk
    LargeState(large_state::LargeState),
    /// What idle groups of the example cost, and how long their nodes need to restart
    Idle(idle::Idle),
    /// How long writes to the example wait while a shard moves
    Move(moves::Move),
    /// A backup of the example's shards during writes and moves, and its restore on other nodes
    Backup(backup::Backup),
    /// Writes, memory and delays while clients watch a key of the example, compared with etcd. Needs wrk
    Watch(watch::Watches),
    /// How late a lease of the example expires if the leader is killed, compared with etcd
    Leases(leases::Leases),
}

impl Command {
    pub fn run(&self, rounds: Rounds) -> Result {
        match self {
            Command::Features(command) => command.run(rounds),
            Command::Writes(command) => command.run(rounds),
            Command::Lone(command) => command.run(rounds),
            Command::Counts(command) => command.run(rounds),
            Command::Copies(command) => command.run(rounds),
            Command::Bookings(command) => command.run(rounds),
            Command::Archive(command) => command.run(rounds),
            Command::Groups(command) => command.run(rounds),
            Command::Scale(command) => command.run(rounds),
            Command::Delay(command) => command.run(rounds),
            Command::Failover(command) => command.run(rounds),
            Command::Crash(command) => rounds.repeat(async || command.measure().await),
            Command::Panic(command) => command.run(rounds),
            Command::LargeState(command) => command.run(rounds),
            Command::Idle(command) => rounds.repeat(async || command.measure()),
            Command::Move(command) => rounds.repeat(async || command.measure().await),
            Command::Backup(command) => rounds.repeat(async || command.measure().await),
            Command::Watch(command) => command.run(rounds),
            Command::Leases(command) => command.run(rounds),
        }
    }
}
