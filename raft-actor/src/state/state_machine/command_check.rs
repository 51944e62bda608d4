//! Checks that a command reads back unchanged, before it enters the log.

use bytes::Bytes;

use super::{BatchStateMachine, StateMachineError};
use crate::{
    codec::{comparison::check_unchanged, guard::panic_as_error},
    model::error::postcard_error::PostcardError,
};

/// The errors of postcard name neither the type nor the attribute that causes them.
const POSTCARD_LIMITS: &str = "postcard, the default encoding, does not support `skip_serializing_if`, \
    `tag`, `untagged`, `flatten` or `serde_json::Value`; to use these, set `ENCODING` to \
    `Encoding::MessagePack`, or implement `encode_command` and `decode_command`";

/// Checks that a state machine can encode a command, and decodes an equal one. Nodes reject all others.
///
/// # Errors
///
/// The reason, including the error of `encode_command` or `decode_command`.
pub fn check_command<S: BatchStateMachine>(command: &S::Command) -> Result<(), StateMachineError> {
    Ok(encode_checked::<S>(command).map(drop)?)
}

pub(crate) fn encode_checked<S: BatchStateMachine>(command: &S::Command) -> Result<Bytes, String> {
    let encoded = S::encode_command(command).map_err(explain_encoding)?;
    check_encoded::<S>(command, &encoded).map_err(explain_decoding)?;
    Ok(encoded)
}

/// Fails unless the result of `encode_command` decodes to `command`.
pub(crate) fn check_encoded<S: BatchStateMachine>(
    command: &S::Command,
    encoded: &Bytes,
) -> Result<(), StateMachineError> {
    if S::INFO.checks_commands {
        return Ok(());
    }
    panic_as_error(|| Ok(check_unchanged(command, &S::decode_command(encoded)?)?))
}

pub(crate) fn explain_encoding(error: StateMachineError) -> String {
    explain("cannot encode the command", &error)
}

pub(crate) fn explain_decoding(error: StateMachineError) -> String {
    explain("cannot decode the encoded command", &error)
}

fn explain(what: &str, error: &StateMachineError) -> String {
    match error.is::<PostcardError>() {
        true => format!("{what}: {error}; {POSTCARD_LIMITS}"),
        false => format!("{what}: {error}"),
    }
}
