//! An error with which a delivery asks for a later retry.

use std::time::Duration;

use crate::state::state_machine::StateMachineError;

const DELAY_MAX: Duration = Duration::from_secs(3600);

/// An error of the `send` of an outbox that delays the next attempt of its event, as the header `Retry-After`
/// asks. In a concurrent delivery, no other event waits for it. A new leader does not know the delay.
///
/// ```
/// use std::time::Duration;
///
/// use raft_actor::{RetryAfter, StateMachineError};
///
/// fn too_many_requests(seconds: u64) -> StateMachineError {
///     RetryAfter::new(Duration::from_secs(seconds), "the receiver has responded with 429").into()
/// }
/// ```
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct RetryAfter {
    delay: Duration,
    #[source]
    cause: StateMachineError,
}

impl RetryAfter {
    /// Creates the error. A delay above one hour counts as one hour.
    pub fn new(delay: Duration, cause: impl Into<StateMachineError>) -> RetryAfter {
        RetryAfter { delay: delay.min(DELAY_MAX), cause: cause.into() }
    }

    pub(super) fn delay(&self) -> Duration {
        self.delay
    }
}
