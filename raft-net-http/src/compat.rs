//! Serves the clients of 0.1.1, and recognizes an error that released types carry only as text. The callers
//! are `api::output_of`, `auth::tls` and `exit::code_for_refusal`.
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

/// `CredentialError` and `SettingsError` are released with text only, and can't gain a kind or a source.
pub(crate) const NOT_VALID_YET: &str = "the certificate is not valid yet";

/// The end of any other error that a restart can heal.
pub(crate) const MAY_SUCCEED_LATER: &str = "; a later attempt may succeed";

pub(crate) fn is_temporary(reason: &str) -> bool {
    reason.contains(NOT_VALID_YET) || reason.contains(MAY_SUCCEED_LATER)
}
