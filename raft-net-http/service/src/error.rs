//! The error of writes and reads, which handlers return as JSON.

use std::fmt;

use actix_web::{HttpResponse, ResponseError, http::StatusCode};
use raft_actor::{FeedError, ReadError, WriteError};
use raft_actor_client::{
    ApiError,
    error::{Done, ErrorKind},
};
use raft_net_http::api::Failure;

/// Why a request has failed. If a handler returns it, the client gets the same status and JSON body as from
/// the routes under `/raft/v1/`.
#[derive(Debug)]
pub struct Error(Failure);

impl Error {
    /// Creates an error of your own. The kind determines the HTTP status.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        ApiError::new(kind, message).into()
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.0.error
    }

    /// Returns whether the write was applied. After [`Done::Maybe`], retry only in a session. A failed read
    /// also has that value. The result says nothing about earlier writes of a handler.
    pub fn done(&self) -> Done {
        self.0.0.done
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Error {}

impl ResponseError for Error {
    fn status_code(&self) -> StatusCode {
        self.0.status_code()
    }

    fn error_response(&self) -> HttpResponse {
        self.0.error_response()
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error(failure)
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Error {
        Error(error.into())
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Error {
        Error(error.into())
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        // The handler may have written before it read, so its client must not take this as proof for a retry.
        ApiError { done: Done::Maybe, ..error.into() }.into()
    }
}

impl From<FeedError> for Error {
    fn from(error: FeedError) -> Error {
        match error {
            FeedError::Read(error) => error.into(),
            error => {
                ApiError { done: Done::Maybe, ..ApiError::new(ErrorKind::Conflict, error.to_string()) }.into()
            }
        }
    }
}
