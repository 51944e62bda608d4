//! Keeps a panic in the application's code from stopping the node.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use crate::model::error::{causes::StateMachineError, one_line, panic_message, wording::PANICKED};

/// The maximum length of a reason. An error can quote a whole value, and every status repeats the reason.
const REASON_CHARS_MAX: usize = 1000;

/// Runs code of the application. Returns its error or its panic as one line of text.
pub(crate) fn guarded<T>(call: impl FnOnce() -> Result<T, StateMachineError>) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(reason_of(Ok(error))),
        Err(panic) => Err(reason_of(Err(panic))),
    }
}

/// Runs code of the application. Returns its error unchanged, and its panic as an error.
#[inline]
pub(crate) fn panic_as_error<T>(
    call: impl FnOnce() -> Result<T, StateMachineError>,
) -> Result<T, StateMachineError> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| Err(reason_of(Err(panic)).into()))
}

/// Drops a value of the application, and ignores a panic in its `Drop`. The panic hook still logs it.
#[inline]
pub(crate) fn discard<T>(value: T) {
    if mem::needs_drop::<T>() {
        let _ = catch_unwind(AssertUnwindSafe(|| drop(value)));
    }
}

pub(crate) fn reason_of(failure: thread::Result<StateMachineError>) -> String {
    let reason: String = match failure {
        Ok(error) => error.to_string(),
        Err(panic) => format!("{PANICKED}: {}", panic_message(&*panic)),
    };
    one_line(&format!("{reason:.REASON_CHARS_MAX$}"))
}
