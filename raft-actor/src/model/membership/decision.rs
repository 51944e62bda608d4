//! What the log records about a command on which the state machine has failed.
//!
//! A membership carries only the newest decision. That is enough, because a decision follows its command in
//! the log: a node that must still apply the command also has the entry with the decision.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Membership;
use crate::model::{
    entry::Entry,
    extensions::{Tagged, tag},
    types::{ClusterTime, LogId, LogIndex},
};

/// How long a skip also covers identical commands. A longer time would block a command that fails only in a
/// certain state. The result of a replay depends on this value, so it must never change.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);

/// The number of skips whose repeats a membership lists. A database stores the list with each batch.
const REPEATS_MAX: usize = 128;

/// A panic of the state machine, or an error that does not depend on the node's disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ApplyFailure {
    pub(crate) entry: LogId,
    pub(crate) time: ClusterTime,
    /// The fingerprint of the application's command. `None` if the cause is not that command, so a skip
    /// would not help.
    pub(crate) command: Option<u64>,
    /// One short line. It is empty in a [`Decision`].
    pub(crate) reason: String,
}

impl ApplyFailure {
    /// Returns the index of the entry. This is public only for the testkit.
    #[doc(hidden)]
    pub fn index(&self) -> LogIndex {
        self.entry.index
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// No node begins to apply the command until the next decision.
    Held,
    /// The hold has ended without a skip.
    Released,
    Skipped,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Decision {
    /// The entry that has introduced this decision. Later memberships repeat it.
    pub(crate) at: LogIndex,
    pub(crate) verdict: Verdict,
    pub(crate) failure: ApplyFailure,
    repeats: Vec<Repeats>,
}

/// The commands that are identical to a skipped one, in the minute after it and in the minute after the skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Repeats {
    command: u64,
    failed: (LogIndex, ClusterTime),
    skipped: (LogIndex, ClusterTime),
}

impl Tagged for Decision {
    const TAG: u32 = tag::DECISION;
}

impl Decision {
    /// Creates the decision that follows those of `members`, for the entry with this index and time.
    pub(crate) fn after(
        members: &Membership,
        verdict: Verdict,
        failure: ApplyFailure,
        (at, time): (LogIndex, ClusterTime),
    ) -> Decision {
        let mut repeats = members.decision().map(|previous| previous.repeats).unwrap_or_default();
        // A state uses this list from the failed entry on.
        repeats.retain(|it| failure.time < it.skipped.1.after(REPEAT_WINDOW));
        if let Some(command) = failure.command.filter(|_| verdict == Verdict::Skipped) {
            repeats.drain(..repeats.len().saturating_sub(REPEATS_MAX - 1));
            let failed = (failure.entry.index, failure.time);
            repeats.push(Repeats { command, failed, skipped: (at, time) });
        }
        // A panic can quote a user's data. No erasure would reach it in the later snapshots and backups.
        let failure = ApplyFailure { reason: String::new(), ..failure };
        Decision { at, verdict, failure, repeats }
    }

    /// Returns the index of the entry that this decision is about.
    pub(crate) fn subject(&self) -> LogIndex {
        self.failure.entry.index
    }

    /// Returns the time from which on [`Decision::covers`] is false.
    pub(crate) fn end_of_repeats(&self) -> ClusterTime {
        self.repeats.iter().map(|it| it.skipped.1.after(REPEAT_WINDOW)).max().unwrap_or_default()
    }

    /// Returns whether an entry whose command has this fingerprint repeats a skipped one.
    pub(crate) fn covers(&self, entry: &Entry, command: u64) -> bool {
        let follows = |(index, time): (LogIndex, ClusterTime)| {
            entry.id.index >= index && entry.time < time.after(REPEAT_WINDOW)
        };
        self.repeats.iter().any(|it| it.command == command && (follows(it.failed) || follows(it.skipped)))
    }
}

impl Membership {
    pub(crate) fn decision(&self) -> Option<Decision> {
        self.extensions.get()
    }

    pub(crate) fn with_decision(mut self, decision: Option<&Decision>) -> Membership {
        self.extensions.set(decision);
        self
    }

    /// Returns the index of the newest decision, or 0.
    pub(crate) fn decided_at(&self) -> LogIndex {
        self.decision().map_or(LogIndex(0), |decision| decision.at)
    }

    /// A recovered cluster can't append a decision before it has applied its log.
    pub(super) fn without_hold(self) -> Membership {
        match self.decision().filter(|decision| decision.verdict == Verdict::Held) {
            Some(hold) => self.with_decision(Some(&Decision { verdict: Verdict::Released, ..hold })),
            None => self,
        }
    }
}
