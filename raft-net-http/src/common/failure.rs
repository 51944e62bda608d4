//! Errors as answers.

use std::fmt;

use actix_web::{HttpResponse, ResponseError, http::StatusCode};
use raft_actor_protocol::{ApiError, requests::JSON};

/// An error that a route returns as JSON.
#[derive(Debug)]
pub struct Failure(pub ApiError);

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl ResponseError for Failure {
    fn status_code(&self) -> StatusCode {
        StatusCode::from_u16(self.0.error.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    fn error_response(&self) -> HttpResponse {
        // This type contains only text and numbers, so it can always be written as JSON.
        let body = serde_json::to_string(&self.0.body()).unwrap_or_default() + "\n";
        HttpResponse::build(self.status_code()).content_type(JSON).body(body)
    }
}

/// Lets handlers use `?` on the results of writes and reads.
impl<E: Into<ApiError>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure(error.into())
    }
}
