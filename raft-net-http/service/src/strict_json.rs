//! A JSON body from which no field is dropped.

use std::pin::Pin;

use actix_web::{FromRequest, HttpRequest, dev::Payload, web::Bytes};
use raft_actor_client::error::ErrorKind;
use raft_net_http::{
    api::Failure,
    internal::{BodyHash, JsonRules, Upload, complete, is_same_origin},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::error::Error;

/// An extractor for actix-web and for axum that refuses a JSON body with an unknown field.
///
/// Use it for commands. With the usual `Json`, a node that is not upgraded yet drops a new field, and
/// acknowledges the write. Unlike `deny_unknown_fields`, this also works with `flatten`.
///
/// A web page of another origin must declare the body as JSON, which needs a CORS preflight. Other clients
/// may omit the content type. In an `Option` of actix-web, a refused body is `None`, as with `Json`.
///
/// It accepts a byte order mark, and `2.0` for an integer. Each of its errors is JSON, and large bodies share
/// a memory budget. `write_once` recognizes a retry by its value, however the JSON is spelled.
///
/// ```
/// # type Shop = raft_service::Interface<Order, u64>;
/// use raft_service::{Error, Service, StrictJson};
///
/// #[derive(PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Order {
///     item: String,
/// }
///
/// async fn buy(raft: Service<Shop>, StrictJson(order): StrictJson<Order>) -> Result<String, Error> {
///     Ok(raft.write(order).await?.to_string())
/// }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct StrictJson<T>(pub T);

impl<T: Serialize + DeserializeOwned + 'static> FromRequest for StrictJson<T> {
    type Error = actix_web::Error;
    type Future = Pin<Box<dyn Future<Output = Result<StrictJson<T>, actix_web::Error>>>>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let checked = refuse_foreign_form(&|name| request.headers().get(name).map(|it| it.as_bytes()));
        let hash = BodyHash::watch(request, payload);
        let (body, encoding) =
            (Bytes::from_request(request, payload), request.headers().get(ENCODING).cloned());
        let rules =
            JsonRules { body_bytes_max: request.app_data().copied(), upload: Upload::of(request), hash };
        Box::pin(async move {
            checked?;
            let body = complete(body.await).map_err(Failure)?;
            Ok(StrictJson(rules.read(&body, encoding.as_ref().map(|it| it.as_bytes())).await?))
        })
    }
}

pub(crate) const ENCODING: &str = "content-encoding";

/// Fails for what a page of another origin can send without a preflight, but with the user's cookies.
pub(crate) fn refuse_foreign_form<'a>(header: &dyn Fn(&str) -> Option<&'a [u8]>) -> Result<(), Error> {
    let text = |name| header(name).map(|value| String::from_utf8_lossy(value).to_ascii_lowercase());
    // A proxy can replace `Host`. But browsers send `Sec-Fetch-Site` only with TLS, or to localhost.
    let is_foreign = match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => !["same-origin", "none"].contains(&&*site),
        (None, Some(origin)) => text("host").is_none_or(|host| !is_same_origin(&origin, &host)),
        (None, None) => false,
    };
    let is_json = |value: String| {
        let essence = value.split([';', ',']).next().unwrap_or_default().trim();
        essence.ends_with("/json") || essence.ends_with("+json")
    };
    if is_foreign && !text("content-type").is_some_and(is_json) {
        let message = "a page of another origin must send the header `content-type: application/json`";
        return Err(Error::new(ErrorKind::ContentType, message));
    }
    Ok(())
}
