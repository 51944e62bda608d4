//! Finds out at startup whether a state machine with snapshots implements `restore`. The compiler
//! cannot check this, because a state machine without snapshots needs no `restore`.
//!
//! Without `check_snapshot`, a node has no second instance for a trial. So it calls `restore` on the initial
//! state, with a snapshot of that state whose last byte is a read error. The error keeps a working `restore`
//! from replacing fields that a snapshot does not contain.

use std::{
    io::{self, Read},
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::state_machine::{BatchStateMachine, Records, StateMachineError, guarded};

/// The error of the default `restore`, with the name of the trait.
#[derive(Debug, thiserror::Error)]
#[error("this state machine can't restore snapshots; implement `{0}::restore`")]
pub(crate) struct MissingRestore(pub(crate) &'static str);

/// Returns whether `restore` is the default method, or a placeholder such as `todo!()`. `machine` must be in
/// its initial state, and keeps it.
///
/// # Errors
///
/// The call has changed the state, and a complete snapshot does not bring it back.
pub(crate) fn lacks_restore<S: BatchStateMachine>(machine: &mut S) -> Result<bool, StateMachineError> {
    // A `restore` that unwraps the read error would abort the process, or poison its lock.
    if cfg!(panic = "abort") {
        return Ok(false);
    }
    let Some(initial) = snapshot_bytes(machine) else { return Ok(false) };
    let mut reader = Truncated { start: &initial[..initial.len().saturating_sub(1)], has_failed: false };
    if guarded(|| S::check_snapshot(&mut reader.clone())).is_err() {
        // The application implements `check_snapshot`, which tests more.
        return Ok(false);
    }
    let is_missing: bool =
        match catch_unwind(AssertUnwindSafe(|| machine.restore(&Records::new(), &mut reader))) {
            Ok(result) => result.is_err_and(|error| error.is::<MissingRestore>()),
            Err(_) => !reader.has_failed,
        };
    if !is_missing && snapshot_bytes(machine).as_ref() != Some(&initial) {
        guarded(|| machine.restore(&Records::new(), &mut initial.as_slice()))?;
    }
    Ok(is_missing)
}

fn snapshot_bytes<S: BatchStateMachine>(machine: &mut S) -> Option<Vec<u8>> {
    let mut bytes: Vec<u8> = Vec::new();
    guarded(|| Ok(machine.snapshot()?.ok_or("no snapshots")?(&mut bytes)?)).ok()?;
    Some(bytes)
}

/// Returns the start of a snapshot, and then one error.
#[derive(Clone)]
struct Truncated<'a> {
    start: &'a [u8],
    has_failed: bool,
}

impl Read for Truncated<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.start.is_empty() || buffer.is_empty() || self.has_failed {
            return self.start.read(buffer);
        }
        self.has_failed = true;
        Err(io::Error::other(
            "a harmless test of `restore` at startup; implement `check_snapshot` to turn this test off",
        ))
    }
}
