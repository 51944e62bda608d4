//! Checks that two releases read each other's snapshots while the previous version is in force.
//!
//! In a run, a node of the previous release rarely gets a snapshot of the current one. So afterwards, both
//! releases apply the writes of the clients again, and exchange their snapshots on the way.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, LogId, LogIndex, Position, StateMachineError, Term,
    state_machine::{BatchEntry, BatchSource, RecordChange, Records},
};

use super::{Call, Command, Operation, Outcome, SNAPSHOTS_WORK, Workload};
use crate::invariants::Violation;

const EXCHANGES: usize = 16;

/// `previous` and `current` create the initial states.
pub(super) fn check_snapshots<
    W: Workload,
    P: BatchStateMachine,
    C: BatchStateMachine<Command = Command<W>>,
>(
    calls: &[Call<W>],
    previous: impl Fn() -> P,
    current: impl Fn() -> C,
) -> Result<(), Violation> {
    let (mut old, mut new) = (previous(), current());
    let version = old.version();
    let writes = calls.iter().filter_map(|call| match (&call.operation, &call.outcome) {
        (Operation::Write(command), Outcome::Written(_)) if C::since(command) <= version => {
            Some((call.ended, command))
        }
        _ => None,
    });
    let writes = Vec::from_iter(writes);
    let mut index = LogIndex(0);
    for part in writes.chunks(writes.len().div_ceil(EXCHANGES).max(1)) {
        for (ended, command) in part {
            index = index.next();
            let at = Position::new(LogId::new(Term(1), index)).with_time(ClusterTime(ended.0 / 1_000_000));
            let at = at.with_version(version);
            let decoded = C::encode_command(command).and_then(|bytes| P::decode_command(&bytes));
            // The run itself judges the commands. This order need not suit the application.
            if !decoded.is_ok_and(|it| apply(&mut old, at, it)) || !apply(&mut new, at, (*command).clone()) {
                return Ok(());
            }
        }
        let violation = |direction: &'static str| {
            move |error| {
                let what = format!("with version {version} in force, {direction}: {error}");
                Violation { invariant: SNAPSHOTS_WORK, what }
            }
        };
        transfer(&mut old, current())
            .map_err(violation("the current release can't read a snapshot of the previous one"))?;
        transfer(&mut new, previous())
            .map_err(violation("the previous release can't read a snapshot of the current one"))?;
    }
    Ok(())
}

fn transfer(
    from: &mut impl BatchStateMachine,
    mut to: impl BatchStateMachine,
) -> Result<(), StateMachineError> {
    let (mut bytes, Some(view)) = (Vec::new(), from.snapshot()?) else { return Ok(()) };
    view(&mut bytes)?;
    to.restore(&Records::new(), &mut bytes.as_slice())
}

/// Returns false after an error or a panic.
fn apply<M: BatchStateMachine>(machine: &mut M, at: Position, command: M::Command) -> bool {
    let mut entry = OneEntry::<M>(Some((at, Some(command))));
    matches!(catch_unwind(AssertUnwindSafe(|| machine.apply_batch(&mut Batch::new(&mut entry)))), Ok(Ok(())))
}

struct OneEntry<M: BatchStateMachine>(Option<BatchEntry<M>>);

impl<M: BatchStateMachine> BatchSource<M> for OneEntry<M> {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<M>>, StateMachineError> {
        Ok(self.0.take())
    }

    fn reply(&mut self, _: M::Output) {}

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}
