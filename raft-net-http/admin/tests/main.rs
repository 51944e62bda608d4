//! The integration tests of raft-actor-admin, in one binary. They use real connections between the nodes.

mod access;
mod backup;
mod changes;
mod dashboard;
mod events;
mod groups;
mod health;
mod metrics;
mod story;

use raft_harness::in_process as support;
