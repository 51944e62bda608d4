//! Submits the commands of the framework: writes with an idempotency key, acknowledgements and corrections.

use serde::{Serialize, de::DeserializeOwned};

use super::keyed::KeyedOutput;
use crate::{
    model::{error::WriteError, types::LogIndex},
    node::{FeedEvent, Node},
    state::{
        exactly_once::{
            command::BuiltIn,
            keys::{KeyUse, KeyedRequest},
            outcome::Outcome,
        },
        sessions::Sessions,
        state_machine::{
            BatchStateMachine, Corrected, Correction, KeyRecords, StateMachineError, encode_checked,
        },
    },
};

impl<S: BatchStateMachine> Node<Sessions<S>> {
    /// Does the same as [`Node::deliver`] for one of the state's [`OUTBOXES`](crate::StateMachine::OUTBOXES).
    /// Each has its own order, and delays no other one. The leader records its progress with a command of the
    /// framework, which no client can submit. Every member needs this outbox.
    ///
    /// # Panics
    ///
    /// The state has no outbox with this name, or it has a delivery already.
    pub fn deliver_outbox<E, F>(
        &self,
        name: &'static str,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.deliver_outbox_concurrently(name, 1, send);
    }

    /// Does the same as [`Node::deliver_outbox`], with up to `concurrency` calls of `send` at a time. The
    /// events lose their order, so the receiver must remember each key, not only the highest number.
    ///
    /// A failing event delays no other. It has its own backoff, which a [`RetryAfter`](crate::RetryAfter)
    /// prolongs. Retries get at most half of the calls, and at most 100 of them fail per second. In memory,
    /// the events that have passed a failing one still count towards the capacity, and a new leader repeats
    /// them.
    ///
    /// # Panics
    ///
    /// `concurrency` is 0, or [`Node::deliver_outbox`] would panic.
    pub fn deliver_outbox_concurrently<E, F>(
        &self,
        name: &'static str,
        concurrency: usize,
        send: impl Fn(FeedEvent<E>) -> F + Send + Sync + 'static,
    ) where
        E: Serialize + DeserializeOwned,
        F: Future<Output = Result<(), StateMachineError>> + Send + 'static,
    {
        self.deliver_named(name, BuiltIn::acknowledgement, concurrency, send);
    }

    /// Applies a command unless its key is known. This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub async fn write_keyed(
        &self,
        request: KeyedRequest,
        command: S::Command,
    ) -> Result<KeyedOutput<S::Output>, WriteError> {
        let (mut key, since) = (KeyUse::new(request, &self.0.config, None), S::since(&command));
        let encoded = encode_checked::<S>(&command).map_err(|reason| WriteError::Rejected { reason })?;
        drop(command);
        let is_store: bool = S::INFO.key_records == KeyRecords::Packed;
        if is_store && self.0.config.idempotency_keys_max.is_none() {
            key = key.on_disk();
        }
        let send = |built_in: BuiltIn<()>| {
            let pending = self.submit_decodable(since, built_in.encode_before(&encoded));
            async { Ok(Outcome::of_reply(pending.result().await?.1)) }
        };
        let output = key.attempts().write(send).await?;
        if output.as_ref().is_ok_and(S::is_retryable) {
            key.forget(&self.0.runtime, send).await;
        }
        Ok(output.inspect_err(|refusal| self.0.note_refusal(&refusal.error)))
    }

    /// Submits an operator's correction, and returns its entry. This is public only for `raft-service`.
    #[doc(hidden)]
    pub async fn correct(&self, correction: Correction) -> Result<(LogIndex, Corrected), WriteError> {
        (S::INFO.check_correction)(&correction)
            .map_err(|it| WriteError::Rejected { reason: it.to_string() })?;
        let (since, command) = (correction.version, BuiltIn::Correct(Box::new(correction)));
        let (id, reply) = self.submit_decodable(since, command.encode_before(&[])).result().await?;
        Ok((id.index, Corrected::of_reply(&reply).ok_or(WriteError::Unknown)?))
    }
}
