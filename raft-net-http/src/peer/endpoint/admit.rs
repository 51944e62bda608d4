//! The receiving end of a [request to join](crate::peer::join).

use std::sync::Arc;

use raft_actor::{
    membership::{ChangeError, MembershipChange, MembershipError},
    node::AnyNode,
    types::NodeId,
};
use raft_actor_protocol::Address;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::nodes::Nodes;

const NEEDS_OPERATOR: &str = "the leader lacks `self_repair`, or it needs the setting `join` to be sure that \
    its cluster is the only one; turn these on there, or use `raftctl member add`";

/// The response to a request to join. A refusal contains its cause.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Admission {
    Member,
    NotYet(String),
    /// The node stops asking. Otherwise, one with a duplicate id would replace the member in its next outage.
    Never(String),
}

/// Passes the request of the authenticated node `from` on to the leader, and returns the response.
pub(super) fn admit(nodes: &Nodes, from: NodeId, address: String) -> mpsc::Receiver<String> {
    let (sender, response) = mpsc::channel(1);
    let node: Option<Arc<dyn AnyNode>> = nodes.main_group();
    actix_web::rt::spawn(async move {
        let admission: Admission = ask_leader(node, from, &address).await;
        // The other node may no longer wait. It then asks again.
        let _ = sender.send(serde_json::json!(admission).to_string()).await;
    });
    response
}

async fn ask_leader(node: Option<Arc<dyn AnyNode>>, from: NodeId, address: &str) -> Admission {
    let address: String = match Address::parse(address).and_then(Address::for_member) {
        Ok(address) => address.to_string(),
        Err(error) => return Admission::Never(error.to_string()),
    };
    let Some(node) = node else { return Admission::NotYet("a member runs no group 0".to_owned()) };
    match node.change_membership(MembershipChange::join(from, &address)).await {
        Ok(_) => Admission::Member,
        // The first error comes from a leader of an older release.
        Err(ChangeError::Invalid(MembershipError::ZeroNodeId | MembershipError::NotAMember(_))) => {
            Admission::NotYet(NEEDS_OPERATOR.to_owned())
        }
        Err(ChangeError::Invalid(error)) => Admission::Never(error.to_string()),
        Err(error) => Admission::NotYet(error.to_string()),
    }
}
