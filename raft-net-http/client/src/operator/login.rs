//! Writes and queries of a caller with a login. These methods are public only for `raftctl`.

use std::path::Path;

use raft_actor_protocol::internal::{LOGIN_PATH, LoginAccepted};
use serde_json::Value;

use super::Operator;
use crate::{
    headers::new_key,
    http::{ClientError, HttpClient},
    requests::{QUERY_PATH, WRITE_PATH},
    tokens,
};

impl Operator {
    /// Does the same as [`Operator::write`] with an idempotency key. Each attempt reads the token again.
    #[doc(hidden)]
    pub fn write_with_login(&self, token_file: &Path, request: &Value) -> Result<Value, ClientError> {
        let accepted: LoginAccepted = self.repeat(|| self.logged_in(token_file)?.get(LOGIN_PATH))?;
        let mut operator = Operator { timeout: self.timeout.min(accepted.retry_period()), ..self.clone() };
        (operator.http.headers.cluster, operator.http.headers.key) =
            (Some(accepted.cluster_id), Some(new_key()));
        operator.write_once(|| operator.logged_in(token_file)?.write(WRITE_PATH, request))
    }

    /// Does the same as [`Operator::query`]. Each attempt reads the token again.
    #[doc(hidden)]
    pub fn query_with_login(&self, token_file: &Path, request: &Value) -> Result<Value, ClientError> {
        self.repeat(|| self.logged_in(token_file)?.read(QUERY_PATH, request))
    }

    fn logged_in(&self, token_file: &Path) -> Result<HttpClient, ClientError> {
        // The file can be empty for a moment while its token is refreshed.
        let token = tokens::read(token_file).map_err(|error| ClientError::Unavailable {
            node: "the client".to_owned(),
            message: error.to_string(),
        })?;
        Ok(self.http.clone().with_token(&token))
    }
}
