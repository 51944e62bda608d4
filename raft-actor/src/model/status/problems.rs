//! The list of all alarms, notices and other health problems, except the [causes](super::Cause) of members.
//!
//! A problem that a [`Status`] shows has a row in the list, and a rule in this file. A part that finds any
//! other problem creates it with [`ProblemKind::with`], and returns it or raises it in [`Problems`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{Alarm, Evidence, Impact, Status, missing::METHODS};
use crate::model::{
    error::wording::undelivered_key,
    types::{GroupId, Role},
};

macro_rules! problems {
    ($($kind:ident $name:literal $($impact:ident)?,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ProblemKind { $($kind),* }
        /// Metrics, JSON and older releases use these names, so they must never change.
        pub const PROBLEM_NAMES: &[&str] = &[$($name),*];
        /// Only an alarm has an impact.
        const IMPACTS: &[&[Impact]] = &[$(&[$(Impact::$impact)?]),*];
    };
}

problems! {
    // Alarms, each with its impact.
    DiskAlmostFull "disk_almost_full" Warning,
    DiskFull "disk_full" Warning,
    CheckTimedOut "check_timed_out" Warning,
    NoSpaceForSnapshot "no_space_for_snapshot" Warning,
    NoSpaceForCopy "no_space_for_copy" Warning,
    SnapshotFailed "snapshot_failed" Warning,
    NoSnapshots "no_snapshots" Warning,
    DigestFailed "digest_failed" Warning,
    ApplyFailed "apply_failed" Warning,
    ReplayFailed "replay_failed" Warning,
    UpgradeNeeded "upgrade_needed" Warning,
    TaskFailing "task_failing" Warning,
    OutboxBacklog "outbox_backlog" Warning,
    IdempotencyKeysFull "idempotency_keys_full" Warning,
    CertificateExpires "certificate_expires" Warning,
    PublicCertificateExpires "public_certificate_expires" Warning,
    PublicCertificateUnused "public_certificate_unused" Warning,
    PublicCertificateUnusable "public_certificate_unusable" Warning,
    RestartWouldFail "restart_would_fail" Warning,
    BackupOverdue "backup_overdue" Warning,
    BackupsNotDeleted "backups_not_deleted" Warning,
    ArchiveBroken "archive_broken" Warning,
    PartialDrill "partial_drill" Warning,
    DrillNotRestored "drill_not_restored" Warning,
    MoveStuck "move_stuck" Warning,
    RestoreInProgress "restore_in_progress" NoService,
    ShardsAwaitBackup "shards_await_backup" NoWrites,
    ShardsMissing "shards_missing" NoWrites,
    GroupMissing "group_missing" NoWrites,
    // Notices, which leave the cluster healthy.
    Drill "drill",
    RestoreIsSet "restore_is_set",
    JoinIsOff "join_is_off",
    SettingsAreInvalid "settings_are_invalid",
    SettingsDiffer "settings_differ",
    ClockIsOff "clock_is_off",
    BackupsAreLocal "backups_are_local",
    ArchiveIsBehind "archive_is_behind",
    ArchiveHasGaps "archive_has_gaps",
    PanicsAbort "panics_abort",
    SettingsAreIgnored "settings_are_ignored",
    TaskIsRepeated "task_is_repeated",
    CommandsAreUnchecked "commands_are_unchecked",
    RouteIsClosed "route_is_closed",
    SessionsAreShared "sessions_are_shared",
    KeyIsIgnored "key_is_ignored",
    ConnectionsFull "connections_full",
    UserKeysFull "user_keys_full",
    DeadlinesAreOverdue "deadlines_are_overdue",
    FireIsSlow "fire_is_slow",
    Overloaded "overloaded",
    ReadIsSlow "read_is_slow",
    WriteIsRepeated "write_is_repeated",
    InitialStateChanged "initial_state_changed",
    TablesAreUnlisted "tables_are_unlisted",
    TablesAreChanging "tables_are_changing",
    IndexHasDuplicates "index_has_duplicates",
    CommandsAreLogged "commands_are_logged",
    MethodsAreMissing "methods_are_missing",
    FilesAreUnrepaired "files_are_unrepaired",
    FilesAreReplaced "files_are_replaced",
    // Findings of the health report.
    NoQuorum "no_quorum",
    TooFewVoters "too_few_voters",
    PriorityZero "priority_zero",
    SelfRepair "self_repair",
    RepairWaits "repair_waits",
    Succession "succession",
    Unfit "unfit",
    NotCompared "not_compared",
}

impl ProblemKind {
    pub fn name(self) -> &'static str {
        PROBLEM_NAMES[self as usize]
    }

    fn impact(self) -> Option<Impact> {
        IMPACTS[self as usize].first().copied()
    }

    pub fn is_alarm(self) -> bool {
        self.impact().is_some()
    }

    pub fn with(self, message: impl Into<String>) -> Problem {
        Problem { kind: self, message: message.into() }
    }

    /// For the public interfaces, which take an [`Alarm`].
    pub fn alarm(self, message: impl Into<String>) -> Alarm {
        Alarm::new(self.impact().unwrap_or(Impact::Warning), self.name(), message)
    }
}

