//! The steps of a write with an idempotency key, on the node that has received it.

use std::time::Duration;

use crate::{
    environment::runtime::{SharedRuntime, sleep},
    model::{
        error::{
            SessionError::{self, TooManyKeys, TooManyKeysOfUser},
            WriteError,
        },
        types::ClusterTime,
    },
    state::exactly_once::{
        command::BuiltIn,
        keys::{Attempts, KeyUse, LoggedKey},
        outcome::Outcome,
    },
};

const FORGET_ENTRIES_MAX: usize = 4;

/// The resolution of the cluster's time.
pub(crate) const TICK: Duration = Duration::from_millis(1);

/// Why a write with a key was not applied. This is public only for `raft-net-http`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct KeyRefusal {
    pub error: SessionError,
    /// After a refusal at a limit, how long it takes until there is room.
    pub wait: Option<Duration>,
}

/// The result of a write with a key that has reached the log.
pub(crate) type KeyedOutput<O> = Result<O, KeyRefusal>;

impl Attempts {
    /// Sends a write, and returns the output of its first application.
    pub(crate) async fn write<O, F: Future<Output = Result<Outcome<O>, WriteError>>>(
        self,
        send: impl Fn(BuiltIn<()>) -> F,
    ) -> Result<KeyedOutput<O>, WriteError> {
        match self.send(|key| BuiltIn::Write(key, ()), send).await? {
            Ok(Outcome::Output(output)) => Ok(Ok(output)),
            Ok(_) => Err(WriteError::Unknown),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    /// Sends the write or the claim that `entry` creates.
    pub(crate) async fn send<O, F: Future<Output = Result<Outcome<O>, WriteError>>>(
        self,
        entry: fn(LoggedKey) -> BuiltIn<()>,
        send: impl Fn(BuiltIn<()>) -> F,
    ) -> Result<KeyedOutput<Outcome<O>>, WriteError> {
        let mut key: KeyUse = self.any_user;
        let mut outcome = send(entry(LoggedKey::Second(key))).await?;
        if let (Some(quiet_user), Outcome::Refused(TooManyKeys)) = (self.quiet_user, &outcome) {
            match send(entry(LoggedKey::Second(quiet_user))).await? {
                Outcome::Refused(TooManyKeysOfUser) => {}
                other => (key, outcome) = (quiet_user, other),
            }
        }
        let Outcome::Refused(error) = outcome else { return Ok(Ok(outcome)) };
        let mut refusal = KeyRefusal { error, wait: None };
        // This only asks how long the key must wait.
        if refusal.is_at_limit()
            && let Ok(Outcome::Wait(wait)) = send(BuiltIn::Forget(key, ClusterTime(0))).await
        {
            refusal.wait = Some(wait);
        }
        Ok(Err(refusal))
    }
}

impl KeyRefusal {
    pub(crate) fn is_at_limit(&self) -> bool {
        matches!(self.error, TooManyKeys | TooManyKeysOfUser)
    }
}

impl KeyUse {
    /// Frees the key after a retryable output. The log records this decision, so every build replays it.
    ///
    /// A concurrent attempt can free the key first, and a retry can then succeed. So the first entry only
    /// asks for the expiry of the retryable output, and the next one removes exactly that. After a failure,
    /// the next retry gets the stored output, and frees the key.
    pub(crate) async fn forget<O, F: Future<Output = Result<Outcome<O>, WriteError>>>(
        self,
        runtime: &SharedRuntime,
        send: impl Fn(BuiltIn<()>) -> F,
    ) {
        let mut expires = ClusterTime(0);
        for _ in 0..FORGET_ENTRIES_MAX {
            match send(BuiltIn::Forget(self, expires)).await {
                Ok(Outcome::Expires(time)) => expires = time,
                _ => return,
            }
            sleep(runtime, TICK).await;
        }
    }
}
