//! Parses request bodies as JSON and ignores the content type, like etcd's gateway.

use std::{future::Future, pin::Pin};

use actix_web::{FromRequest, HttpRequest, dev::Payload, web};
use serde::de::DeserializeOwned;

use super::error::ApiError;

/// The bytes of a request body within the size limit.
pub(crate) struct Body(web::Bytes);

impl FromRequest for Body {
    type Error = ApiError;
    type Future = Pin<Box<dyn Future<Output = Result<Body, ApiError>>>>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let bytes = web::Bytes::from_request(request, payload);
        Box::pin(async { Ok(Body(bytes.await?)) })
    }
}

impl Body {
    /// Parses the first JSON object in the body. If there is none, all fields have their defaults.
    pub(crate) fn decode<T: DeserializeOwned + Default>(&self) -> Result<T, ApiError> {
        decode(&self.0).next().unwrap_or_else(|| Ok(T::default()))
    }

    /// Parses all JSON objects in the body. Only streams have several.
    pub(super) fn decode_all<T: DeserializeOwned>(&self) -> Result<Vec<T>, ApiError> {
        decode(&self.0).collect()
    }
}

/// Parses one JSON object after the other.
pub(super) fn decode<T: DeserializeOwned>(text: &[u8]) -> impl Iterator<Item = Result<T, ApiError>> {
    // serde would also read a list of fields.
    let is_list = text.trim_ascii_start().starts_with(b"[");
    let requests = serde_json::Deserializer::from_slice(text).into_iter();
    requests.map(move |request| match request {
        Ok(_) if is_list => Err(ApiError::invalid("the body is a list, but must be a JSON object")),
        Ok(request) => Ok(request),
        Err(error) => Err(ApiError::invalid(format!("the body is not a valid request: {error}"))),
    })
}
