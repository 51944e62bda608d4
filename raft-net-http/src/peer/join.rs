//! Lets a new node join by itself, if `self_repair` is on.
//!
//! While its log is empty, a node with `join` asks the nodes in `members` to add it. This is the only request
//! that a member accepts from a stranger. It has the handshake of a link, so with TLS, the stranger needs the
//! certificate for its id. The leader decides, see [`MembershipChange::join`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use raft_actor::{
    membership::{ChangeError, MembershipChange, MembershipError},
    node::AnyNode,
    types::{LogIndex, NodeId},
};
use raft_actor_protocol::Address;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{endpoint::Endpoint, handshake::JOIN_HEADER};
use crate::nodes::Nodes;

const LOG_TARGET: &str = "raft_net_http::join";

const ASK_EVERY: Duration = Duration::from_secs(1);

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The response of a member.
type Outcome = Result<(), String>;

/// The settings with which a node asks.
#[derive(Clone)]
pub(crate) struct Join {
    /// `None` if the node only knows a wildcard address, or port 0.
    pub(crate) address: Option<String>,
    pub(crate) members: BTreeMap<NodeId, String>,
}

impl Join {
    /// Asks until the node has received an entry, or has stopped.
    pub(crate) async fn ask(self, endpoint: Endpoint, node: Arc<dyn AnyNode>) {
        let mut logged: Option<Outcome> = None;
        while !node.has_stopped() && node.status().await.last_log_id.index == LogIndex(0) {
            let outcome: Outcome = self.ask_members(&endpoint).await;
            if logged.as_ref() != Some(&outcome) {
                self.log(node.id(), &outcome);
            }
            logged = Some(outcome);
            sleep(ASK_EVERY).await;
        }
    }

    /// Asks all at once, so that a dead member causes no delay for the others.
    async fn ask_members(&self, endpoint: &Endpoint) -> Outcome {
        let own: &String = self
            .address
            .as_ref()
            .ok_or("the others can't reach it at a wildcard address or port 0; list it in `members`, too")?;
        let ask = async |member: NodeId, address: &String| -> Outcome {
            let opened = endpoint.request_with(member, address, (JOIN_HEADER, own)).await;
            let response = timeout(RESPONSE_TIMEOUT, opened.map_err(|error| error.to_string())?.next()).await;
            let outcome: Option<Outcome> =
                response.ok().flatten().and_then(|it| serde_json::from_str(&it).ok());
            let outcome: Outcome = outcome.ok_or_else(|| format!("node {member} has not responded"))?;
            outcome
                .map_err(|reason| format!("node {member} refuses: {}", reason.replace(char::is_control, " ")))
        };
        let outcomes = join_all(Vec::from_iter(self.members.iter().map(|it| ask(*it.0, it.1)))).await;
        if outcomes.contains(&Ok(())) {
            return Ok(());
        }
        Err(Vec::from_iter(outcomes.into_iter().filter_map(Result::err)).join("; "))
    }

    fn log(&self, node: NodeId, outcome: &Outcome) {
        match outcome {
            Ok(()) => tracing::info!(
                target: LOG_TARGET,
                %node, address = self.address, "this node is a member, and waits for the leader to connect"
            ),
            Err(cause) => tracing::warn!(target: LOG_TARGET, %node, "this node can't join yet: {cause}"),
        }
    }
}

/// Passes the request of the authenticated node `from` on to the leader, and returns the response.
pub(super) fn admit(nodes: &Nodes, from: NodeId, address: String) -> mpsc::Receiver<String> {
    let (sender, response) = mpsc::channel(1);
    let node: Option<Arc<dyn AnyNode>> = nodes.main_group();
    let add = async move {
        let address = Address::parse(&address).and_then(Address::for_member).map_err(|it| it.to_string())?;
        let node = node.ok_or("its program has no group 0; use `raftctl member add`")?;
        match node.change_membership(MembershipChange::join(from, &address.to_string())).await {
            Ok(_) => Ok(()),
            // The first error comes from a leader of an older release.
            Err(ChangeError::Invalid(MembershipError::ZeroNodeId | MembershipError::NotAMember(_))) => {
                Err("the leader lacks `self_repair`; turn it on, or use `raftctl member add`".to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    };
    actix_web::rt::spawn(async move {
        let outcome: Outcome = add.await;
        // The other node may no longer wait. It then asks again.
        let _ = sender.send(serde_json::json!(outcome).to_string()).await;
    });
    response
}
