//! Lets a new node join by itself, if `self_repair` is on.
//!
//! An empty node with `join` asks the nodes in `members` to add it. This is the only request that a member
//! accepts from a stranger. It has the handshake of a link, so with TLS, the stranger needs the certificate
//! for its id. The leader decides, see [`MembershipChange::join`](raft_actor::MembershipChange::join).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use raft_actor::{
    node::AnyNode,
    status::Status,
    types::{LogIndex, NodeId},
};
use tokio::time::{sleep, timeout};

use super::{
    endpoint::{Admission, Endpoint},
    handshake::JOIN_HEADER,
};

const LOG_TARGET: &str = "raft_net_http::join";

const ASK_EVERY: Duration = Duration::from_secs(1);

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings with which a node asks.
#[derive(Clone)]
pub(crate) struct Join {
    /// `None` if the node only knows a wildcard address, or port 0.
    pub(crate) address: Option<String>,
    pub(crate) members: BTreeMap<NodeId, String>,
}

impl Join {
    /// Asks until the cluster has committed the node's incarnation, because a new leader can drop the entry
    /// that adds the node.
    pub(crate) async fn ask(self, endpoint: Endpoint, node: Arc<dyn AnyNode>) {
        let (mut status, mut logged): (Status, Option<Admission>) = (node.status().await, None);
        if !is_new(&status) {
            return;
        }
        while !node.has_stopped() && !is_recorded(&status) {
            if status.leader.is_none() {
                let admission: Admission = self.ask_members(&endpoint).await;
                if logged.as_ref() != Some(&admission) {
                    self.log(status.id, &admission);
                }
                if let Admission::Never(_) = logged.insert(admission) {
                    return;
                }
            }
            sleep(ASK_EVERY).await;
            status = node.status().await;
        }
    }

    /// Asks all at once, so that a dead member causes no delay for the others.
    async fn ask_members(&self, endpoint: &Endpoint) -> Admission {
        let Some(own) = &self.address else {
            let cause = "nobody can reach it at a wildcard address or port 0; list it in `members`, too";
            return Admission::Never(cause.to_owned());
        };
        let ask = async |member: NodeId, address: &String| -> Admission {
            let mut responses = match endpoint.request_with(member, address, (JOIN_HEADER, own)).await {
                Ok(responses) => responses,
                Err(error) => return Admission::NotYet(error.to_string()),
            };
            let response: Option<String> = timeout(RESPONSE_TIMEOUT, responses.next()).await.ok().flatten();
            let admission: Option<Admission> = response.and_then(|text| serde_json::from_str(&text).ok());
            admission.unwrap_or_else(|| Admission::NotYet(format!("node {member} has not responded")))
        };
        let mut causes: Vec<String> = Vec::new();
        for admission in join_all(Vec::from_iter(self.members.iter().map(|it| ask(*it.0, it.1)))).await {
            let Admission::NotYet(cause) = admission else { return admission };
            causes.push(cause);
        }
        causes.dedup();
        Admission::NotYet(causes.join("; "))
    }

    fn log(&self, node: NodeId, admission: &Admission) {
        let printable = |cause: &str| cause.replace(char::is_control, " ");
        match admission {
            Admission::Member => tracing::info!(
                target: LOG_TARGET,
                %node, address = self.address, "this node is a member, and waits for the leader to connect"
            ),
            Admission::NotYet(cause) => {
                tracing::warn!(target: LOG_TARGET, %node, "this node can't join yet: {}", printable(cause));
            }
            Admission::Never(cause) => {
                let cause: String = printable(cause);
                tracing::error!(target: LOG_TARGET, %node, "this node stops asking to join: {cause}");
            }
        }
    }
}

/// Any other log may be that of a node that was removed before the cluster recorded removals.
fn is_new(Status { id, incarnation, membership, last_log_id, .. }: &Status) -> bool {
    let is_unrecorded: bool = *incarnation != 0 && membership.unrecorded().any(|node| node == *id);
    last_log_id.index == LogIndex(0) || is_unrecorded
}

fn is_recorded(Status { id, incarnation, membership, membership_log_id, commit_index, .. }: &Status) -> bool {
    membership.contains(*id)
        && membership.incarnation(*id) == *incarnation
        && membership_log_id.index <= *commit_index
}
