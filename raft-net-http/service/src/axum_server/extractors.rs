//! The extractors and responses of this crate in the handlers of axum. They share their rules with actix-web.

use actix_web::{
    ResponseError,
    body::MessageBody,
    http::header::{HeaderMap, HeaderName, HeaderValue},
};
use axum::{
    body::{Body, Bytes},
    extract::{FromRequest, FromRequestParts, OriginalUri, Request},
    http::{StatusCode, header::CONTENT_TYPE, request::Parts},
    response::{IntoResponse, Response},
};
use raft_actor_client::requests::{IDEMPOTENCY_KEY_HEADER, JSON};
use raft_net_http::api::{KeyHeader, from_json_within};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::Error,
    event_stream::{EventStream, HEADERS, LAST_EVENT_ID, LastEventId},
    idempotency_key::IdempotencyKey,
    session::Session,
    strict_json::StrictJson,
};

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

impl<T: Sync> FromRequestParts<T> for IdempotencyKey {
    type Rejection = Error;

    async fn from_request_parts(request: &mut Parts, _: &T) -> Result<IdempotencyKey, Error> {
        let values = request.headers.get_all(IDEMPOTENCY_KEY_HEADER).into_iter().map(|it| it.as_bytes());
        // A nested router sees only the end of the path.
        let uri = request.extensions.get::<OriginalUri>().map_or(&request.uri, |original| &original.0);
        let route = [request.method.as_str(), uri.path(), uri.query().unwrap_or_default()];
        IdempotencyKey::new(KeyHeader::read(values)?, route)
    }
}

impl<S: Send + Sync, T: Serialize + DeserializeOwned> FromRequest<S> for StrictJson<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<StrictJson<T>, Response> {
        let setting = request.extensions().get().copied();
        let body: Bytes = Bytes::from_request(request, state).await.map_err(IntoResponse::into_response)?;
        from_json_within(setting, &body)
            .map(StrictJson)
            .map_err(|failure| Error::from(failure).into_response())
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

impl<T: Sync> FromRequestParts<T> for LastEventId {
    type Rejection = Error;

    async fn from_request_parts(request: &mut Parts, _: &T) -> Result<LastEventId, Error> {
        let header = request.headers.get(LAST_EVENT_ID).map(|value| value.as_bytes());
        LastEventId::read(header, request.uri.query().unwrap_or_default())
    }
}

impl IntoResponse for EventStream {
    fn into_response(self) -> Response {
        (HEADERS, Body::from_stream(self.0)).into_response()
    }
}
