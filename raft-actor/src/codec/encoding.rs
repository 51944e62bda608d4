//! The encodings of commands, outputs and queries.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{comparison::check_unchanged, guard::panic_as_error, message_pack};
use crate::model::{
    error::{WriteError, causes::StateMachineError, postcard_error::PostcardError},
    postcard_values,
};

/// How commands, outputs, queries and their answers are encoded in the log and on the network. See
/// [`StateMachine::ENCODING`](crate::state_machine::StateMachine::ENCODING).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Encoding {
    /// [Postcard](https://docs.rs/postcard) is the smallest and fastest. It stores no names, so fields can
    /// never change. It does not support `skip_serializing_if`, `tag`, `untagged`, `flatten` or
    /// `serde_json::Value`.
    #[default]
    Postcard,
    /// [MessagePack](https://msgpack.org) supports these attributes and types. It stores the names of fields
    /// and variants, so a release can add some. A command or query can be nested 256 levels deep, and any
    /// other value 400.
    ///
    /// Each value is marked as MessagePack. A value without the mark is read as postcard, so an application
    /// can switch to this encoding and keep its data.
    MessagePack,
}

impl Encoding {
    /// Returns the encoding of `bytes`, which an application with this encoding has stored or received.
    #[inline]
    pub fn of(self, bytes: &[u8]) -> Encoding {
        match self {
            Encoding::MessagePack if message_pack::is_marked(bytes) => Encoding::MessagePack,
            _ => Encoding::Postcard,
        }
    }

    /// Returns the error for a command that can't be encoded or decoded. Programs and nodes that use postcard
    /// may be written for a release whose error has no reason.
    pub(crate) fn rejection(self, reason: String) -> WriteError {
        match self {
            Encoding::Postcard => WriteError::Malformed,
            Encoding::MessagePack => WriteError::Rejected { reason },
        }
    }

    /// Encodes an output or an answer.
    ///
    /// # Errors
    ///
    /// The encoding does not support the value, or its `Serialize` fails or panics.
    #[inline]
    pub fn encode(self, value: &impl Serialize) -> Result<Bytes, StateMachineError> {
        panic_as_error(|| match self {
            Encoding::Postcard => Ok(postcard::to_vec(value).map_err(PostcardError::from)?.into()),
            Encoding::MessagePack => Ok(message_pack::encode_output(value)?),
        })
    }

    /// Decodes an output or an answer. MessagePack ignores the fields that `T` does not have.
    ///
    /// # Errors
    ///
    /// The bytes are not a value of this type, or its `Deserialize` panics.
    #[inline]
    pub fn decode<T: Serialize + DeserializeOwned>(self, bytes: &[u8]) -> Result<T, StateMachineError> {
        panic_as_error(|| match self.of(bytes) {
            Encoding::Postcard => Ok(postcard_values::take(bytes)?.0),
            Encoding::MessagePack => Ok(message_pack::decode(bytes)?),
        })
    }

    /// Encodes a value in the store of `raft-service`, like the state in a snapshot.
    #[doc(hidden)]
    pub fn encode_row_value(value: &impl Serialize) -> Result<Vec<u8>, StateMachineError> {
        let mut bytes = message_pack::encode(value)?;
        // The store has a version of its own, so a row needs no mark. Both marks have the same length.
        bytes.truncate(bytes.len() - message_pack::STATE_MARK.len());
        Ok(bytes)
    }

    /// Decodes such a value. Fails if `T` does not have a field that contains data.
    #[doc(hidden)]
    pub fn decode_row_value<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, StateMachineError> {
        Ok(message_pack::decode_state(bytes)?)
    }

    /// Encodes a command or a query.
    ///
    /// # Errors
    ///
    /// The encoding does not support the value.
    #[inline]
    pub fn encode_request<T: Serialize + DeserializeOwned>(
        self,
        value: &T,
    ) -> Result<Bytes, StateMachineError> {
        match self {
            Encoding::Postcard => encode(value, &[]),
            Encoding::MessagePack => Ok(message_pack::encode_request(value)?.into()),
        }
    }

    /// Encodes a command, and fails if it decodes to another value. This is public only for our other crates.
    #[doc(hidden)]
    #[inline]
    pub fn encode_unchanged<T: PartialEq + Serialize + DeserializeOwned>(
        self,
        command: &T,
    ) -> Result<Bytes, StateMachineError> {
        if self == Encoding::MessagePack {
            return Ok(message_pack::encode_command(command)?.into());
        }
        let bytes = encode(command, &[])?;
        // The node refuses a command that it can't decode, and explains the limits of postcard.
        if let Ok(read) = panic_as_error(|| decode(&bytes)) {
            check_unchanged(command, &read)?;
        }
        Ok(bytes)
    }

    /// Decodes a command or a query.
    ///
    /// # Errors
    ///
    /// The bytes are not a value of this type, or they contain data that `T` would drop.
    #[inline]
    pub fn decode_request<T: Serialize + DeserializeOwned>(
        self,
        bytes: &[u8],
    ) -> Result<T, StateMachineError> {
        match self.of(bytes) {
            Encoding::Postcard => decode(bytes),
            Encoding::MessagePack => Ok(message_pack::decode_request(bytes)?),
        }
    }
}

/// Encodes `value` with postcard, and appends `behind`. Allocates exactly as much memory as needed, because
/// the log cache keeps the result for a while.
pub(crate) fn encode(value: &impl Serialize, behind: &[u8]) -> Result<Bytes, StateMachineError> {
    let bytes = postcard::serialized_size(value).map_err(PostcardError::from)? + behind.len();
    let mut encoded = Vec::with_capacity(bytes);
    postcard::to_extend(value, &mut encoded).map_err(PostcardError::from)?;
    encoded.extend_from_slice(behind);
    Ok(encoded.into())
}

/// Decodes a value that [`encode`] has written. Also fails if there are more bytes, because then another
/// version of the type wrote them.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StateMachineError> {
    match postcard_values::take(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(format!("the command has {} unexpected bytes", rest.len()).into()),
    }
}
