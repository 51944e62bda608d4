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
#[path = "paper/membership_checks.rs"]
mod membership_checks;
#[path = "paper/progress.rs"]
mod progress;
#[path = "paper/reads.rs"]
mod reads;
#[path = "paper/reconfiguration.rs"]
mod reconfiguration;
#[path = "paper/replication.rs"]
mod replication;
#[path = "paper/snapshot_transfer.rs"]
mod snapshot_transfer;
#[path = "paper/snapshots.rs"]
mod snapshots;
#[path = "paper/transfer.rs"]
mod transfer;

#[path = "additions/apply_failures.rs"]
mod apply_failures;
#[path = "additions/apply_stalls.rs"]
mod apply_stalls;
#[path = "additions/archive_hold.rs"]
mod archive_hold;
#[path = "additions/backlog.rs"]
mod backlog;
#[path = "additions/bootstrap.rs"]
mod bootstrap;
#[path = "additions/cache_eviction.rs"]
mod cache_eviction;
#[path = "additions/catch_up_retention.rs"]
mod catch_up_retention;
#[path = "additions/cluster_time.rs"]
mod cluster_time;
#[path = "additions/creation.rs"]
mod creation;
#[path = "additions/deferred_snapshots.rs"]
mod deferred_snapshots;
#[path = "additions/failure_reports.rs"]
mod failure_reports;
#[path = "additions/first_snapshot.rs"]
mod first_snapshot;
#[path = "additions/full_disks.rs"]
mod full_disks;
#[path = "additions/healing.rs"]
mod healing;
#[path = "additions/identity.rs"]
mod identity;
#[path = "additions/last_snapshot.rs"]
mod last_snapshot;
#[path = "additions/leader_first.rs"]
mod leader_first;
#[path = "additions/lost_disks.rs"]
mod lost_disks;
#[path = "additions/priorities_and_witnesses.rs"]
mod priorities_and_witnesses;
#[path = "additions/readiness.rs"]
mod readiness;
#[path = "additions/receipts.rs"]
mod receipts;
#[path = "additions/restart.rs"]
mod restart;
#[path = "additions/skip_decisions.rs"]
mod skip_decisions;
#[path = "additions/slow_disks.rs"]
mod slow_disks;
#[path = "additions/switch.rs"]
mod switch;
#[path = "additions/terms_after_restore.rs"]
mod terms_after_restore;
#[path = "additions/trailing_entries.rs"]
mod trailing_entries;
#[path = "additions/voter_count.rs"]
mod voter_count;

pub use self::step::TERM_JUMP_MAX;
pub(super) use self::{actions::Action, state::Protocol, view::Follower};
pub(crate) use self::{
    archive_hold::Unarchived,
    first_snapshot::ApplicationPart,
    last_snapshot::KeptSnapshot,
    restart::{Contradiction, Obstacle},
    terms_after_restore::{TICK, counter_floor, first_term},
};
