//! Carries the caller's identity from the token to the state machine.
//!
//! Clients never send a user, so the OpenAPI document shows only the inner command or query. A doc comment on
//! one of the wrappers would give it a schema of its own.

use std::pin::Pin;

use raft_service::{
    Error, ErrorKind,
    actix_web::{FromRequest, HttpRequest, dev::Payload},
    web,
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

use crate::login::Login;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(with = "C", bound = "C: JsonSchema")]
pub(crate) struct UserCommand<C> {
    pub(crate) user: String,
    pub(crate) command: C,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(with = "Q", bound = "Q: JsonSchema")]
pub(crate) struct UserQuery<Q> {
    pub(crate) user: String,
    pub(crate) query: Q,
}

/// Always fails. `with_openapi` also serves `/raft/v1/query`, where a client could name any user.
impl<'de, Q> Deserialize<'de> for UserQuery<Q> {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<UserQuery<Q>, D::Error> {
        Err(de::Error::custom("use /api/raft/v1/query"))
    }
}

/// The id of the caller. A handler with this argument runs only for a valid token.
pub(crate) struct User(pub(crate) String);

impl FromRequest for User {
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<User, Error>>>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        Box::pin(identify(request.clone()))
    }
}

async fn identify(request: HttpRequest) -> Result<User, Error> {
    let login: &web::Data<Login> = request.app_data().expect("`routes::serve` adds the login");
    match request.headers().get("authorization").and_then(|value| value.to_str().ok()?.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            login.user_of(token.trim()).await.map(User)
        }
        _ => Err(Error::new(ErrorKind::Unauthenticated, "send the header `Authorization: Bearer TOKEN`")),
    }
}
