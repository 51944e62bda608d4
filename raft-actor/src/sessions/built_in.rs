//! The commands of the framework, which no client can submit as a [`SessionCommand`](super::SessionCommand).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keys::KeyUse;
use crate::{
    state_machine::{StateMachineError, encode},
    types::ClusterTime,
};

/// Follows the variants of a `SessionCommand`.
const TAG: u8 = 4;

/// Logs contain these variants, so add new ones at the end.
#[derive(Serialize, Deserialize)]
pub(crate) enum BuiltIn {
    /// The application's command follows. The build that applies it decides whether to record the key.
    Write(KeyUse),
    /// Binds a key to its request, in another shard than that of the write.
    Claim(KeyUse),
    Acknowledge {
        outbox: String,
        number: u64,
    },
    /// Removes the claim of a write that its shard has refused at a limit.
    Release(KeyUse),
    /// Replaces `Write`, and always records the key. This variant begins the second format.
    SecondWrite(KeyUse),
    SecondClaim(KeyUse),
    /// Removes a key whose output is retryable, if it has this expiry. With the expiry 0, it only asks.
    Forget(KeyUse, ClusterTime),
}

impl BuiltIn {
    #[inline]
    pub(crate) fn begins(bytes: &[u8]) -> bool {
        bytes.first() == Some(&TAG)
    }

    pub(crate) fn has_command(&self) -> bool {
        matches!(self, BuiltIn::Write(_) | BuiltIn::SecondWrite(_))
    }

    /// Only a write gets the command.
    pub(crate) fn encode_before(&self, command: &[u8]) -> Result<Bytes, StateMachineError> {
        encode(&(TAG, self), if self.has_command() { command } else { &[] })
    }

    pub(crate) fn acknowledgement(outbox: &str, number: u64) -> Bytes {
        let command = BuiltIn::Acknowledge { outbox: outbox.to_owned(), number };
        command.encode_before(&[]).expect("postcard encodes text and numbers")
    }

    /// Also returns the application's command. `bytes` must [begin](BuiltIn::begins) with the tag.
    pub(crate) fn take(bytes: &[u8]) -> Result<(BuiltIn, Option<&[u8]>), StateMachineError> {
        match postcard::take_from_bytes::<(u8, BuiltIn)>(bytes)? {
            ((_, write), command) if write.has_command() => Ok((write, Some(command))),
            ((_, other), []) => Ok((other, None)),
            (_, rest) => Err(format!("the command has {} unexpected bytes", rest.len()).into()),
        }
    }

    /// Returns the application's command, if there is one. Fails for an outbox that this build lacks, because
    /// it would ignore an acknowledgement that other builds apply.
    pub(crate) fn check(
        bytes: &[u8],
        outboxes: fn() -> Vec<&'static str>,
    ) -> Result<Option<&[u8]>, StateMachineError> {
        match BuiltIn::take(bytes)? {
            (BuiltIn::Acknowledge { outbox, .. }, _) if !outboxes().contains(&&*outbox) => {
                Err(format!("this build has no outbox named {outbox:.80?}").into())
            }
            (_, command) => Ok(command),
        }
    }
}
