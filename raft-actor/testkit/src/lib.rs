#![doc = include_str!("../README.md")]

pub mod cluster;
pub mod database;
mod forward;
#[doc(hidden)]
pub mod internal;
pub mod invariants;
pub mod linearizability;
pub mod memory;
pub mod network;
pub mod pins;
pub mod release;
pub mod simulation;
pub mod simulator;
#[allow(missing_docs, reason = "the module is no part of the stable API")]
mod site;
#[doc(hidden)]
#[allow(missing_docs, reason = "the module is no part of the stable API")]
pub mod stored;
pub mod suite;

pub use self::{
    cluster::Cluster,
    database::{DurableMachine, MemoryDatabase},
    memory::{MemoryGroupStorage, MemoryLog, MemorySnapshots},
    network::{Network, NetworkTransport},
    release::Release,
    simulation::{Chance, Coverage, FaultKind, Faults, Operation, ShardedSimulation, Simulation, Workload},
    simulator::{SimNode, SimRuntime},
};

/// Returns the number of seeds for a random test: `n`, multiplied by the environment variable `TEST_EFFORT`.
pub fn seeds(n: u64) -> u64 {
    let effort = std::env::var("TEST_EFFORT").ok().map(|effort| match effort.parse() {
        Ok(effort @ 1..) => effort,
        _ => panic!("TEST_EFFORT is {effort:?}, not a positive number"),
    });
    n * effort.unwrap_or(1)
}
