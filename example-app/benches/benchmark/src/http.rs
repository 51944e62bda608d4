//! Blocking requests to one node, on connections that stay open.

use std::{io, time::Duration};

use serde_json::Value;
use ureq::{Agent, Body};

use crate::Result;

pub fn agent(response_timeout: Duration) -> Agent {
    Agent::config_builder().timeout_recv_response(Some(response_timeout)).proxy(None).build().into()
}

/// A request fails if its response has an error status.
#[derive(Clone)]
pub struct Http {
    pub agent: Agent,
    pub address: String,
}

impl Http {
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Reads the whole response, and discards it.
    pub fn get(&self, path: &str) -> Result {
        discard(self.agent.get(self.url(path)).call()?.into_body())
    }

    /// Sends no body, and discards the response.
    pub fn post(&self, path: &str) -> Result {
        discard(self.agent.post(self.url(path)).send("")?.into_body())
    }

    pub fn post_json(&self, path: &str, body: &Value) -> Result<Value> {
        Ok(self.agent.post(self.url(path)).send_json(body)?.body_mut().read_json()?)
    }
}

fn discard(body: Body) -> Result {
    Ok(io::copy(&mut body.into_reader(), &mut io::sink()).map(drop)?)
}
