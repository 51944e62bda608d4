//! A JSON body from which no field is dropped.

use std::pin::Pin;

use actix_web::{FromRequest, HttpRequest, dev::Payload, web::Bytes};
use raft_net_http::api::from_json_within;
use serde::{Serialize, de::DeserializeOwned};

/// An extractor for actix-web and for axum that refuses a JSON body with an unknown field.
///
/// Use it for commands. With the usual `Json`, a node that is not upgraded yet drops a new field, and
/// acknowledges the write. Unlike `deny_unknown_fields`, this also works with `flatten`.
#[derive(Clone, Copy, Debug)]
pub struct StrictJson<T>(pub T);

impl<T: Serialize + DeserializeOwned + 'static> FromRequest for StrictJson<T> {
    type Error = actix_web::Error;
    type Future = Pin<Box<dyn Future<Output = Result<StrictJson<T>, actix_web::Error>>>>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let (body, setting) = (Bytes::from_request(request, payload), request.app_data().copied());
        Box::pin(async move { Ok(StrictJson(from_json_within(setting, &body.await?)?)) })
    }
}
