//! Runs the conformance suite on every host, and tests the guarantees that are specific to one host.

mod custom;
mod hosts;
#[cfg(target_os = "linux")]
mod scheduling;
mod simulator;
mod workers;
