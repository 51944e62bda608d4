//! The steps of a write with an idempotency key, on the node that has received it.

use std::time::Duration;

use crate::{
    error::{WriteError, wording::Rejection},
    runtime::{SharedRuntime, sleep},
    sessions::{
        SessionId, SessionOutput,
        built_in::BuiltIn,
        keys::{KeyUse, LoggedKey},
    },
    types::ClusterTime,
};

const FORGET_ENTRIES_MAX: usize = 4;

/// The resolution of the cluster's time.
const TICK: Duration = Duration::from_millis(1);

impl KeyUse {
    /// Sends a write or a claim in the newest format that all members of its group can decode.
    pub(crate) async fn send<O, F: Future<Output = Result<SessionOutput<O>, WriteError>>>(
        self,
        send: impl Fn(LoggedKey) -> F,
    ) -> Result<SessionOutput<O>, WriteError> {
        match send(LoggedKey::Second(self)).await {
            Err(WriteError::Rejected { reason }) if Rejection::of(&reason) == Rejection::Undecodable => {}
            result => return result,
        }
        send(LoggedKey::First(self)).await
    }

    /// Frees the key after a retryable output. The log records this decision, so every build replays it.
    ///
    /// A concurrent attempt can free the key first, and a retry can then succeed. So the first entry only
    /// asks for the expiry of the retryable output, and the next one removes exactly that. After a failure,
    /// the next retry gets the stored output, and frees the key.
    pub(crate) async fn forget<O, F: Future<Output = Result<SessionOutput<O>, WriteError>>>(
        self,
        runtime: &SharedRuntime,
        send: impl Fn(BuiltIn) -> F,
    ) {
        let mut expires = ClusterTime(0);
        for _ in 0..FORGET_ENTRIES_MAX {
            match send(BuiltIn::Forget(self, expires)).await {
                Ok(SessionOutput::Resumed(SessionId(time))) => expires = ClusterTime(time),
                _ => return,
            }
            sleep(runtime, TICK).await;
        }
    }
}
