//! Runs two releases of a state machine in one simulated cluster, to test an upgrade.

use std::io;

use bytes::Bytes;

use raft_actor::{
    entry::SnapshotView,
    state_machine::{Digest, Encoding, FeedView, Position, StateMachine, StateMachineError},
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

impl<Previous: StateMachine, Current: StateMachine> StateMachine for Release<Previous, Current> {
    type Command = Current::Command;
    type Output = Current::Output;

    const ENCODING: Encoding = Current::ENCODING;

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
        match self {
            Release::Previous(machine) => machine.change_feed(),
            Release::Current(machine) => machine.change_feed(),
        }
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        match self {
            Release::Previous(machine) => machine.outbox_view(),
            Release::Current(machine) => machine.outbox_view(),
        }
    }

    fn outbox_names() -> Vec<&'static str> {
        Current::outbox_names()
    }

    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        match self {
            Release::Previous(machine) => machine.named_outbox(name),
            Release::Current(machine) => machine.named_outbox(name),
        }
    }

    fn acknowledge_outbox(&mut self, name: &str, number: u64) {
        match self {
            Release::Previous(machine) => machine.acknowledge_outbox(name, number),
            Release::Current(machine) => machine.acknowledge_outbox(name, number),
        }
    }

    fn is_retryable(output: &Self::Output) -> bool {
        Current::is_retryable(output)
    }

    fn raise_counters(&mut self, floor: u64) {
        match self {
            Release::Previous(machine) => machine.raise_counters(floor),
            Release::Current(machine) => machine.raise_counters(floor),
        }
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        match self {
            Release::Previous(machine) => machine.next_deadline(),
            Release::Current(machine) => machine.next_deadline(),
        }
    }

    fn fire(&mut self, at: Position) {
        match self {
            Release::Previous(machine) => machine.fire(at),
            Release::Current(machine) => machine.fire(at),
        }
    }

    fn version(&self) -> u32 {
        match self {
            Release::Previous(machine) => machine.version(),
            Release::Current(machine) => machine.version(),
        }
    }

    fn since(command: &Current::Command) -> u32 {
        Current::since(command)
    }

    fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        Current::erased_outputs(command)
    }

    fn encode_command(command: &Current::Command) -> Result<Bytes, StateMachineError> {
        Current::encode_command(command)
    }

    fn decode_command(bytes: &Bytes) -> Result<Current::Command, StateMachineError> {
        Current::decode_command(bytes)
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
        match self {
            Release::Previous(machine) => machine.restore(reader),
            Release::Current(machine) => machine.restore(reader),
        }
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
        match self {
            Release::Previous(machine) => machine.digest(),
            Release::Current(machine) => machine.digest(),
        }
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
