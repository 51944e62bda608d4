//! Clients read and write while shards move, groups come and go, and machines, disks and the network fail.
//! Meanwhile, the operator takes backups, and upgrades the bank to a release with other formats. On most
//! nodes, the groups share one log. On the others, each has a disk that can fail alone.

use std::{sync::Arc, time::Duration};

use raft_actor_testkit::{
    FaultKind, Faults, Simulation, seeds,
    simulation::{MemoryDisk, coverage},
};
use raft_storage_file::simulation::SimulatedStorage;

use super::accounts::Customers;
use crate::{replay::assert_replays, support::first_seed};

fn simulation() -> Simulation<Customers> {
    let faults = Faults::default().with(FaultKind::LostDisk, 6).every(Duration::from_millis(1500));
    let simulation = Simulation::new(Customers { upgrades: true }).faults(faults).clients(6);
    simulation.disks(|seed| match (seed >> 8) % 4 {
        0 => Arc::new(MemoryDisk::new().with_incarnation(seed | 1)),
        _ => Arc::new(SimulatedStorage::new(seed)),
    })
}

#[test]
fn no_write_is_lost_or_repeated_and_no_read_is_stale() {
    let first = first_seed();
    let total = simulation().sharded().check(first..first + seeds(4));
    println!("{total}");
    let minimum = [
        (coverage::STEPS, seeds(20_000)),
        (coverage::SNAPSHOTS, seeds(20)),
        (coverage::IN_SESSIONS, seeds(100)),
        (coverage::NEW_COMMANDS, seeds(10)),
        (coverage::READS, seeds(100)),
        (coverage::MOVES, seeds(40)),
        (coverage::GROUPS_JOINED, seeds(1)),
        (coverage::GROUPS_LEFT, seeds(1)),
        (FaultKind::LostDisk.name(), seeds(1)),
        (coverage::UPGRADES, seeds(4)),
        (coverage::BACKUPS, seeds(4)),
        (coverage::RESTORES, seeds(4)),
        (coverage::OLD_RETRIES, seeds(10)),
    ];
    assert_eq!(total.below(&minimum), Vec::<String>::new());
}

#[test]
fn lost_disks_heal_in_every_group_without_an_operator() {
    let total = simulation().with_self_repair().sharded().check(first_seed()..first_seed() + seeds(2));
    println!("{total}");
    assert_eq!(total.below(&[(coverage::DISKS_HEALED, seeds(1))]), Vec::<String>::new());
}

#[test]
fn the_same_seed_gives_the_same_run_in_another_process() {
    // With five nodes, some requests must choose a member of another group.
    let simulation = simulation().sizes([5]).duration(Duration::from_secs(10)).sharded();
    assert_replays(|seed| simulation.run(seed).unwrap_or_else(|failure| panic!("{failure}")).hash);
}

#[test]
fn no_group_stops_if_all_disks_are_full() {
    let faults = Faults::default().with_full_disks(20).every(Duration::from_secs(1));
    let simulation = simulation().faults(faults).duration(Duration::from_secs(10));
    let total = simulation.sharded().check(first_seed()..first_seed() + seeds(1));
    assert_eq!(total.below(&[(coverage::ALL_DISKS_FULL, seeds(1)), (coverage::MOVES, seeds(1))]), [""; 0]);
}
