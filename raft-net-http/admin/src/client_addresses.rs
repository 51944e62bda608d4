//! Finds out at which addresses the members serve clients. The member list has only their peer addresses.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use raft_actor::{status::Status, types::NodeId};
use raft_actor_protocol::NodeStatus;
use tokio::time::Instant;

use crate::{Admin, ClientAddress, rpc::Question};

impl Admin {
    /// Sets what this node reports to [`Admin::client_addresses`]. Only the first call has an effect.
    pub fn with_client_address(self, address: ClientAddress) -> Admin {
        self.shared.process.client_address.get_or_init(|| address);
        self
    }

    /// Returns the address at which a peer reaches this node, which the node itself can only guess. `status`
    /// is that of this node. Returns `None` if the peer does not respond within a second.
    pub async fn own_peer_address(&self, status: &Status) -> Option<String> {
        let heard = status.peers.iter().filter_map(|(node, peer)| Some((peer.last_contact?, *node)));
        let peer: NodeId =
            heard.min().map(|(_, node)| node).or(status.leader).filter(|it| *it != status.id)?;
        let (address, called) = (status.addresses.get(&peer)?, Instant::now());
        let mut last = self.shared.client_addresses.lock().await;
        if last.own.0 <= Some(called) {
            let began: Instant = Instant::now();
            let view: Option<NodeStatus> = self.shared.ask_briefly(peer, address, Question::Status).await;
            last.own = (Some(began), view.and_then(|mut view| view.members.addresses.remove(&status.id)));
        }
        last.own.1.clone()
    }

    /// Asks the nodes at these peer addresses where they serve clients. A node that does not respond within a
    /// second keeps the address that it last reported from the same peer address, or has none.
    pub async fn client_addresses(&self, peers: &BTreeMap<NodeId, String>) -> BTreeMap<NodeId, String> {
        let (shared, called) = (&self.shared, Instant::now());
        // Concurrent callers share a round, so that clients cannot use up the connections between nodes.
        let mut last = shared.client_addresses.lock().await;
        if last.began <= Some(called) || last.peers != *peers {
            let began = Some(Instant::now());
            let asked = peers.iter().map(async |(node, peer)| {
                let reported = match *node == shared.process.id() {
                    true => Some(shared.process.client_address.get().cloned()),
                    false => shared.ask_briefly(*node, peer, Question::ClientAddress).await,
                };
                let address = match reported {
                    Some(address) => address?.resolve(peer),
                    None => last.clients.get(node).filter(|_| last.peers.get(node) == Some(peer))?.clone(),
                };
                Some((*node, address))
            });
            let clients = join_all(asked).await.into_iter().flatten().collect();
            (last.began, last.peers, last.clients) = (began, peers.clone(), clients);
        }
        last.clients.clone()
    }
}
