//! Describes a failure of the state machine to the author of a test.

use std::{
    cell::RefCell,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

thread_local! {
    static COMMAND: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Calls `describe` only after a panic or an error, because it takes longer than most commands.
pub(super) fn watch<T, E>(
    apply: impl FnOnce() -> Result<T, E>,
    describe: &dyn Fn() -> Option<String>,
) -> Result<T, E> {
    let outcome = catch_unwind(AssertUnwindSafe(apply));
    if !matches!(outcome, Ok(Ok(_))) {
        COMMAND.set(describe());
    }
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Adds the command to the reason why a node has stopped, and removes the advice for operators.
pub(super) fn explain(reason: &str) -> String {
    if let Some((problem, _)) = reason.rsplit_once("; if the command is the cause") {
        let command = COMMAND.take().map(|command| format!("; the command is {command}"));
        return [problem, &command.unwrap_or_default()].concat();
    }
    let advice = ["; if every node stops there", "; start the build of the application"];
    advice.iter().find_map(|it| reason.rsplit_once(it)).map_or(reason, |(problem, _)| problem).to_owned()
}
