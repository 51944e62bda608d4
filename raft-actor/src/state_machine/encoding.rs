//! The default encoding of commands, and the check that a command can be read back.

use bytes::Bytes;
use postcard::ser_flavors::Size;
use serde::{Serialize, de::DeserializeOwned};

use super::{BatchStateMachine, StateMachineError};

/// The errors of postcard name neither the type nor the attribute that causes them.
const POSTCARD_LIMITS: &str = "postcard, the default encoding, does not support `skip_serializing_if`, \
    `tag`, `untagged`, `flatten` or `serde_json::Value`; to use these, implement `encode_command` and \
    `decode_command`";

/// Checks that a state machine can encode a command and decode the result. Nodes reject every other command.
///
/// # Errors
///
/// The reason, including the error of `encode_command` or `decode_command`.
pub fn check_command<S: BatchStateMachine>(command: &S::Command) -> Result<(), StateMachineError> {
    Ok(check_decodable::<S>(&encode_or_explain::<S>(command)?)?)
}

pub(crate) fn encode_or_explain<S: BatchStateMachine>(command: &S::Command) -> Result<Bytes, String> {
    S::encode_command(command).map_err(|error| explain("cannot encode the command", &error))
}

pub(crate) fn check_decodable<S: BatchStateMachine>(command: &Bytes) -> Result<(), String> {
    S::decode_command(command).map(drop).map_err(|error| explain("cannot decode the encoded command", &error))
}

fn explain(what: &str, error: &StateMachineError) -> String {
    match error.is::<postcard::Error>() {
        true => format!("{what}: {error}; {POSTCARD_LIMITS}"),
        false => format!("{what}: {error}"),
    }
}

/// Encodes `value` with postcard, and appends `behind`. Allocates exactly as much memory as needed, because
/// the log cache keeps the result for a while.
pub(crate) fn encode(value: &impl Serialize, behind: &[u8]) -> Result<Bytes, StateMachineError> {
    let bytes = postcard::serialize_with_flavor(value, Size::default())? + behind.len();
    let mut encoded = postcard::to_extend(value, Vec::with_capacity(bytes))?;
    encoded.extend_from_slice(behind);
    Ok(encoded.into())
}

/// Decodes a value that [`encode`] has written. Also fails if there are more bytes, because then another
/// version of the type wrote them.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StateMachineError> {
    match postcard::take_from_bytes(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(format!("the command has {} unexpected bytes", rest.len()).into()),
    }
}
