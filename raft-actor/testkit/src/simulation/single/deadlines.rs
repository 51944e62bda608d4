//! Gives the state machine of every workload a deadline, so that each run tests deadlines.

use std::{io, time::Duration};

use bytes::Bytes;

use crate::simulation::{DEADLINES, VERSIONS, storage::NodeContext};
use raft_actor::{
    entry::SnapshotView,
    state_machine::{Position, StateMachine, StateMachineError},
    types::{ClusterTime, LogIndex},
};

/// The time between two deadlines is shorter than this. Sometimes it is zero.
const DELAY_MAX_MS: u64 = 3000;

/// Adds a deadline to the state machine of a workload. While none is pending, the next command sets one.
/// Reports every deadline to the monitor.
pub(super) struct WithDeadline<M> {
    machine: M,
    pending: Option<Deadline>,
    sets_deadlines: bool,
    context: NodeContext,
}

/// Does what is due at the time of an entry, as a node does before it applies the entry.
pub(super) fn fire_if_due(machine: &mut impl StateMachine, at: Position) {
    if machine.next_deadline().is_some_and(|deadline| deadline <= at.time) {
        machine.fire(at);
    }
}

/// A digest reads the whole state, so only 16 entries are compared each time the log doubles.
fn is_compared(index: LogIndex) -> bool {
    index.0.is_multiple_of((index.0 / 32 + 1).next_power_of_two())
}

#[derive(Clone, Copy)]
struct Deadline {
    /// The entry whose command has set the deadline.
    set_at: LogIndex,
    due: ClusterTime,
}

impl<M: StateMachine> WithDeadline<M> {
    pub(super) fn new(machine: M, sets_deadlines: bool, context: NodeContext) -> WithDeadline<M> {
        WithDeadline { machine, pending: None, sets_deadlines, context }
    }

    pub(super) fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    /// Returns the state machine of the workload.
    pub(super) fn machine(&self) -> &M {
        &self.machine
    }
}

#[allow(deprecated, reason = "old releases need these members")]
impl<M: StateMachine> StateMachine for WithDeadline<M> {
    crate::forward::forward_commands!(M);

    fn apply(&mut self, at: Position, command: M::Command) -> M::Output {
        let NodeContext { monitor, node, .. } = &self.context;
        let (build, since) = (self.machine.version(), M::since(&command));
        if at.version > build || since > at.version {
            let what = format!(
                "node {node} has a build for version {build}, but has applied {} in version {}, with a \
                 command of version {since}",
                at.id, at.version
            );
            monitor.fail(VERSIONS, what);
        }
        if let Some(Deadline { due, .. }) = self.pending.filter(|deadline| deadline.due <= at.time) {
            let what = format!(
                "node {node} has applied {} at the time {}, but not the deadline {due}",
                at.id, at.time
            );
            monitor.fail(DEADLINES, what);
        }
        let delay = Duration::from_millis(at.id.index.0 * 37 % DELAY_MAX_MS);
        if self.sets_deadlines {
            self.pending.get_or_insert(Deadline { set_at: at.id.index, due: at.time.after(delay) });
        }
        let output = self.machine.apply(at, command);
        if is_compared(at.id.index) {
            monitor.compare_state(*node, at.id.index, &self.machine);
        }
        output
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        let own = self.pending.map(|deadline| deadline.due);
        own.into_iter().chain(self.machine.next_deadline()).min()
    }

    fn fire(&mut self, at: Position) {
        if let Some(Deadline { set_at, due }) = self.pending.take_if(|deadline| deadline.due <= at.time) {
            self.context.monitor.deadline_passed(self.context.node, set_at, due, at.id.index);
        }
        fire_if_due(&mut self.machine, at);
    }

    fn version(&self) -> u32 {
        self.machine.version()
    }

    /// Writes the deadline, followed by the state machine. The index 0 means that no deadline is pending.
    fn snapshot(&self) -> Option<SnapshotView> {
        let (set_at, due) = self.pending.map_or((0, 0), |deadline| (deadline.set_at.0, deadline.due.0));
        let machine = self.machine.snapshot()?;
        Some(Box::new(move |writer| {
            writer.write_all(&set_at.to_le_bytes())?;
            writer.write_all(&due.to_le_bytes())?;
            machine(writer)
        }))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let (mut set_at, mut due) = ([0; 8], [0; 8]);
        reader.read_exact(&mut set_at)?;
        reader.read_exact(&mut due)?;
        let (set_at, due) = (LogIndex(u64::from_le_bytes(set_at)), ClusterTime(u64::from_le_bytes(due)));
        self.machine.restore(reader)?;
        self.pending = (set_at > LogIndex(0)).then_some(Deadline { set_at, due });
        Ok(())
    }

    fn digest(&self) -> Option<raft_actor::Digest> {
        self.machine.digest()
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        reader.read_exact(&mut [0; 16])?;
        M::check_snapshot(reader)
    }
}
