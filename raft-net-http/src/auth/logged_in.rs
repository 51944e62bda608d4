//! The caller that the application's login has accepted.

use std::{any::Any, sync::Arc};

use actix_web::{HttpMessage, HttpRequest};
use raft_actor_protocol::{ApiError, error::ErrorKind};

/// An extension of a request. This type is public only for `raft-service`.
#[derive(Clone)]
pub struct LoggedIn {
    /// Owns the idempotency keys of the caller.
    pub id: Arc<[u8]>,
    caller: Arc<dyn Any + Send + Sync>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl LoggedIn {
    pub fn new(id: Arc<[u8]>, caller: impl Any + Send + Sync) -> LoggedIn {
        LoggedIn { id, caller: Arc::new(caller) }
    }

    pub fn of(request: &HttpRequest) -> Result<LoggedIn, ApiError> {
        LoggedIn::require(request.extensions().get())
    }

    pub fn require(found: Option<&LoggedIn>) -> Result<LoggedIn, ApiError> {
        let message = "the handler needs a caller, but no login runs before its route";
        found.cloned().ok_or_else(|| ApiError::new(ErrorKind::Unauthenticated, message))
    }

    pub fn caller<C: Any + Clone>(&self) -> Result<C, ApiError> {
        self.caller.downcast_ref().cloned().ok_or_else(|| {
            let wanted = std::any::type_name::<C>();
            let message = format!("the handler needs a {wanted}, but the login returns another type");
            ApiError::new(ErrorKind::Unsupported, message)
        })
    }
}
