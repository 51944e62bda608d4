//! The list of all alarms, notices and other health problems, except the [causes](super::Cause) of members.

use super::{Alarm, Impact};

macro_rules! problems {
    ($($kind:ident $name:literal,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub enum ProblemKind { $($kind),* }
        /// Metrics, JSON and older releases use these names, so they must never change.
        pub const PROBLEM_NAMES: &[&str] = &[$($name),*];
    };
}

problems! {
    // Alarms.
    DiskAlmostFull "disk_almost_full",
    DiskFull "disk_full",
    CheckTimedOut "check_timed_out",
    NoSpaceForSnapshot "no_space_for_snapshot",
    NoSpaceForCopy "no_space_for_copy",
    SnapshotFailed "snapshot_failed",
    NoSnapshots "no_snapshots",
    DigestFailed "digest_failed",
    ApplyFailed "apply_failed",
    ReplayFailed "replay_failed",
    UpgradeNeeded "upgrade_needed",
    TaskFailing "task_failing",
    OutboxBacklog "outbox_backlog",
    IdempotencyKeysFull "idempotency_keys_full",
    CertificateExpires "certificate_expires",
    PublicCertificateExpires "public_certificate_expires",
    PublicCertificateUnused "public_certificate_unused",
    PublicCertificateUnusable "public_certificate_unusable",
    RestartWouldFail "restart_would_fail",
    BackupOverdue "backup_overdue",
    BackupsNotDeleted "backups_not_deleted",
    ArchiveBroken "archive_broken",
    PartialDrill "partial_drill",
    DrillNotRestored "drill_not_restored",
    MoveStuck "move_stuck",
    RestoreInProgress "restore_in_progress",
    ShardsAwaitBackup "shards_await_backup",
    ShardsMissing "shards_missing",
    GroupMissing "group_missing",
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

    pub fn alarm(self, message: impl Into<String>) -> Alarm {
        let impact = match self {
            Self::RestoreInProgress => Impact::NoService,
            Self::ShardsAwaitBackup | Self::ShardsMissing | Self::GroupMissing => Impact::NoWrites,
            _ => Impact::Warning,
        };
        Alarm::new(impact, self.name(), message)
    }
}

/// Only the `replication_error` of a node whose result differs from a receipt has these words.
pub(crate) const OTHER_RESULT: &str = "gets another result for the entry";

/// Returns whether a `replication_error` reports a result that differs from its receipt. Such a text quotes
/// no data, and has its own remedy.
pub fn is_mismatch(error: &str) -> bool {
    error.starts_with("build ") && error.contains(OTHER_RESULT)
}
