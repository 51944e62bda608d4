//! The quick tests: simulations, the pins of the interface, and a few clusters of real processes. They use no
//! fixed port, and no program but a C compiler. `slow.rs` has the other tests.

mod basics;
mod command_line;
mod etcd;
mod followers;
mod fuzz;
mod interface;
mod leader_loss;
mod leases;
mod mistakes;
mod restarts;
mod snapshots;

use raft_harness::example as harness;

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_example-app");