/// An alarm or a notice. Only its row in the list says which.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    /// Whole sentences that say what is wrong, and what to do.
    pub message: String,
}

impl Problem {
    pub fn add_to(self, evidence: &mut Evidence) {
        if self.kind.is_alarm() {
            evidence.alarms.push(self.kind.alarm(self.message));
        } else {
            evidence.notices.insert(self.kind.name().to_owned(), self.message);
        }
    }
}

/// The problems that the parts of a process have raised and not cleared. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Problems(Arc<Mutex<BTreeMap<ProblemKind, String>>>);

impl Problems {
    /// Returns whether the kind is new. Otherwise, its first message stays.
    pub fn raise(&self, problem: Problem) -> bool {
        let mut raised = self.0.lock();
        let is_new = !raised.contains_key(&problem.kind);
        raised.entry(problem.kind).or_insert(problem.message);
        is_new
    }

    /// Does the same, but keeps the new message.
    pub fn replace(&self, problem: Problem) {
        self.0.lock().insert(problem.kind, problem.message);
    }

    pub fn clear(&self, kind: ProblemKind) {
        self.0.lock().remove(&kind);
    }

    pub fn current(&self) -> Vec<Problem> {
        self.0.lock().iter().map(|(kind, message)| kind.with(message)).collect()
    }
}

/// Returns the alarms of one replica. `group` is `None` if the cluster has only one.
///
/// The node that judges the cluster applies these rules, so they also cover a peer of another release.
pub(super) fn alarms_of_replica(
    status: &Status,
    group: Option<GroupId>,
) -> impl Iterator<Item = Alarm> + use<> {
    let place = group.map(|group| format!(" of group {group}")).unwrap_or_default();
    let option = group.map(|group| format!(" --group {group}")).unwrap_or_default();
    [
        of_log(status, &place, &option),
        of_failed_command(status, &place),
        of_failed_digest(status, &place, &option),
    ]
    .into_iter()
    .flatten()
}

fn of_log(status: &Status, place: &str, option: &str) -> Option<Alarm> {
    // The groups of a node share its disk, so these two alarms name none.
    if status.is_log_full {
        let message = "The disk is full, so the node stores no new writes. No data is lost. Free space or \
                       enlarge the volume, and the node continues by itself.";
        return Some(ProblemKind::DiskFull.alarm(message));
    }
    if status.snapshot_lacks_space {
        let message = "A snapshot does not fit on the disk, so the log grows. No data is lost. Free space or \
                       enlarge the volume, and the node takes the snapshot by itself.";
        return Some(ProblemKind::NoSpaceForSnapshot.alarm(message));
    }
    if let Some(reason) = &status.snapshot_error {
        // The node reports that it can't use its data. Deleting data would be the wrong remedy.
        if status.replication_error.is_some() {
            return None;
        }
        let message = format!(
            "The application's snapshot code has failed, so the log{place} grows: {reason}. No data is lost. \
             Fix the code, or delete the data that it rejects. Then run `raftctl snapshot{option}`."
        );
        return Some(ProblemKind::SnapshotFailed.alarm(message));
    }
    status.needs_snapshots.then(|| {
        let message = format!(
            "The log{place} has exceeded `snapshot_entries` or `snapshot_bytes`, but the program takes no \
             snapshots. Implement `snapshot` and `restore`, and give the node a snapshot storage. Then run \
             `raftctl snapshot{option}`."
        );
        ProblemKind::NoSnapshots.alarm(message)
    })
}

