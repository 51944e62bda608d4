//! Runs two releases of a state machine in one simulated cluster, to test an upgrade.

use std::io;

use bytes::Bytes;

use raft_actor::{
    entry::SnapshotView,
    state_machine::{Digest, FeedView, Position, StateMachine, StateMachineError},
    types::ClusterTime,
};

/// A state machine of the previous or the current release. Clients use the commands of the current one.
///
/// Use this type in a [`Workload`](crate::Workload). The simulation then finds a command that the previous
/// release can't decode, a result that differs between the releases, and a snapshot that the other release
/// can't restore.
#[derive(Clone, Debug)]
pub enum Release<Previous, Current> {
    /// The state machine before the upgrade.
    Previous(Previous),
    /// The state machine after the upgrade.
    Current(Current),
}

/// Calls a method of the release that runs.
macro_rules! either {
    ($release:ident.$($call:tt)+) => {
        match $release {
            Release::Previous(machine) => machine.$($call)+,
            Release::Current(machine) => machine.$($call)+,
        }
    };
}

#[allow(deprecated, reason = "old releases need these members")]
impl<Previous: StateMachine, Current: StateMachine> StateMachine for Release<Previous, Current> {
    crate::forward::forward_commands!(Current);

    const REPLACES_START_FROM_BACKUP: bool = Current::REPLACES_START_FROM_BACKUP;

    /// # Panics
    ///
    /// If the previous release can't decode the command, or the current one can't decode its output.
    fn apply(&mut self, at: Position, command: Current::Command) -> Current::Output {
        let machine = match self {
            Release::Current(machine) => return machine.apply(at, command),
            Release::Previous(machine) => machine,
        };
        let decoded = Current::encode_command(&command).and_then(|bytes| Previous::decode_command(&bytes));
        let command = decoded.unwrap_or_else(|error| {
            panic!("the previous release can't decode the command at {}: {error}", at.id)
        });
        let output = Previous::ENCODING.encode(&machine.apply(at, command));
        let output = output.and_then(|bytes| Current::ENCODING.decode(&bytes));
        output.unwrap_or_else(|error| {
            panic!("the output of the previous release at {} is invalid: {error}", at.id)
        })
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        either!(self.change_feed())
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        either!(self.outbox_view())
    }

    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        either!(self.named_outbox(name))
    }

    fn acknowledge_outbox(&mut self, name: &str, number: u64) {
        either!(self.acknowledge_outbox(name, number))
    }

    fn raise_counters(&mut self, floor: u64) {
        either!(self.raise_counters(floor))
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        either!(self.next_deadline())
    }

    fn fire(&mut self, at: Position) {
        either!(self.fire(at))
    }

    fn version(&self) -> u32 {
        either!(self.version())
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        match self {
            Release::Previous(machine) => machine.snapshot(),
            Release::Current(machine) => {
                machine.snapshot().map(|view| checked(view, Current::check_snapshot))
            }
        }
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        either!(self.restore(reader))
    }

    fn restore_first_layout(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        either!(self.restore_first_layout(reader))
    }

    fn start_from_backup(&mut self) {
        either!(self.start_from_backup())
    }

    /// Accepts a snapshot of either release, because a check may demand that a snapshot has all fields of its
    /// own release. `restore` finds out whether the other release can read it.
    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        Current::check_snapshot(&mut bytes.as_slice())
            .or_else(|error| Previous::check_snapshot(&mut bytes.as_slice()).map_err(|_| error))
    }

    fn digest(&self) -> Option<Digest> {
        either!(self.digest())
    }
}

/// Returns a view that fails unless `check` accepts its bytes. Otherwise, a lenient check of the previous
/// release could hide a broken snapshot of the current one.
fn checked(
    view: SnapshotView,
    check: fn(&mut dyn io::Read) -> Result<(), StateMachineError>,
) -> SnapshotView {
    Box::new(move |writer| {
        let mut bytes = Vec::new();
        view(&mut bytes)?;
        check(&mut bytes.as_slice()).map_err(|error| {
            io::Error::other(format!("the current release cannot read the snapshot back: {error}"))
        })?;
        writer.write_all(&bytes)
    })
}
