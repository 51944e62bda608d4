//! The error of writes and reads, which handlers return as JSON.

use std::{fmt, time::Duration};

use actix_web::{HttpResponse, ResponseError, http::StatusCode};
use raft_actor::{FeedError, ReadError, WriteError, internal::without_panic_text};
use raft_actor_client::{
    ApiError,
    error::{Done, ErrorKind},
};
use raft_net_http::{api::Failure, internal::Refusal};

/// Why a request has failed. If a handler returns it, the client gets the same status and JSON body as from
/// the routes under `/raft/v1/`.
///
/// Unlike theirs, the body lacks the text of a panic, which can contain secrets. `to_string()` includes it.
///
/// ```
/// # #[derive(serde::Serialize, serde::Deserialize)] struct Taken;
/// # type Seats = raft_service::Interface<String, Result<(), Taken>>;
/// use raft_service::{Error, ErrorKind, Service};
///
/// async fn hold(raft: Service<Seats>, seat: String) -> Result<&'static str, Error> {
///     // `?` passes on a failure of the cluster. A refusal by `apply` is in the output.
///     match raft.write(seat).await? {
///         Ok(()) => Ok("held"),
///         Err(Taken) => Err(Error::new(ErrorKind::Conflict, "the seat is taken").with_reason("taken")),
///     }
/// }
/// ```
#[derive(Debug)]
pub struct Error {
    failure: Failure,
    /// Whether the application has chosen the message.
    is_own: bool,
    reason: Option<&'static str>,
    wait: Option<Duration>,
    /// Replaces the status of the kind. Released clients could not decode a new kind.
    status: Option<StatusCode>,
}

impl Error {
    /// Creates an error of your own. The kind determines the HTTP status.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        ApiError::new(kind, message).into()
    }

    /// Creates an error with status 422 and the kind `Invalid`, for a well-formed request that breaks a rule.
    pub fn unprocessable(message: impl Into<String>) -> Error {
        Error { status: Some(StatusCode::UNPROCESSABLE_ENTITY), ..Error::new(ErrorKind::Invalid, message) }
    }

    /// Sets the field `reason` of the response, such as `room_taken`. A client can then tell errors of one
    /// kind apart without their messages. Avoid the names of [`Reason`](raft_actor_client::Reason).
    #[must_use]
    pub fn with_reason(self, reason: &'static str) -> Error {
        Error { reason: Some(reason), ..self }
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.failure.0.error
    }

    /// Returns whether the write was applied. After [`Done::Maybe`], retry only with a key or in a session. A
    /// failed read also has that value. The response to the client also covers the handler's earlier writes.
    pub fn done(&self) -> Done {
        self.failure.0.done
    }

    /// Returns whether the framework has refused a request, and not the application.
    pub(crate) fn is_misuse(&self) -> bool {
        self.kind() == ErrorKind::Invalid && !self.is_own
    }

    pub(crate) fn of(Refusal { error, reason, wait, .. }: Refusal) -> Error {
        Error { failure: Failure(error), is_own: false, reason, wait, status: None }
    }

    pub(crate) fn for_client(&self) -> Refusal {
        let error = ApiError { message: self.message_for_client(), ..self.failure.0.clone() };
        let Error { is_own, reason, wait, status, .. } = *self;
        Refusal { is_own, reason, wait, status, ..error.into() }
    }

    pub(crate) fn message_for_client(&self) -> String {
        if self.is_own { self.failure.0.message.clone() } else { without_panic_text(&self.failure.0.message) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.failure.fmt(f)
    }
}

impl std::error::Error for Error {}

impl ResponseError for Error {
    fn status_code(&self) -> StatusCode {
        self.status.unwrap_or(self.failure.status_code())
    }

    fn error_response(&self) -> HttpResponse {
        self.for_client().into_response()
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error { failure, is_own: false, reason: None, wait: None, status: None }
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Error {
        Error { is_own: true, ..Failure(error).into() }
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Error {
        Failure::from(error).into()
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        // The handler may have written before it read, so its client must not take this as proof for a retry.
        Failure(ApiError { done: Done::Maybe, ..error.into() }).into()
    }
}

impl From<FeedError> for Error {
    fn from(error: FeedError) -> Error {
        match error {
            FeedError::Read(error) => error.into(),
            error => {
                let error = ApiError::new(ErrorKind::Conflict, error.to_string());
                Failure(ApiError { done: Done::Maybe, ..error }).into()
            }
        }
    }
}
