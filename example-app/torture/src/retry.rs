//! Repeats an acknowledged write after each fault. The clients retry only if a fault hits a response.

use std::time::Duration;

use raft_harness::http::agent;
use serde_json::{Value, json};

use crate::{
    Result,
    app::{Command, Form},
    load::random_key,
    torture::Torture,
};

/// A write with an idempotency key or the first one of a session, and its output.
pub(crate) struct Acknowledged {
    route: &'static str,
    command: Value,
    headers: Vec<(&'static str, String)>,
    count: Value,
}

impl Torture {
    pub(crate) fn write_to_repeat(&mut self, route: &'static str, has_key: bool) -> Result<Acknowledged> {
        let key = random_key();
        let command = json!(Command::Increment { key: key.to_owned() });
        let headers = match has_key {
            true => vec![("idempotency-key", fastrand::u128(..).to_string())],
            false => self.open_session(&command)?,
        };
        let before = self.load.ledger().counter(key).seen;
        self.load.ledger().counter(key).sent += 1;
        let count = self.post(route, &headers, &command)?;
        self.load.ledger().incremented(key, before, count.as_u64().ok_or("the output is no count")?);
        Ok(Acknowledged { route, command, headers, count })
    }

    /// Returns the headers for the first write. A caller with a login gets a key instead.
    pub(crate) fn open_session(&mut self, command: &Value) -> Result<Vec<(&'static str, String)>> {
        if self.cluster.has_login {
            return Ok(vec![("idempotency-key", fastrand::u128(..).to_string())]);
        }
        let mut headers = Vec::new();
        if self.cluster.form == Form::Sharded {
            let shard =
                self.wait("availability: a shard", |it| Ok(it.cluster.operator(1).shard_of(command)?))?;
            headers.push(("raft-shard", shard.to_string()));
        }
        let opened = self.post("session", &headers, &json!({}))?;
        headers.extend([("raft-session", opened["session"].to_string()), ("raft-sequence", "1".to_owned())]);
        Ok(headers)
    }

    pub(crate) fn repeat(&mut self, Acknowledged { route, command, headers, count }: Acknowledged) -> Result {
        match self.post(route, &headers, &command)? {
            again if again == count => Ok(()),
            again => Err(format!("exactly once: a write has returned {count}, and its retry {again}").into()),
        }
    }

    pub(crate) fn post(&mut self, route: &str, headers: &[(&str, String)], body: &Value) -> Result<Value> {
        self.wait("availability: a request that can be repeated", |it| it.post_once(1, route, headers, body))
    }

    /// A route without a leading slash belongs to the framework. After an error status, the error is the body
    /// of the response.
    pub(crate) fn post_once(
        &self,
        node: usize,
        route: &str,
        headers: &[(&str, String)],
        body: &Value,
    ) -> Result<Value> {
        let prefix = if route.starts_with('/') { "" } else { "/raft/v1/" };
        let url = format!("http://{}{prefix}{route}", self.cluster.processes.address(node));
        let request = agent(Duration::from_secs(10)).post(url).content_type("application/json");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let mut response = request.send(body.to_string())?;
        let text = response.body_mut().read_to_string()?;
        if response.status().is_success() { Ok(serde_json::from_str(&text)?) } else { Err(text.into()) }
    }
}
