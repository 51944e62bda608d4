//! The extractors and responses of this crate in the handlers of axum. They share their rules with actix-web.

use std::sync::Arc;

use actix_web::{
    ResponseError,
    body::MessageBody,
    http::header::{HeaderMap, HeaderName, HeaderValue},
};
use axum::{
    RequestExt,
    body::{Body, Bytes, HttpBody},
    extract::{
        DefaultBodyLimit, FromRequest, FromRequestParts, OptionalFromRequestParts, OriginalUri, Request,
    },
    http::{
        StatusCode,
        header::{CONTENT_LENGTH, CONTENT_TYPE},
        request::Parts,
    },
    response::{IntoResponse, Response},
};
use raft_actor_client::requests::{IDEMPOTENCY_KEY_HEADER, JSON};
use raft_net_http::internal::{BodyHash, JsonRules, KeyHeader, LoggedIn, incomplete};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::Error,
    event_stream::{EventStream, HEADERS, LAST_EVENT_ID, LastEventId},
    first_write::FirstWrites,
    idempotency_key::IdempotencyKey,
    login::{Caller, Identity},
    session::Session,
    strict_json::{ENCODING, StrictJson, refuse_foreign_form},
};

impl<T: Sync, C: Identity> FromRequestParts<T> for Caller<C> {
    type Rejection = Error;

    async fn from_request_parts(request: &mut Parts, _: &T) -> Result<Caller<C>, Error> {
        Ok(Caller(LoggedIn::require(request.extensions.get())?.caller()?))
    }
}

impl<T: Sync> FromRequestParts<T> for Session {
    type Rejection = Error;

    async fn from_request_parts(request: &mut Parts, _: &T) -> Result<Session, Error> {
        let mut headers = HeaderMap::new();
        let is_needed = |name: &str| name.starts_with("raft-") || name == IDEMPOTENCY_KEY_HEADER;
        for (name, value) in request.headers.iter().filter(|(name, _)| is_needed(name.as_str())) {
            if let (Ok(name), Ok(value)) =
                (HeaderName::try_from(name.as_str()), HeaderValue::from_bytes(value.as_bytes()))
            {
                headers.append(name, value);
            }
        }
        Ok(Session::read(&headers)?)
    }
}

impl<T: Sync> FromRequestParts<T> for IdempotencyKey {
    type Rejection = Error;

    async fn from_request_parts(request: &mut Parts, _: &T) -> Result<IdempotencyKey, Error> {
        let body = request.extensions.get_or_insert_default::<BodyHash>().clone();
        let writes = request.extensions.get_or_insert_default::<Arc<FirstWrites>>().clone();
        let values = request.headers.get_all(IDEMPOTENCY_KEY_HEADER).into_iter().map(|it| it.as_bytes());
        // A nested router sees only the end of the path.
        let uri = request.extensions.get::<OriginalUri>().map_or(&request.uri, |original| &original.0);
        let route = [request.method.as_str(), uri.path(), uri.query().unwrap_or_default()];
        IdempotencyKey::new(KeyHeader::read(values)?, route, body, writes, request.extensions.get())
    }
}

impl<T: Sync> OptionalFromRequestParts<T> for IdempotencyKey {
    type Rejection = Error;

    async fn from_request_parts(request: &mut Parts, state: &T) -> Result<Option<IdempotencyKey>, Error> {
        if !request.headers.contains_key(IDEMPOTENCY_KEY_HEADER) {
            return Ok(None);
        }
        <IdempotencyKey as FromRequestParts<T>>::from_request_parts(request, state).await.map(Some)
    }
}

impl<S: Send + Sync, T: Serialize + DeserializeOwned> FromRequest<S> for StrictJson<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<StrictJson<T>, Response> {
        refuse_foreign_form(&|name| request.headers().get(name).map(|it| it.as_bytes()))
            .map_err(IntoResponse::into_response)?;
        let (extensions, encoding) = (request.extensions(), request.headers().get(ENCODING).cloned());
        let rules = JsonRules {
            body_bytes_max: extensions.get().copied(),
            upload: extensions.get().cloned(),
            hash: extensions.get().cloned(),
        };
        let request: Request = limited(request).map_err(IntoResponse::into_response)?;
        let body: Bytes = Bytes::from_request(request, state).await.map_err(|rejection| {
            let is_too_large = rejection.status() == StatusCode::PAYLOAD_TOO_LARGE;
            Error::from(incomplete(is_too_large, &rejection)).into_response()
        })?;
        let value = rules.read(&body, encoding.as_ref().map(|it| it.as_bytes())).await;
        value.map(StrictJson).map_err(|failure| Error::from(failure).into_response())
    }
}

/// Applies the route's limit. Unlike actix-web, axum would wait for a body whose declared length exceeds it.
fn limited(request: Request) -> Result<Request, Error> {
    let mut request: Request = request.with_limited_body();
    // Within a second limit, axum would not recognize the error of the first.
    DefaultBodyLimit::disable().apply(&mut request);
    let declared: Option<u64> =
        request.headers().get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    // Only this hint reveals the limit. It is exact if a middleware has read the body, and maybe replaced it.
    let hint = request.body().size_hint();
    match hint.upper().filter(|_| hint.exact().is_none()).zip(declared) {
        Some((limit, declared)) if declared > limit => Err(incomplete(true, &declared).into()),
        _ => Ok(request),
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.status_code().as_u16()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let response = self.error_response();
        let retry = response.headers().get("retry-after").and_then(|it| it.to_str().ok());
        let retry = retry.map(|seconds| [("retry-after", seconds.to_owned())]);
        // The body is a string, so it is complete.
        let body = response.into_body().try_into_bytes().unwrap_or_default();
        (status, [(CONTENT_TYPE, JSON)], retry, body).into_response()
    }
}

impl<T: Sync> FromRequestParts<T> for LastEventId {
    type Rejection = Error;

    async fn from_request_parts(request: &mut Parts, _: &T) -> Result<LastEventId, Error> {
        let values = request.headers.get_all(LAST_EVENT_ID).into_iter().map(|value| value.as_bytes());
        LastEventId::read(values, request.uri.query().unwrap_or_default(), request.extensions.get())
    }
}

impl IntoResponse for EventStream {
    fn into_response(self) -> Response {
        (HEADERS, Body::from_stream(self.0)).into_response()
    }
}
