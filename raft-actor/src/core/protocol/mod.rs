//! The protocol: Raft, and every other rule on which safety depends.
//!
//! Begin with `state.rs` and `step.rs`. The directory `paper` has the chapters of the paper and the thesis,
//! and `additions` has our own rules. They form one module, so `pub(super)` means private to the protocol.
//!
//! Other code sees no field. It reads through `&Protocol`, and causes changes only with an input or an
//! [`Action`].

mod actions;
mod state;
mod step;
#[cfg(test)]
mod tests;
mod view;

#[path = "paper/commit.rs"]
mod commit;
#[path = "paper/election.rs"]
mod election;
#[path = "paper/log.rs"]
mod log;
#[path = "paper/membership_entry.rs"]
mod membership_entry;
#[path = "paper/progress.rs"]
mod progress;
#[path = "paper/reads.rs"]
mod reads;
#[path = "paper/reconfiguration.rs"]
mod reconfiguration;
#[path = "paper/replication.rs"]
mod replication;
#[path = "paper/snapshots.rs"]
mod snapshots;
#[path = "paper/transfer.rs"]
mod transfer;

#[path = "additions/apply_failures.rs"]
mod apply_failures;
#[path = "additions/bootstrap.rs"]
mod bootstrap;
#[path = "additions/cluster_time.rs"]
mod cluster_time;
#[path = "additions/eligibility.rs"]
mod eligibility;
#[path = "additions/eviction.rs"]
mod eviction;
#[path = "additions/failure_reports.rs"]
mod failure_reports;
#[path = "additions/healing.rs"]
mod healing;
#[path = "additions/housekeeping.rs"]
mod housekeeping;
#[path = "additions/identity.rs"]
mod identity;
#[path = "additions/leader_first.rs"]
mod leader_first;
#[path = "additions/lost_disks.rs"]
mod lost_disks;
#[path = "additions/readiness.rs"]
mod readiness;
#[path = "additions/restart.rs"]
mod restart;
#[path = "additions/retention.rs"]
mod retention;
#[path = "additions/size.rs"]
mod size;
#[path = "additions/skip.rs"]
mod skip;
#[path = "additions/skip_decisions.rs"]
mod skip_decisions;
#[path = "additions/slow_disks.rs"]
mod slow_disks;
#[path = "additions/space.rs"]
mod space;
#[path = "additions/stalls.rs"]
mod stalls;
#[path = "additions/trailing.rs"]
mod trailing;

pub use self::step::TERM_JUMP_MAX;
pub(super) use self::{actions::Action, state::Protocol, view::Follower};
pub(crate) use self::{
    restart::{Contradiction, Obstacle},
    skip::{TICK, counter_floor, first_term},
};
