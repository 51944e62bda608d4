//! The steps of a write with an idempotency key, on the node that has received it.

use std::time::Duration;

use crate::{
    error::{
        SessionError::{TooManyKeys, TooManyKeysOfUser},
        WriteError,
    },
    runtime::{SharedRuntime, sleep},
    sessions::{
        SessionOutput,
        built_in::BuiltIn,
        keys::{Attempts, KeyUse},
    },
    types::ClusterTime,
};

const FORGET_ENTRIES_MAX: usize = 4;

/// The resolution of the cluster's time.
const TICK: Duration = Duration::from_millis(1);

/// The output of a write with a key. After a refusal at a limit, also how long it takes until there is room.
pub(crate) type KeyedOutput<O> = (SessionOutput<O>, Option<Duration>);

impl Attempts {
    /// Sends the write or the claim that `entry` creates.
    pub(crate) async fn send<O, F: Future<Output = Result<SessionOutput<O>, WriteError>>>(
        self,
        entry: fn(KeyUse) -> BuiltIn,
        send: impl Fn(BuiltIn) -> F,
    ) -> Result<KeyedOutput<O>, WriteError> {
        let mut key: KeyUse = self.any_user;
        let mut output = send(entry(key)).await?;
        if let (Some(quiet_user), SessionOutput::Refused(TooManyKeys)) = (self.quiet_user, &output) {
            match send(entry(quiet_user)).await? {
                SessionOutput::Refused(TooManyKeysOfUser) => {}
                other => (key, output) = (quiet_user, other),
            }
        }
        if !matches!(output, SessionOutput::Refused(TooManyKeys | TooManyKeysOfUser)) {
            return Ok((output, None));
        }
        // This only asks how long the key must wait.
        Ok((output, send(BuiltIn::Forget(key, ClusterTime(0))).await.ok().and_then(|it| it.as_wait())))
    }
}

impl KeyUse {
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
            match send(BuiltIn::Forget(self, expires)).await.ok().and_then(|it| it.as_expiry()) {
                Some(time) => expires = time,
                None => return,
            }
            sleep(runtime, TICK).await;
        }
    }
}
