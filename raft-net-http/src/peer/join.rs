//! Carries the requests with which an empty node asks the nodes in `members` to add it.
//!
//! This is the only request that a member accepts from a stranger. It has the handshake of a link, so with
//! TLS, the stranger needs the certificate for its id.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use raft_actor::{
    internal::host::{Admission, Host},
    types::NodeId,
};
use tokio::time::timeout;

use super::{
    endpoint::Endpoint,
    handshake::{JOIN_HEADER, JOIN_WITNESS_HEADER},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings with which a node asks.
#[derive(Clone)]
pub(crate) struct Join {
    /// `None` if the node only knows a wildcard address, or port 0.
    pub(crate) address: Option<String>,
    pub(crate) members: BTreeMap<NodeId, String>,
    pub(crate) is_witness: bool,
}

impl Join {
    pub(crate) async fn ask(self, endpoint: Endpoint, host: Arc<Host>) {
        host.join(|| self.ask_members(&endpoint)).await;
    }

    /// Asks all at once, so that a dead member causes no delay for the others.
    async fn ask_members(&self, endpoint: &Endpoint) -> Vec<Admission> {
        let Some(own) = &self.address else {
            let cause = "nobody can reach it at a wildcard address or port 0; list it in `members`, too";
            return vec![Admission::Never(cause.to_owned())];
        };
        let header = if self.is_witness { JOIN_WITNESS_HEADER } else { JOIN_HEADER };
        let ask = async |member: NodeId, address: &String| -> Admission {
            let mut responses = match endpoint.request_with(member, address, (header, own)).await {
                Ok(responses) => responses,
                Err(error) => return Admission::NotYet(error.to_string()),
            };
            let response: Option<String> = timeout(RESPONSE_TIMEOUT, responses.next()).await.ok().flatten();
            let admission: Option<Admission> = response.and_then(|text| serde_json::from_str(&text).ok());
            admission.unwrap_or_else(|| Admission::NotYet(format!("node {member} has not responded")))
        };
        join_all(Vec::from_iter(self.members.iter().map(|it| ask(*it.0, it.1)))).await
    }
}
