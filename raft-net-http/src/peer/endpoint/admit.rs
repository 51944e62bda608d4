//! The receiving end of a [request to join](crate::peer::join).

use raft_actor::{
    internal::host::{Admission, Host},
    types::NodeId,
};
use raft_actor_protocol::Address;
use tokio::sync::mpsc;

/// Passes the request of the authenticated node `from` on to the leader, and returns the response.
pub(super) fn admit(host: &Host, from: NodeId, address: String, is_witness: bool) -> mpsc::Receiver<String> {
    let (sender, response) = mpsc::channel(1);
    let host: Host = host.clone();
    actix_web::rt::spawn(async move {
        let admission: Admission = match Address::parse(&address).and_then(Address::for_member) {
            Ok(address) => host.admit(from, &address.to_string(), is_witness).await,
            Err(error) => Admission::Never(error.to_string()),
        };
        // The other node may no longer wait. It then asks again.
        let _ = sender.send(serde_json::json!(admission).to_string()).await;
    });
    response
}
