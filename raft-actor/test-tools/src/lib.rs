//! Tools that only the tests of this repository use. Those for applications are in `raft-actor-testkit`.

pub mod bare_cores;
pub mod mutants;
pub mod script;
pub mod search;
pub mod trace_hash;
