//! Serves the clients of 0.1.1. Only `api::output_of` calls this module.
//!
//! Two traces of 0.1.0 are part of the protocol, and stay with it: the entry kind `FIRST_LAYOUT_MEMBERSHIP`
//! in `wire`, and `HandshakeError::FirstRelease`.

use raft_actor::error::SessionError;
use raft_actor_protocol::{ApiError, error::Done};

/// The Rust client tracks its own attempts. In 0.1.1, it recognizes these errors only with `no`, and would
/// otherwise never replace an expired session.
pub(crate) fn refusal_for_rust_client(error: SessionError) -> ApiError {
    match error {
        SessionError::SessionExpired | SessionError::Forgotten => ApiError { done: Done::No, ..error.into() },
        _ => error.into(),
    }
}
