//! Errors as answers.

use std::fmt;

use actix_web::{
    HttpResponse, ResponseError,
    http::{StatusCode, header::RETRY_AFTER},
};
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
        let mut response = HttpResponse::build(self.status_code());
        if self.status_code() == StatusCode::TOO_MANY_REQUESTS {
            response.insert_header((RETRY_AFTER, 1));
        }
        response.content_type(JSON).body(body)
    }
}

/// Lets handlers use `?` on the results of writes and reads.
impl<E: Into<ApiError>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure(error.into())
    }
}

#[cfg(test)]
mod tests {
    use raft_actor_protocol::error::ErrorKind;

    use super::*;

    #[test]
    fn status_429_says_when_to_retry() {
        let response = |kind| Failure(ApiError::new(kind, "")).error_response();
        assert_eq!(response(ErrorKind::Overloaded).headers().get(RETRY_AFTER).unwrap(), "1");
        assert_eq!(response(ErrorKind::Invalid).headers().get(RETRY_AFTER), None);
    }
}