fn of_failed_command(status: &Status, place: &str) -> Option<Alarm> {
    if status.was_failed_command_applied {
        let message = format!(
            "This build fails on an entry{place} that a node has applied before. No data is lost. Start the \
             previous build or a fixed one."
        );
        return Some(ProblemKind::ReplayFailed.alarm(message));
    }
    if let Some(problem) = &status.store_problem {
        let message = format!("The store{place} can't do its own work: {problem}. Commands continue.");
        return Some(ProblemKind::ApplyFailed.alarm(message));
    }
    let failure = status.recent_apply_failure.as_ref()?;
    let message = format!(
        "The state machine{place} has failed {failure}. Fix the application. This alarm ends after ten \
         minutes, or when the node restarts."
    );
    Some(ProblemKind::ApplyFailed.alarm(message))
}

fn of_failed_digest(status: &Status, place: &str, option: &str) -> Option<Alarm> {
    // A node that can't use its data reports that itself.
    let error = status.digest_error.as_ref().filter(|_| status.replication_error.is_none())?;
    let message = format!(
        "The replica{place} is not compared with the others, because {error}. Fix the application, and run \
         `raftctl compare{option}`."
    );
    Some(ProblemKind::DigestFailed.alarm(message))
}

/// A burst of events raises no alarm if the receiver takes it within this time.
const BURST_TIME: Duration = Duration::from_secs(2);

/// Returns the alarms about the tasks, outboxes and idempotency keys of a process. Several groups can give
/// the same one.
pub(super) fn alarms_of_application(evidence: &Evidence) -> Vec<Alarm> {
    // One alarm per task, however many groups run it.
    let tasks: BTreeMap<_, _> = evidence.groups.values().flat_map(|it| &it.failing_tasks).collect();
    let of_tasks = tasks.into_iter().map(|(name, reason)| failing_task(name, reason));
    // A follower can lag, and a drill delivers nothing.
    let leaders = evidence.groups.values().filter(|it| it.role == Role::Leader && !it.is_drill);
    let filling =
        leaders.flat_map(|it| &it.outboxes).filter(|(_, it)| it.is_congested && it.age >= BURST_TIME);
    let of_outboxes = filling.map(|(name, _)| {
        let message = format!(
            "The outbox `{name}` is at least half full, and is not draining. A full one refuses new events. \
             Check its receiver, and run `raftctl outbox`. With shards, it also waits for a running backup."
        );
        ProblemKind::OutboxBacklog.alarm(message)
    });
    let of_keys = evidence.groups.values().any(|it| it.lacks_room_for_keys).then(|| {
        let message = "Writes with a new idempotency key were refused within the last minute. Raise \
                       `idempotency_keys_max`, with shards also `idempotency_node_keys_max`, or lower \
                       `idempotency_key_lifetime`.";
        ProblemKind::IdempotencyKeysFull.alarm(message)
    });
    of_tasks.chain(of_outboxes).chain(of_keys).collect()
}

fn failing_task(name: &str, reason: &str) -> Alarm {
    let mut message = format!("The task `{name}` fails: {reason}");
    if let Some(key) = undelivered_key(reason) {
        message += &format!(
            ". The leader keeps retrying, so check the receiver. If it will never accept this event, \
             discard the event with `raftctl outbox skip {name} {key}`. `raftctl outbox list {name} \
             --failing` shows all failing events."
        );
    }
    ProblemKind::TaskFailing.alarm(message)
}

