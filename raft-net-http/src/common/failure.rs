//! Errors as answers.

use std::{fmt, time::Duration};

use actix_web::{
    HttpResponse, ResponseError,
    http::{StatusCode, header::RETRY_AFTER},
};
use raft_actor_protocol::{ApiError, error::Done, requests::JSON};

use super::current_request::CurrentRequest;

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
        Refusal::from(self.0.clone()).into_response()
    }
}

/// An error with the application's own reason, for which the released types have no field. This type is
/// public only for `raft-service`.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct Refusal {
    pub error: ApiError,
    pub reason: Option<&'static str>,
    /// For `Retry-After`, which is otherwise one second.
    pub wait: Option<Duration>,
    /// Whether the decoder has refused the body, whose form may explain why.
    pub is_undecodable: bool,
    /// Whether the application has created the error.
    pub is_own: bool,
    /// Replaces the status of the error's kind.
    pub status: Option<StatusCode>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl Refusal {
    pub fn into_response(self) -> HttpResponse {
        let Refusal { error, reason, wait, is_own, status, .. } = self;
        let mut failure = Failure(error);
        let status: StatusCode = status.unwrap_or(failure.status_code());
        // The client asks about its whole request, and the error knows only of the step that has failed.
        if failure.0.done == Done::No
            && CurrentRequest::get()
                .is_some_and(|it| !it.has_done_nothing(is_own && status.is_client_error()))
        {
            failure.0.done = Done::Maybe;
        }
        // This type contains only text and numbers, so it can always be written as JSON.
        let body = serde_json::to_string(&failure.0.body_with(reason)).unwrap_or_default() + "\n";
        let mut response = HttpResponse::build(status);
        if status == StatusCode::TOO_MANY_REQUESTS {
            response.insert_header((RETRY_AFTER, wait.map_or(1, |it| it.as_millis().div_ceil(1000) as u64)));
        }
        response.content_type(JSON).body(body)
    }

    /// For an error from code that runs before the request has any effect.
    pub(crate) fn not_done(mut self) -> Refusal {
        self.error.done = Done::No;
        self
    }
}

impl<E: Into<Failure>> From<E> for Refusal {
    fn from(error: E) -> Refusal {
        let error: ApiError = error.into().0;
        Refusal { error, reason: None, wait: None, is_undecodable: false, is_own: false, status: None }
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
