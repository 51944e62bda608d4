//! Everything that the rest of this crate can ask the core, in addition to its public methods. Each field of
//! a view is the result of the protocol's method with the same name.

use std::time::Duration;

use super::Raft;
use crate::{
    core::{
        ApplicationPart, Contradiction, Input, Obstacle, Unarchived,
        autopilot::{Autopilot, TurnView},
    },
    model::{
        entry::{Entry, SnapshotMeta},
        extensions::{Extensions, tag},
        membership::{
            Membership,
            decision::{ApplyFailure, Decision},
        },
        receipt::{Mismatch, Recorder},
        types::{ClusterTime, LogId, LogIndex, NodeId, SenderIdentity, Time},
    },
};

forward! {
    pub(crate) fn guarding_bootstrap(self) -> Raft;
    pub(crate) fn resuming_join(self) -> Raft;
    pub(crate) fn with_election_timer(self) -> Raft;
    pub(crate) fn with_database(self, has_database: bool) -> Raft;
    pub(crate) fn with_cluster_version(self, version: Option<u32>) -> Raft;
    pub(crate) fn with_state_of(self, members: &Membership) -> Raft;
    pub(crate) fn with_unix_time(self, unix_time: Duration) -> Raft;
    pub(crate) fn with_last_applied(self, record: LogId) -> Raft;
    pub(crate) fn with_handover(self, handover: &[u8]) -> Raft;
    pub(crate) fn with_first_snapshot(self, part: ApplicationPart, needs_creation: fn(&[u8]) -> bool) -> Raft;
    pub(crate) fn with_receipts(self, own: Option<Recorder>, is_accepted: bool) -> Raft;
    pub(crate) fn with_executor(self, executes: bool) -> Raft;
    pub(crate) fn with_archive(self, has_archive: bool) -> Raft;
}

forward! {
    pub(crate) fn is_main_group(&self) -> bool;
    pub(crate) fn accepts_commands(&self) -> Result<(), Option<NodeId>>;
    pub(crate) fn election_timeout_min(&self) -> Duration;
    pub(crate) fn election_deadline(&self) -> Option<Time>;
    pub(crate) fn last_log_time(&self) -> ClusterTime;
    pub(crate) fn read_times(&self) -> (ClusterTime, ClusterTime);
    pub(crate) fn serving_for(&self, now: Time) -> Option<Duration>;

    // Runs.
    pub(crate) fn executes(&self) -> bool;
    pub(crate) fn runs_requests(&self) -> bool;
    pub(crate) fn accepts_run(&self) -> bool;
    pub(crate) fn is_log_empty(&self) -> bool;
    pub(crate) fn cluster_time_at(&self, now: Time) -> ClusterTime;

    // Starts and stops.
    pub(crate) fn last_applied(&self, includes_pending: bool) -> Option<LogId>;
    pub(crate) fn contradiction(&self) -> Option<Contradiction>;
    pub(crate) fn is_applying_first(&self) -> bool;
    pub(crate) fn owes_bound(&self) -> bool;
    pub(crate) fn owes_receipt(&self) -> bool;
    pub(crate) fn has_unapplied_results(&self) -> bool;
    pub(crate) fn stops_with_snapshot(&self) -> bool;
    pub(crate) fn last_snapshot_keeps(&self) -> Option<u64>;
    pub(crate) fn handover(&self) -> Option<Vec<u8>>;

    // Identities.
    pub(crate) fn has_yielded(&self) -> bool;
    pub(crate) fn is_evidence_for(&self, genesis: u64) -> bool;
    pub(crate) fn can_vouch(&self, peer: NodeId, identity: SenderIdentity) -> bool;

    // The state machine.
    pub(crate) fn may_be_first_layout(&self, index: LogIndex) -> bool;
    pub(crate) fn applicable_index(&self) -> LogIndex;
    pub(crate) fn has_backlog_through(&self, last: LogIndex) -> bool;
    pub(crate) fn halt(&self) -> Option<&(ApplyFailure, Time)>;
    pub(crate) fn mismatch(&self) -> Option<Mismatch>;
    pub(crate) fn is_receipt(&self, entry: &Entry) -> bool;
    pub(crate) fn is_halt_overdue(&self) -> bool;
    pub(crate) fn rebuild_sources(&self) -> (Option<SnapshotMeta>, Vec<Decision>);
    pub(crate) fn decision_at(&self, at: LogIndex) -> Option<&Decision>;

    // The disk.
    pub(crate) fn stays_full(&self, now: Time) -> bool;
    pub(crate) fn can_replace(&self, index: LogIndex) -> bool;
    pub(crate) fn has_archive(&self) -> bool;
    pub(crate) fn unarchived(&self, has_stopped: bool) -> Option<Unarchived>;
    pub(crate) fn limited_transfers(&self) -> Option<u64>;
    pub(crate) fn space_report(&self, log_disk: (u64, u64), snapshots: Option<u64>) -> Option<Input>;
}

