//! The request that a task serves: its idempotency key, and what its writes have done so far.
//!
//! The types here are public only for `raft-service`.
#![allow(missing_docs, reason = "the types are no part of the stable API")]

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
};

use actix_web::http::{Method, Uri, header::HeaderValue};
use tokio::{sync::Mutex, task::futures::TaskLocalFuture};

tokio::task_local! {
    static CURRENT: Option<Arc<CurrentRequest>>;
}

/// Whose keys a request uses.
pub enum KeyOwner {
    /// The id of a login.
    User(Arc<[u8]>),
    /// All callers that have a role, or that need none on this node.
    Trusted,
    /// The route is open or public.
    Nobody,
}

/// The header `Idempotency-Key`, and what identifies a retry.
pub struct RequestKey {
    /// The first two values of the header.
    pub values: [Option<HeaderValue>; 2],
    pub method: Method,
    pub uri: Uri,
    pub owner: KeyOwner,
    /// The number of plain writes that have a final result.
    pub writes: Mutex<u64>,
    /// That number when the handler has first taken the key itself.
    pub extracted_after: OnceLock<u64>,
}

/// What a write is known to have done.
#[derive(Clone, Copy)]
pub enum WriteEffect {
    Nothing,
    /// The application may have refused the command.
    Refusal,
    Change,
}

#[derive(Default)]
pub struct CurrentRequest {
    pub key: Option<RequestKey>,
    has_written: AtomicBool,
    /// The writes that were or may be applied, including the refusals.
    applied: AtomicU64,
    refusals: AtomicU64,
}

impl CurrentRequest {
    pub(crate) fn new(key: Option<RequestKey>) -> Arc<CurrentRequest> {
        Arc::new(CurrentRequest { key, ..CurrentRequest::default() })
    }

    pub fn get() -> Option<Arc<CurrentRequest>> {
        CURRENT.try_with(Option::clone).ok()?
    }

    pub fn scope<F: Future>(
        request: Option<Arc<CurrentRequest>>,
        handler: F,
    ) -> TaskLocalFuture<Option<Arc<CurrentRequest>>, F> {
        CURRENT.scope(request, handler)
    }

    /// Until its end, a write counts as applied, because its caller can stop waiting.
    pub fn begin_write(&self) {
        self.has_written.store(true, SeqCst);
        self.applied.fetch_add(1, SeqCst);
    }

    pub fn end_write(&self, effect: WriteEffect) {
        match effect {
            WriteEffect::Nothing => _ = self.applied.fetch_sub(1, SeqCst),
            WriteEffect::Refusal => _ = self.refusals.fetch_add(1, SeqCst),
            WriteEffect::Change => {}
        }
    }

    pub(crate) fn has_written(&self) -> bool {
        self.has_written.load(SeqCst)
    }

    /// Returns whether an error may say that the request has done nothing. With `is_refusal`, the handler has
    /// chosen a status 4xx, which can stand for the output of its only write.
    pub(crate) fn has_done_nothing(&self, is_refusal: bool) -> bool {
        match self.applied.load(SeqCst) {
            0 => true,
            1 => is_refusal && self.refusals.load(SeqCst) == 1,
            _ => false,
        }
    }
}
