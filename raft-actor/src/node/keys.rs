//! Submits writes with an idempotency key.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::{Node, Shared};
use crate::{
    error::{SessionError, WriteError},
    runtime::Runtime as _,
    sessions::{KeyedRequest, SessionOutput, Sessions, built_in::BuiltIn, keys::KeyUse},
    state_machine::BatchStateMachine,
};

/// How long the status reports that a key was refused.
const REPORT_TIME: Duration = Duration::from_secs(60);

/// The time until which the status reports it.
#[derive(Default)]
pub(super) struct Refusals(AtomicU64);

impl<S: BatchStateMachine> Node<Sessions<S>> {
    /// Applies a command unless its key is known. This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub async fn write_keyed(
        &self,
        request: KeyedRequest,
        command: S::Command,
    ) -> Result<SessionOutput<S::Output>, WriteError> {
        let write = BuiltIn::Write(KeyUse::new(request, &self.0.config, false));
        let encoded = S::encode_command(&command).and_then(|it| write.encode_before(&it));
        let pending = self.submit_encoded(None, S::since(&command), encoded);
        drop(command);
        let (_, output) = pending.result().await?;
        self.0.note_refusal(&output);
        Ok(output)
    }
}

impl Shared {
    pub(crate) fn note_refusal<O>(&self, output: &SessionOutput<O>) {
        if let SessionOutput::Refused(SessionError::TooManyKeys) = output {
            self.key_refusals.0.store(self.runtime.now().after(REPORT_TIME).0, Ordering::Relaxed);
        }
    }

    pub(super) fn has_refused_keys(&self) -> bool {
        self.runtime.now().0 < self.key_refusals.0.load(Ordering::Relaxed)
    }
}
