//! The formats of requests and answers: JSON for people, and the two encodings for programs.

use std::fmt;

use actix_web::{
    HttpMessage, HttpRequest, HttpResponse,
    http::{StatusCode, header::HeaderValue},
    web::Bytes,
};
use raft_actor::internal::{PostcardError, request_fingerprint};
use raft_actor::{BatchStateMachine, Encoding};
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    requests::{JSON, MESSAGE_PACK, POSTCARD},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Body, Failure,
    budget::{Budget, Limited},
    invalid,
    json_fields::{self, wrong_value::explain},
    unread_forms::{self, unreadable},
    uploads::Upload,
    whole_floats,
};
use crate::common::body_hash::BodyHash;
use crate::{
    common::media::{BYTE_ORDER_MARK, JSON_LINES},
    server::guard::BodyBytesMax,
};

#[derive(Clone, Copy)]
pub(super) enum Format {
    Json,
    Postcard,
    MessagePack,
}

impl Format {
    /// Returns the format that the content type names.
    pub(super) fn of(request: &HttpRequest) -> Result<Format, Failure> {
        match request.content_type() {
            JSON => Ok(Format::Json),
            POSTCARD => Ok(Format::Postcard),
            MESSAGE_PACK => Ok(Format::MessagePack),
            other => {
                let message = format!(
                    "the content type is {other:?}, but must be {JSON} or {POSTCARD}, or {JSON_LINES} for a \
                     batch; with curl, use --json"
                );
                Err(ApiError::new(ErrorKind::ContentType, message).into())
            }
        }
    }

    pub(super) fn is_json(self) -> bool {
        matches!(self, Format::Json)
    }

    /// Decodes a command or a query. An application with MessagePack can add fields, so a node that is not
    /// upgraded yet must not ignore one.
    pub(super) fn read_for<S: BatchStateMachine, T: Serialize + DeserializeOwned>(
        self,
        body: &[u8],
    ) -> Result<T, Failure> {
        match self {
            Format::Json if S::ENCODING != Encoding::Postcard => strict_json(body),
            _ => self.read(body),
        }
    }

    pub(super) fn decode<T: Serialize + DeserializeOwned>(
        self,
        request: &HttpRequest,
        body: Body,
    ) -> Result<T, Failure> {
        let body = complete(body)?;
        let decoded = Budget::of(request, body.len()).spend_on(body.len(), || self.read(&body));
        decoded.or_else(|failure| unread_forms::check(request, self.is_json(), &body).and(Err(failure)))
    }

    fn read<T: Serialize + DeserializeOwned>(self, body: &[u8]) -> Result<T, Failure> {
        let decoded: Result<Limited<T>, String> = match self {
            Format::Json => serde_json::from_slice(body).map_err(|error| explain(body, &error)),
            Format::MessagePack => {
                Encoding::MessagePack.decode_request(body).map_err(|error| error.to_string())
            }
            Format::Postcard => {
                postcard::from_bytes_exact(body).map_err(|it| PostcardError::from(it).to_string())
            }
        };
        decoded.map(|Limited(value)| value).map_err(|error| unreadable(&error))
    }

    /// Fails if the format can't represent the value.
    pub(super) fn encode(self, value: &impl Serialize) -> Result<Vec<u8>, String> {
        match self {
            Format::Json => serde_json::to_vec(value).map_err(|error| error.to_string()),
            Format::Postcard => postcard::to_vec(value).map_err(|it| PostcardError::from(it).to_string()),
            Format::MessagePack => {
                Ok(Encoding::MessagePack.encode(value).map_err(|error| error.to_string())?.into())
            }
        }
    }

    pub(super) fn response(self, mut body: Vec<u8>) -> HttpResponse {
        let content_type = match self {
            Format::Json => {
                body.push(b'\n');
                JSON
            }
            Format::Postcard => POSTCARD,
            Format::MessagePack => MESSAGE_PACK,
        };
        HttpResponse::Ok().content_type(HeaderValue::from_static(content_type)).body(body)
    }
}

/// How a server decodes the JSON for a handler of the application. This type is public only for
/// `raft-service`.
#[derive(Default)]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct JsonRules {
    pub body_bytes_max: Option<BodyBytesMax>,
    pub upload: Option<Upload>,
    /// Set if the request has an idempotency key.
    pub hash: Option<BodyHash>,
}

impl JsonRules {
    /// Waits for memory, and decodes a body. `encoding` is its header `Content-Encoding`.
    pub async fn read<T: Serialize + DeserializeOwned>(
        self,
        body: &[u8],
        encoding: Option<&[u8]>,
    ) -> Result<T, Failure> {
        if let Some(upload) = &self.upload {
            upload.reserve(body.len()).await?;
        }
        let hash: Option<BodyHash> = self.hash.clone();
        let value: T = self.decode(body, encoding)?;
        if let Some(hash) = hash {
            hash.set(body);
            let _ = request_fingerprint(&value).map(|value| hash.value().set(value));
        }
        Ok(value)
    }

    fn decode<T: Serialize + DeserializeOwned>(
        self,
        body: &[u8],
        encoding: Option<&[u8]>,
    ) -> Result<T, Failure> {
        let budget = Budget::new(self.body_bytes_max, body.len(), self.upload);
        let json = body.strip_prefix(BYTE_ORDER_MARK).unwrap_or(body);
        let decoded = budget.spend_on(body.len(), || whole_floats::decode(json, &strict_json));
        decoded.or_else(|failure| unread_forms::check_body(encoding, true, json).and(Err(failure)))
    }
}

fn strict_json<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let value: Limited<T> =
        serde_json::from_slice(body).map_err(|error| unreadable(&explain(body, &error)))?;
    let Some(field) = json_fields::first_ignored(body, &value) else { return Ok(value.0) };
    let message = format!(
        "the field {field:.200?} is unknown; check its spelling, or retry once all servers support it"
    );
    Err(invalid(message).into())
}

/// Returns the body, or the error of our routes. This function is public only for `raft-service`.
pub fn complete(body: Body) -> Result<Bytes, ApiError> {
    body.map_err(|error| {
        incomplete(error.as_response_error().status_code() == StatusCode::PAYLOAD_TOO_LARGE, &error)
    })
}

/// Returns the error for a body that has not arrived. This function is public only for `raft-service`.
pub fn incomplete(is_too_large: bool, cause: &dyn fmt::Display) -> ApiError {
    let message = "the request is too large; split it, or raise `body_bytes_max` on every node";
    match is_too_large {
        true => ApiError::new(ErrorKind::TooLarge, message),
        false => invalid(format!("the request is incomplete: {cause}")),
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Format::Json => "JSON",
            Format::Postcard => "postcard",
            Format::MessagePack => "MessagePack",
        })
    }
}
