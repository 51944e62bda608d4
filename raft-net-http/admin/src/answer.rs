//! Converts requests and answers to JSON, and errors to answers.

use actix_web::web::{self, Bytes};
use raft_actor::membership::{ChangeError, TransferError};
use raft_actor_protocol::error::{ApiError, Done, ErrorKind};
pub(crate) use raft_net_http::api::Failure;
use serde::{Serialize, de::DeserializeOwned};

/// The answer of a route.
pub(crate) type Answer<T> = Result<web::Json<T>, Failure>;

/// Parses a request body, regardless of its content type. If it is empty, all fields have their defaults.
pub(crate) fn parse<T: DeserializeOwned + Default>(body: &Bytes) -> Result<T, Failure> {
    if body.trim_ascii().is_empty() {
        return Ok(T::default());
    }
    let parsed = serde_json::from_slice(body);
    parsed.map_err(|error| {
        let message = format!("the body is not a valid request: {error}");
        Failure(ApiError::new(ErrorKind::Invalid, message))
    })
}

pub(crate) fn json(value: &impl Serialize) -> String {
    // This fails only for maps with keys that are neither strings nor numbers, and answers contain none.
    serde_json::to_string(value).expect("answers consist of strings, numbers and lists")
}

pub(crate) fn change_error(error: ChangeError) -> ApiError {
    let kind = match error {
        ChangeError::NotLeader { .. }
        | ChangeError::NotReady
        | ChangeError::InProgress
        | ChangeError::Stopped => ErrorKind::Unavailable,
        ChangeError::Invalid(_) => ErrorKind::Invalid,
        ChangeError::Lagging { .. }
        | ChangeError::Unresponsive { .. }
        | ChangeError::NoQuorum { .. }
        | ChangeError::FailedCommand { .. }
        | ChangeError::NoState => ErrorKind::Conflict,
        // For an unknown outcome, and for variants that a later version may add.
        _ => ErrorKind::Unknown,
    };
    let leader = if let ChangeError::NotLeader { leader } = error { leader } else { None };
    ApiError::new(kind, error.to_string()).with_leader(leader)
}

pub(crate) fn transfer_error(error: TransferError) -> ApiError {
    let kind = match error {
        TransferError::NotLeader { .. } | TransferError::TimedOut(_) | TransferError::Stopped => {
            ErrorKind::Unavailable
        }
        // The named node can't lead, or no other voter responds.
        _ => ErrorKind::Conflict,
    };
    let leader = if let TransferError::NotLeader { leader } = error { leader } else { None };
    // The successor may already have been told to start its election.
    let done = if matches!(error, TransferError::TimedOut(_) | TransferError::Stopped) {
        Done::Maybe
    } else {
        Done::No
    };
    ApiError { done, ..ApiError::new(kind, error.to_string()).with_leader(leader) }
}
