//! Counts of what happened in the runs. They show that a run without violations has tested enough.

use std::{collections::BTreeMap, fmt, time::Duration};

/// Counts by name. The names for faults are those of [`FaultKind`](super::FaultKind).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
    simulated: Duration,
}

/// Simulated runs.
pub const RUNS: &str = "runs";
/// Acknowledged writes.
pub const ACKNOWLEDGED: &str = "writes acknowledged";
/// Acknowledged writes that were made in sessions.
pub const IN_SESSIONS: &str = "of them in sessions";
/// Crashes of clients that continue their session after a restart.
pub const PRODUCER_CRASHES: &str = "crashes of named clients";
/// Writes with an unknown outcome.
pub const UNKNOWN: &str = "writes with unknown outcome";
/// Rejected writes.
pub const REJECTED: &str = "writes rejected";
/// Successful reads.
pub const READS: &str = "reads answered";
/// Failed reads.
pub const READS_FAILED: &str = "reads failed";
/// Elections that a node won.
pub const ELECTIONS: &str = "elections won";
/// Committed entries.
pub const COMMITTED: &str = "entries committed";
/// Deadlines of state machines that have passed.
pub const DEADLINES: &str = "deadlines passed";
/// Snapshots that nodes took.
pub const SNAPSHOTS: &str = "snapshots taken";
/// Snapshots that nodes received from a leader and installed.
pub const INSTALLED: &str = "snapshots installed";
/// Committed membership changes.
pub const MEMBERSHIP_CHANGES: &str = "membership changes";
/// Steps of the core. All invariants are checked after each step.
pub const STEPS: &str = "steps checked";
/// Starts of nodes, including restarts with the data on their disks.
pub const STARTS: &str = "starts of nodes";
/// Nodes that correctly stopped or refused to start because of a broken disk.
pub const DISK_FAILURES: &str = "nodes stopped by their disk";
/// Nodes that stopped because their disk was full. [`DISK_FAILURES`] includes them.
pub const FULL_DISKS: &str = "of them by a full disk";
/// Times that the disks of all nodes were full at once.
pub const ALL_DISKS_FULL: &str = "times that all disks were full";
/// Attempts to write entries or a snapshot that found no space, without shards.
pub const NO_SPACE: &str = "writes that found no space";
/// Nodes that stopped because of messages from a misbehaving member, and were restarted.
pub const MISLED: &str = "nodes stopped by bad messages";
/// Nodes that have lost their state, and have received it from the leader.
pub const RESTORED: &str = "lost states restored";
/// Changes of a member's priority.
pub const PRIORITIES: &str = "priority changes";
/// Nodes that restarted with a repaired log. The repair removes the damaged part of the log and everything
/// after it.
pub const REPAIRED_LOGS: &str = "repaired logs";
/// Nodes that vote again after they have received the entries that they had lost.
pub const FENCES_LIFTED: &str = "fences lifted";
/// Nodes that have got their roles back without an operator, after they had lost their disks.
pub const DISKS_HEALED: &str = "lost disks healed";
/// Voters that have stopped for good, and that a spare has replaced without an operator.
pub const VOTERS_REPLACED: &str = "dead voters replaced";
/// Leadership transfers for the housekeeping of a large state.
pub const PLANNED_TRANSFERS: &str = "planned transfers";
/// Shards that have arrived in another group.
pub const MOVES: &str = "shards moved";
/// Data groups that have joined a sharded cluster.
pub const GROUPS_JOINED: &str = "groups joined";
/// Data groups that have left a sharded cluster.
pub const GROUPS_LEFT: &str = "groups left";
/// Sharded clusters that have put the version of the new release in force.
pub const UPGRADES: &str = "rolling upgrades";
/// Acknowledged writes of a sharded cluster that need the version of the new release.
pub const NEW_COMMANDS: &str = "writes of the new version";
/// Backups of a sharded cluster that were completed during the faults.
pub const BACKUPS: &str = "backups completed";
/// Sharded clusters that have started from a backup.
pub const RESTORES: &str = "backups restored";
/// Writes that were repeated after a restore, in a session from the backup.
pub const OLD_RETRIES: &str = "retries after a restore";
/// Planned faults that were impossible at their time.
pub const SKIPPED: &str = "faults skipped";

impl Coverage {
    /// Returns the count with this name, or 0.
    pub fn count(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or(0)
    }

    /// Returns the total virtual time of all runs.
    pub fn simulated(&self) -> Duration {
        self.simulated
    }

    /// Returns all counts, sorted by name.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.counts.iter().map(|(name, count)| (*name, *count))
    }

    /// Adds the counts and the virtual time of other runs.
    pub fn add(&mut self, other: &Coverage) {
        other.counts().for_each(|(name, count)| self.note(name, count));
        self.simulated += other.simulated;
    }

    pub(super) fn note(&mut self, name: &'static str, count: u64) {
        *self.counts.entry(name).or_default() += count;
    }

    pub(super) fn lasted(&mut self, simulated: Duration) {
        self.simulated = simulated;
    }

    /// Returns a message for each count that is below its minimum. Runs that did too little prove nothing.
    pub fn below(&self, minimum: &[(&'static str, u64)]) -> Vec<String> {
        let low = minimum.iter().filter(|(name, least)| self.count(name) < *least);
        low.map(|(name, least)| format!("{name}: {}, expected at least {least}", self.count(name))).collect()
    }
}

/// Prints a table with one count per line.
impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, count) in self.counts() {
            writeln!(f, "{name:<32} {count:>12}")?;
        }
        let hours = self.simulated.as_secs_f64() / 3600.0;
        write!(f, "{:<32} {hours:>12.2}", "simulated hours")
    }
}
