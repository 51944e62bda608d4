//! Error responses, with the HTTP status, gRPC code and message that etcd uses.

use std::fmt;

use actix_web::{HttpResponse, ResponseError, http::StatusCode};
use raft_actor::{
    error::{ReadError, SessionError, WriteError},
    membership::{ChangeError, MembershipError, TransferError},
};
use serde::Serialize;

use super::response;
use crate::store::StoreError;

/// An error response.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    /// The gRPC status code.
    pub(crate) code: u8,
    pub(crate) text: String,
    /// Whether the request may have been carried out.
    pub(crate) is_unknown: bool,
}

impl ApiError {
    fn new(status: StatusCode, code: u8, text: impl Into<String>) -> ApiError {
        ApiError { status, code, text: text.into(), is_unknown: false }
    }

    /// Converts an error that occurs when the request may already have changed something.
    pub(super) fn maybe_done(error: impl Into<ApiError>) -> ApiError {
        ApiError { is_unknown: true, ..error.into() }
    }

    /// The request is invalid.
    pub(crate) fn invalid(text: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, 3, text)
    }

    /// The request body exceeds the size limit.
    pub(super) fn too_large() -> ApiError {
        ApiError::invalid("etcdserver: request is too large")
    }

    /// The path does not exist.
    pub(super) fn not_found() -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, 5, "Not Found")
    }

    /// The path exists, but does not support this method.
    pub(super) fn method_not_allowed() -> ApiError {
        ApiError::new(StatusCode::METHOD_NOT_ALLOWED, 12, "Method Not Allowed")
    }

    /// The node cannot handle the request now.
    pub(crate) fn unavailable(text: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, 14, text)
    }

    /// There is a bug in this service.
    pub(super) fn internal(text: impl Into<String>) -> ApiError {
        ApiError::maybe_done(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, 13, text))
    }

    pub(super) fn no_leader() -> ApiError {
        ApiError::unavailable("etcdserver: no leader")
    }

    pub(super) fn overloaded() -> ApiError {
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, 8, "etcdserver: too many requests")
    }

    /// The outcome is unknown. Clients of etcd ask the next node only after code 14.
    pub(super) fn timed_out() -> ApiError {
        ApiError { is_unknown: true, ..ApiError::unavailable("etcdserver: request timed out") }
    }

    pub(super) fn member_not_found() -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, 5, "etcdserver: member not found")
    }

    pub(super) fn bad_member_urls() -> ApiError {
        ApiError::invalid("etcdserver: given member URLs are invalid")
    }

    pub(super) fn peer_urls_exist() -> ApiError {
        ApiError::precondition("etcdserver: Peer URLs already exists")
    }

    pub(super) fn not_a_learner() -> ApiError {
        ApiError::precondition("etcdserver: can only promote a learner member")
    }

    /// The state of the cluster does not allow the operation.
    pub(super) fn precondition(text: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, 9, text)
    }

    pub(super) fn stopped() -> ApiError {
        ApiError::unavailable("etcdserver: server stopped")
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> ApiError {
        let (status, code) = match error {
            StoreError::LeaseNotFound => (StatusCode::NOT_FOUND, 5),
            StoreError::LeaseExists => (StatusCode::BAD_REQUEST, 9),
            StoreError::FutureRevision | StoreError::Compacted | StoreError::TtlTooLarge => {
                (StatusCode::BAD_REQUEST, 11)
            }
            StoreError::NoSpace => (StatusCode::TOO_MANY_REQUESTS, 8),
            StoreError::Corrupt => (StatusCode::INTERNAL_SERVER_ERROR, 15),
            StoreError::EmptyKey
            | StoreError::ValueProvided
            | StoreError::LeaseProvided
            | StoreError::KeyNotFound
            | StoreError::DuplicateKey
            | StoreError::TooManyOperations
            | StoreError::TooManyKeys
            | StoreError::AnswerTooLarge => (StatusCode::BAD_REQUEST, 3),
        };
        ApiError::new(status, code, error.to_string())
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> ApiError {
        match error {
            WriteError::NotLeader { .. } => ApiError::no_leader(),
            WriteError::Overloaded => ApiError::overloaded(),
            WriteError::TooLarge { .. } => ApiError::invalid("etcdserver: request is too large"),
            WriteError::Stopped => ApiError::stopped(),
            WriteError::Unreachable { reason } => ApiError::unavailable(reason),
            WriteError::NotYet { .. } | WriteError::Malformed | WriteError::Rejected { .. } => {
                ApiError::invalid(error.to_string())
            }
            // For an unknown outcome, and for variants that a later version may add.
            _ => ApiError::timed_out(),
        }
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> ApiError {
        let (status, code, text) = match error {
            SessionError::SessionExpired => (StatusCode::NOT_FOUND, 5, "etcdserver: session not found"),
            SessionError::Forgotten => {
                (StatusCode::BAD_REQUEST, 11, "etcdserver: sequence is too old, its answer is forgotten")
            }
            SessionError::AnswerGone => (
                StatusCode::BAD_REQUEST,
                11,
                "etcdserver: the write was applied, but its answer was too large to keep",
            ),
            SessionError::TooManySessions => (
                StatusCode::TOO_MANY_REQUESTS,
                8,
                "etcdserver: too many sessions are in use; try again later, or write without a session",
            ),
            _ => (
                StatusCode::TOO_MANY_REQUESTS,
                8,
                "etcdserver: sequence is too far ahead; wait for earlier writes",
            ),
        };
        let is_unknown = !matches!(error, SessionError::TooManySessions | SessionError::TooFarAhead);
        ApiError { is_unknown, ..ApiError::new(status, code, text) }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> ApiError {
        match error {
            ReadError::NotLeader { .. } => ApiError::no_leader(),
            ReadError::Overloaded => ApiError::overloaded(),
            ReadError::Stopped => ApiError::stopped(),
            ReadError::Unreachable { reason } => ApiError::unavailable(format!("etcdserver: {reason}")),
            _ => ApiError::timed_out(),
        }
    }
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> ApiError {
        match error {
            ChangeError::NotLeader { .. } => ApiError::no_leader(),
            ChangeError::NotReady | ChangeError::InProgress => {
                ApiError::new(StatusCode::SERVICE_UNAVAILABLE, 14, format!("etcdserver: {error}"))
            }
            ChangeError::Invalid(MembershipError::NotAMember(_)) => ApiError::member_not_found(),
            ChangeError::Invalid(MembershipError::AlreadyAMember(_)) => {
                ApiError::precondition("etcdserver: member ID already exist")
            }
            ChangeError::Lagging { .. } | ChangeError::Unresponsive { .. } => ApiError::precondition(
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            ChangeError::NoQuorum { .. }
            | ChangeError::NoState
            | ChangeError::Invalid(MembershipError::NoVoters) => ApiError::precondition(
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            ChangeError::Invalid(error) => ApiError::invalid(format!("etcdserver: {error}")),
            ChangeError::Stopped => ApiError::stopped(),
            // For an unknown outcome, and for variants that a later version may add.
            _ => ApiError::timed_out(),
        }
    }
}

impl From<TransferError> for ApiError {
    fn from(error: TransferError) -> ApiError {
        match error {
            TransferError::NotLeader { .. } => ApiError::precondition("etcdserver: not leader"),
            TransferError::NotAVoter(_) | TransferError::Witness(_) | TransferError::PriorityZero(_) => {
                ApiError::precondition("etcdserver: bad leader transferee")
            }
            TransferError::Stopped => ApiError::maybe_done(ApiError::stopped()),
            TransferError::TimedOut(_) => {
                ApiError::maybe_done(ApiError::unavailable(format!("etcdserver: {error}")))
            }
            _ => ApiError::unavailable(format!("etcdserver: leadership was not transferred: {error}")),
        }
    }
}

impl From<actix_web::Error> for ApiError {
    /// Converts the error of a request body that could not be read.
    fn from(error: actix_web::Error) -> ApiError {
        match error.as_response_error().status_code() {
            StatusCode::PAYLOAD_TOO_LARGE => ApiError::too_large(),
            _ => ApiError::invalid(error.to_string()),
        }
    }
}

impl ApiError {
    /// Returns the error as the last message of a stream.
    pub(super) fn to_message(&self) -> String {
        response::json(&serde_json::json!({ "error": {
            "grpc_code": self.code,
            "http_code": self.status.as_u16(),
            "http_status": self.status.canonical_reason(),
            "message": self.text,
        }}))
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        self.status
    }

    fn error_response(&self) -> HttpResponse {
        #[derive(Serialize)]
        struct ErrorJson<'a> {
            // Older clients read `error`, newer clients read `message`.
            error: &'a str,
            code: u8,
            message: &'a str,
            /// Only our own client reads this field: after `maybe`, it does not repeat a write. It also
            /// assumes `maybe` for status 500, unless the field says `no`.
            #[serde(skip_serializing_if = "Option::is_none")]
            done: Option<&'a str>,
        }
        let done = match self.is_unknown {
            true => Some("maybe"),
            false => (self.status == StatusCode::INTERNAL_SERVER_ERROR).then_some("no"),
        };
        let body = ErrorJson { error: &self.text, code: self.code, message: &self.text, done };
        let mut answer = HttpResponse::build(self.status);
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            answer.insert_header(("retry-after", 1));
        }
        answer.content_type("application/json").body(response::json(&body))
    }
}
