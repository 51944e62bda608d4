//! The steps of a write with an idempotency key, on the node that has received it.

use std::time::Duration;

use crate::{
    config::Config,
    error::{
        SessionError::{TooManyKeys, TooManyKeysOfUser},
        WriteError,
        wording::Rejection,
    },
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

/// The output of a write with a key. After a refusal at a limit, also how long it takes until there is room.
pub(crate) type KeyedOutput<O> = (SessionOutput<O>, Option<Duration>);

impl KeyUse {
    /// Sends the write. The entry has no field for a reserve, so a second entry with other limits asks for it.
    pub(crate) async fn write<O, F: Future<Output = Result<SessionOutput<O>, WriteError>>>(
        self,
        config: &Config,
        send: impl Fn(BuiltIn) -> F,
    ) -> Result<KeyedOutput<O>, WriteError> {
        let (any_user, quiet_user) = self.with_reserve();
        let mut key = if config.fair_key_limits { any_user } else { self };
        let mut output = key.send(|key| send(BuiltIn::write(key))).await?;
        if config.fair_key_limits && matches!(output, SessionOutput::Refused(TooManyKeys)) {
            match quiet_user.send(|key| send(BuiltIn::write(key))).await? {
                SessionOutput::Refused(TooManyKeysOfUser) => {}
                other => (key, output) = (quiet_user, other),
            }
        }
        Ok(key.with_wait(output, send).await)
    }

    /// Asks how long a refused key must wait. A release before 0.1.6 does not say.
    pub(crate) async fn with_wait<O, F: Future<Output = Result<SessionOutput<O>, WriteError>>>(
        self,
        output: SessionOutput<O>,
        send: impl Fn(BuiltIn) -> F,
    ) -> KeyedOutput<O> {
        if !matches!(output, SessionOutput::Refused(TooManyKeys | TooManyKeysOfUser)) {
            return (output, None);
        }
        (output, send(BuiltIn::Forget(self, ClusterTime(0))).await.ok().and_then(|it| it.as_wait()))
    }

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
