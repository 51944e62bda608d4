//! Disks for tests and simulations.

pub mod simulated_disk;
pub mod simulation;
