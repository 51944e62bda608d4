//! Writes and queries of a caller with a login. These methods are public only for `raftctl`.

use raft_actor_protocol::internal::{LOGIN_PATH, LoginAccepted, QUERY_PATH, WRITE_PATH};
use serde_json::Value;

use super::Operator;
use crate::{headers::new_key, http::ClientError};

type CurrentToken<'a> = &'a dyn Fn() -> String;

impl Operator {
    /// Does the same as [`Operator::write`] with an idempotency key. Each attempt gets the current token.
    #[doc(hidden)]
    pub fn write_with_login(&self, token: CurrentToken<'_>, request: &Value) -> Result<Value, ClientError> {
        let accepted: LoginAccepted =
            self.repeat(|| self.http.clone().with_token(&token()).get(LOGIN_PATH))?;
        let mut operator = Operator { timeout: self.timeout.min(accepted.retry_period()), ..self.clone() };
        (operator.http.headers.cluster, operator.http.headers.key) =
            (Some(accepted.cluster_id), Some(new_key()));
        operator.write_once(|| operator.http.clone().with_token(&token()).write(WRITE_PATH, request))
    }

    /// Does the same as [`Operator::query`]. Each attempt gets the current token.
    #[doc(hidden)]
    pub fn query_with_login(&self, token: CurrentToken<'_>, request: &Value) -> Result<Value, ClientError> {
        self.repeat(|| self.http.clone().with_token(&token()).read(QUERY_PATH, request))
    }
}
