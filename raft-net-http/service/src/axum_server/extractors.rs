//! [`Session`] and [`Error`] in the handlers of axum. Both convert to actix-web, which has the rules.

use actix_web::{
    ResponseError,
    body::MessageBody,
    http::header::{HeaderMap, HeaderName, HeaderValue},
};
use axum::{
    extract::FromRequestParts,
    http::{StatusCode, header::CONTENT_TYPE, request::Parts},
    response::{IntoResponse, Response},
};
use raft_actor_client::requests::JSON;

use crate::{error::Error, session::Session};

impl<T: Sync> FromRequestParts<T> for Session {
    type Rejection = Error;

    async fn from_request_parts(request: &mut Parts, _: &T) -> Result<Session, Error> {
        let mut headers = HeaderMap::new();
        for (name, value) in request.headers.iter().filter(|(name, _)| name.as_str().starts_with("raft-")) {
            if let (Ok(name), Ok(value)) =
                (HeaderName::try_from(name.as_str()), HeaderValue::from_bytes(value.as_bytes()))
            {
                headers.append(name, value);
            }
        }
        Session::read(&headers)
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.kind().http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        // The body is a string, so it is complete.
        let body = self.error_response().into_body().try_into_bytes().unwrap_or_default();
        (status, [(CONTENT_TYPE, JSON)], body).into_response()
    }
}