/// Defines a struct with the facts about one subject, and the method of [`Raft`] that collects them.
macro_rules! view {
    ($(#[$doc:meta])* $method:ident -> $name:ident { $($field:ident: $type:ty,)* }) => {
        $(#[$doc])*
        pub(crate) struct $name {
            $(pub(crate) $field: $type,)*
        }

        impl Raft {
            pub(crate) fn $method(&self) -> $name {
                $name { $($field: self.protocol.$field(),)* }
            }
        }
    };
}

view! {
    /// How certain this node is that it belongs to the only cluster with its id.
    standing -> Standing {
        is_empty: bool,
        has_history: bool,
        is_retired: bool,
        is_settled_member: bool,
        may_be_second_cluster: bool,
        may_change_unasked: bool,
        admits_nodes: bool,
        can_found_cluster: bool,
    }
}

view! {
    /// How far this node has returned to the state before its restart.
    replay -> Replay {
        applied_before_start: LogId,
        is_replaying: bool,
        replay_obstacle: Option<Obstacle>,
    }
}

view! {
    /// Why this node needs a snapshot, and what that costs.
    snapshot_needs -> SnapshotNeeds {
        is_snapshot_urgent: bool,
        is_replacing_state: bool,
        is_saving_rebuild: bool,
        can_heal: bool,
        has_unreadable_entries: bool,
        needs_snapshots: bool,
        has_database: bool,
        next_snapshot_bytes: Option<u64>,
    }
}

/// Which process has the id of a peer.
pub(crate) struct Contact {
    pub(crate) is_in_contact: bool,
    pub(crate) has_empty_disk: bool,
    pub(crate) expected_incarnation: u64,
    pub(crate) vouched_incarnation: Option<u64>,
}

impl Raft {
    /// Returns whether the core handles this message.
    pub(crate) fn handles(extensions: &Extensions) -> bool {
        [tag::APPLY_INQUIRY, tag::APPLY_REPORT, tag::TERM_BOUNDS, tag::STOPPING, tag::ABSENT, tag::STUCK]
            .iter()
            .chain(&[tag::IDLE_TIME])
            .any(|tag| extensions.contains(*tag))
    }

    pub(crate) fn contact(&self, peer: NodeId) -> Contact {
        Contact {
            is_in_contact: self.protocol.is_in_contact(peer),
            has_empty_disk: self.protocol.has_empty_disk(peer),
            expected_incarnation: self.protocol.expected_incarnation(peer),
            vouched_incarnation: self.protocol.vouched_incarnation(peer),
        }
    }

    pub(crate) fn lack_of_space(&self) -> Option<String> {
        self.autopilot.lack_of_space(&self.protocol)
    }

    pub(crate) fn turn_view(&self) -> TurnView {
        self.autopilot.turn_view(&self.protocol)
    }

    pub(crate) fn possible_stand_ins(&self) -> Vec<NodeId> {
        Autopilot::possible_stand_ins(&self.protocol)
    }
}
