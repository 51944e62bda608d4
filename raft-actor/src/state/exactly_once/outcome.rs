//! The results of commands, and the outputs that sessions and keys store for retries.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};

pub use crate::model::executed::{CONFLICTED, SKIPPED};
use crate::{
    model::{error::SessionError, types::ClusterTime},
    state::state_machine::{Encoding, StateMachineError},
};

/// Returns whether a stored output says that its write has failed for good. No erasure or limit drops it.
pub fn is_mark(stored: &[u8]) -> bool {
    stored == SKIPPED || stored == CONFLICTED
}

/// The result of a built-in command.
pub(crate) enum Outcome<O> {
    /// The output of the application's command, from this attempt or an earlier one.
    Output(O),
    /// This attempt was not applied.
    Refused(SessionError),
    Done,
    /// How long it takes until there is room for the key.
    Wait(Duration),
    /// When the key expires that has a retryable output, or that was just claimed for the first time.
    Expires(ClusterTime),
}

/// What the earlier attempts of a write have done.
pub(super) enum Earlier<O> {
    None,
    Failed { is_conflict: bool },
    Output(O),
}

impl<O: Serialize + DeserializeOwned> Earlier<O> {
    /// Reads a stored output. The error contains the reason, unless the output was not kept.
    pub(super) fn of(encoding: Encoding, stored: &[u8]) -> Result<Earlier<O>, Option<String>> {
        if is_mark(stored) {
            return Ok(Earlier::Failed { is_conflict: stored == CONFLICTED });
        }
        let explain = |error| (!stored.is_empty()).then(|| explain_output("decode", &error));
        encoding.decode(stored).map(Earlier::Output).map_err(explain)
    }
}

pub(super) fn explain_output(verb: &str, error: &StateMachineError) -> String {
    let advice: &str = match error.is::<crate::model::error::postcard_error::PostcardError>() {
        true => "; if postcard does not support the type, set `ENCODING` to `Encoding::MessagePack`",
        false => "",
    };
    format!("cannot {verb} the output: {error}{advice}")
}