/// Returns the notices that follow from the statuses of a process. The process adds them to its own evidence.
pub fn notices_of_statuses(evidence: &Evidence) -> Vec<Problem> {
    let any = |applies: fn(&Status) -> bool| evidence.groups.values().any(applies);
    let mut notices = Vec::from_iter(
        [overload(evidence), slow_read(evidence), missing_methods(evidence)].into_iter().flatten(),
    );
    if evidence.is_drill() {
        let message = "This is a drill: no outbox is delivered, no leader task runs, and no scheduled \
                       backup is saved. To make it production, delete the file `.drill` in each data \
                       directory, and restart without the setting `drill`.";
        notices.push(ProblemKind::Drill.with(message));
    }
    // One user must not be able to make the cluster unhealthy, so this is no alarm.
    if any(|it| it.lacks_room_for_user_keys) {
        let message = "A user's writes with a new idempotency key were refused within the last minute. \
                       Raise `idempotency_user_keys_max`, or lower `idempotency_key_lifetime`.";
        notices.push(ProblemKind::UserKeysFull.with(message));
    }
    // A backlog can be deliberate, and must not block the rolling upgrade that fixes `fire`.
    if any(|it| it.has_overdue_deadlines) {
        let message = "Deadlines are overdue by more than ten seconds, so `fire` runs before every \
                       write. If it waits for room in an outbox, run `raftctl outbox`, and check the \
                       receiver. Otherwise, check that `fire` removes what is due.";
        notices.push(ProblemKind::DeadlinesAreOverdue.with(message));
    }
    if any(|it| it.is_fire_slow) {
        let message = "The application's `fire` is slow, and delays reads and writes. Let each call \
                       handle a bounded number of deadlines, and stop at a full outbox. Unless the state \
                       is a store, change `fire` only behind `at.version`.";
        notices.push(ProblemKind::FireIsSlow.with(message));
    }
    if any(|it| it.logs_commands && it.role == Role::Leader) {
        let message = "The store still logs commands, so `apply` must be deterministic, and a refusal \
                       keeps its writes. It switches to rows once all members run this release without \
                       `version_max`.";
        notices.push(ProblemKind::CommandsAreLogged.with(message));
    }
    notices
}

/// An overloaded node works as well as it can, so this is no alarm.
fn overload(evidence: &Evidence) -> Option<Problem> {
    let refused: &String = evidence.groups.values().find_map(|it| it.overload.as_ref())?;
    let message = format!(
        "Within the last minute, the node has refused {refused}, because they would have waited too long. \
         Reduce the load, or make these requests cheaper. If they are cheap, check the disks and the network."
    );
    Some(ProblemKind::Overloaded.with(message))
}

fn slow_read(evidence: &Evidence) -> Option<Problem> {
    let read: &String = evidence.groups.values().find_map(|it| it.slow_read.as_ref())?;
    let message = format!(
        "Within the last minute, {read}. Let it read less, for example one page of rows. Commands wait for a \
         slow read, unless the state is in the store."
    );
    Some(ProblemKind::ReadIsSlow.with(message))
}

/// Returns the notice that names the features which the program's own parts lack.
fn missing_methods(evidence: &Evidence) -> Option<Problem> {
    let lacks = |name: &str| evidence.groups.values().any(|it| it.missing_methods.contains(name));
    let missing = METHODS.iter().filter(|(name, _)| lacks(name));
    let list = Vec::from_iter(missing.map(|(name, feature)| format!("{feature} (`{name}`)"))).join("; ");
    let message = format!("These features are off, because a part of the program lacks a method: {list}.");
    (!list.is_empty()).then(|| ProblemKind::MethodsAreMissing.with(message))
}

/// Only the `replication_error` of a node whose result differs from a receipt has these words.
pub(crate) const OTHER_RESULT: &str = "gets another result for the entry";

/// Returns whether a `replication_error` reports a result that differs from its receipt. Such a text quotes
/// no data, and has its own remedy.
pub fn is_mismatch(error: &str) -> bool {
    error.starts_with("build ") && error.contains(OTHER_RESULT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_decides_whether_a_problem_is_an_alarm_or_a_notice() {
        let mut evidence = Evidence::default();
        for kind in [ProblemKind::DiskFull, ProblemKind::ShardsMissing, ProblemKind::Drill] {
            kind.with("A text.").add_to(&mut evidence);
        }
        // Nodes of 0.2.0 read this form.
        let json = serde_json::json!(evidence);
        let alarms = serde_json::json!([
            { "impact": "warning", "name": "disk_full", "message": "A text." },
            { "impact": "no_writes", "name": "shards_missing", "message": "A text." },
        ]);
        assert_eq!(json["alarms"], alarms);
        assert_eq!(json["notices"], serde_json::json!({ "drill": "A text." }));
    }

    #[test]
    fn a_raised_problem_keeps_its_first_message_until_it_is_cleared() {
        let (problems, kind) = (Problems::default(), ProblemKind::KeyIsIgnored);
        assert!(problems.raise(kind.with("first")));
        assert!(!problems.clone().raise(kind.with("second")));
        assert_eq!(problems.current(), [kind.with("first")]);
        problems.clear(kind);
        assert_eq!(problems.current(), []);
    }
}
