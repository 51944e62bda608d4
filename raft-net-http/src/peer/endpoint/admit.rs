//! The receiving end of a [request to join](crate::peer::join).

use std::sync::Arc;

use raft_actor::{
    internal::joining::{self, Admission},
    node::AnyNode,
    types::NodeId,
};
use raft_actor_protocol::Address;
use tokio::sync::mpsc;

use crate::nodes::Nodes;

/// Passes the request of the authenticated node `from` on to the leader, and returns the response.
pub(super) fn admit(
    nodes: &Nodes,
    from: NodeId,
    address: String,
    is_witness: bool,
) -> mpsc::Receiver<String> {
    let (sender, response) = mpsc::channel(1);
    let node: Option<Arc<dyn AnyNode>> = nodes.main_group();
    actix_web::rt::spawn(async move {
        let admission: Admission = ask_leader(node, from, &address, is_witness).await;
        // The other node may no longer wait. It then asks again.
        let _ = sender.send(serde_json::json!(admission).to_string()).await;
    });
    response
}

async fn ask_leader(
    node: Option<Arc<dyn AnyNode>>,
    from: NodeId,
    address: &str,
    is_witness: bool,
) -> Admission {
    let address: String = match Address::parse(address).and_then(Address::for_member) {
        Ok(address) => address.to_string(),
        Err(error) => return Admission::Never(error.to_string()),
    };
    let Some(node) = node else { return Admission::NotYet("a member runs no group 0".to_owned()) };
    joining::admit(&*node, from, &address, is_witness).await
}
