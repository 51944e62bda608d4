//! One shard: an instance of the application's state machine, with its sessions, its index and its time.

use std::io;

use crate::{
    model::{
        entry::{SnapshotMeta, SnapshotView},
        types::{ClusterTime, LogId, LogIndex, Term},
    },
    shards::Sharded,
    state::{
        exactly_once::single_entry::{Applied, apply_entry},
        sessions::{SessionCommand, SessionOutput, Sessions},
        state_machine::{BatchStateMachine, Position, Records, StateMachineError, position_record},
    },
};

#[derive(Default)]
pub(crate) struct Shard<S> {
    pub(crate) machine: Sessions<S>,
    /// The number of entries that the shard has applied, in all its groups.
    pub(crate) index: LogIndex,
    /// How many of the last entries only had deadlines, since the last command or the arrival in this group.
    pub(super) idle_entries: u64,
    /// The time of the shard at the moment when its group had the time `group_time`. Both advance at the same
    /// speed while the group serves the shard.
    time: ClusterTime,
    group_time: ClusterTime,
}

impl<S: Sharded> Shard<S> {
    /// Applies an entry of the group. An entry without a command only advances the time, and has no output.
    /// `encoded` has the bytes of the command.
    pub(super) fn apply(
        &mut self,
        generation: u64,
        at: Position,
        command: Option<SessionCommand<S::Command>>,
        encoded: &[u8],
    ) -> Result<Option<Applied<SessionOutput<S::Output>>>, StateMachineError> {
        self.advance(at.time);
        self.index = self.index.next();
        self.idle_entries = if command.is_some() { 0 } else { self.idle_entries + 1 };
        let at = Position { id: LogId::new(Term(generation), self.index), time: self.time, ..at };
        apply_entry(&mut self.machine, (at, command), encoded)
    }

    pub(super) fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        (self.index, self.idle_entries) = (self.index.max(LogIndex(floor)), 0);
        self.machine.raise_counters(floor)
    }

    /// Adds the time that has passed in the group.
    pub(super) fn advance(&mut self, group_time: ClusterTime) {
        self.time = self.time_at(group_time);
        self.group_time = group_time;
    }

    /// Converts a time of the group to that of the shard.
    pub(super) fn time_at(&self, group_time: ClusterTime) -> ClusterTime {
        self.time.after(group_time.since(self.group_time))
    }

    /// Continues the time of the shard in a new group.
    pub(super) fn opened_at(self, group_time: ClusterTime) -> Shard<S> {
        Shard { group_time, ..self }
    }

    /// Returns the next deadline of the shard, converted to the time of its group.
    pub(super) fn next_deadline(&self) -> Option<ClusterTime> {
        Some(self.group_time.after(self.machine.next_deadline()?.since(self.time)))
    }

    /// Does the same, but also returns times before the shard's last entry, which show the age of a backlog.
    pub(super) fn original_deadline(&self) -> Option<ClusterTime> {
        let overdue_ms = self.time.0.saturating_sub(self.machine.next_deadline()?.0);
        Some(ClusterTime(self.next_deadline()?.0.saturating_sub(overdue_ms)))
    }

    pub(crate) fn snapshot(&mut self) -> Result<SnapshotView, StateMachineError> {
        self.snapshot_at(self.group_time)
    }

    /// Returns a snapshot that includes the time which has passed in the group since the shard's last entry.
    pub(super) fn snapshot_at(&mut self, now: ClusterTime) -> Result<SnapshotView, StateMachineError> {
        let missing = "a sharded state machine needs snapshots; implement `snapshot` and `restore`";
        let machine = self.machine.snapshot()?.ok_or(missing)?;
        let head = (self.index, self.time_at(now), now.max(self.group_time));
        Ok(Box::new(move |writer| {
            writer.write_all(&postcard::to_vec(&head).map_err(io::Error::other)?)?;
            machine(writer)
        }))
    }

    pub(crate) fn restore(bytes: &[u8]) -> Result<Shard<S>, StateMachineError> {
        Shard::restore_with(&Records::new(), bytes)
    }

    /// Returns a saved shard as it is after `start_from_backup`.
    pub(crate) fn start_from_backup(bytes: &[u8]) -> Result<Vec<u8>, StateMachineError> {
        let records: Records = Records::from([position_record(&SnapshotMeta::of_any_backup())]);
        Ok(to_bytes(Shard::<S>::restore_with(&records, bytes)?.snapshot()?)?)
    }

    fn restore_with(records: &Records, bytes: &[u8]) -> Result<Shard<S>, StateMachineError> {
        let ((index, time, group_time), mut rest) = crate::model::postcard_values::take(bytes)?;
        let mut machine = Sessions::default();
        machine.restore(records, &mut rest)?;
        Ok(Shard { machine, index, idle_entries: 0, time, group_time })
    }

    /// Checks that the application accepts a snapshot, and can restore it.
    pub(super) fn check_snapshot(bytes: &[u8]) -> Result<(), StateMachineError> {
        let (_, mut rest) =
            crate::model::postcard_values::take::<(LogIndex, ClusterTime, ClusterTime)>(bytes)?;
        Sessions::<S>::check_snapshot(&mut rest)?;
        Shard::<S>::restore(bytes).map(drop)
    }

    /// Checks that an empty shard could move to another group.
    pub(crate) fn check() -> Result<(), StateMachineError> {
        let mut shard = Shard::<S>::default();
        if shard.machine.load_records()?.is_some() {
            return Err("a sharded state machine can't use a database; keep its state in memory".into());
        }
        Shard::<S>::restore(&to_bytes(shard.snapshot()?)?).map(drop)
    }
}

/// Returns the index in a snapshot, or in its first part.
pub(crate) fn index_in(bytes: &[u8]) -> Option<LogIndex> {
    postcard::from_bytes(bytes).ok()
}

/// Writes a snapshot into memory.
pub(super) fn to_bytes(view: SnapshotView) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    view(&mut bytes)?;
    Ok(bytes)
}
