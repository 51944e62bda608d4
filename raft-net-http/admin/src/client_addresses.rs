//! Finds out at which addresses the members serve clients. The member list has only their peer addresses.

use std::{collections::BTreeMap, net::SocketAddr};

use futures_util::future::join_all;
use raft_actor::{status::Status, types::NodeId};
use raft_actor_client::NodeStatus;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{Admin, peers::Question};

/// Where a node serves clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClientAddress {
    /// Clients and other nodes use the same port.
    SameAsPeer,
    /// At this `host:port`. An unspecified host, such as `0.0.0.0`, stands for the host of the peer address.
    At(String),
}

impl ClientAddress {
    fn resolve(&self, peer: &str) -> String {
        let ClientAddress::At(address) = self else { return peer.to_owned() };
        match (address.parse::<SocketAddr>(), peer.rsplit_once(':')) {
            (Ok(bound), Some((host, _))) if bound.ip().is_unspecified() => format!("{host}:{}", bound.port()),
            _ => address.clone(),
        }
    }
}

/// The result of the latest round of requests.
#[derive(Default)]
pub(crate) struct Reported {
    began: Option<Instant>,
    peers: BTreeMap<NodeId, String>,
    clients: BTreeMap<NodeId, String>,
    /// When this node last asked for its own peer address, and the response.
    own: (Option<Instant>, Option<String>),
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_listens_on_all_interfaces_has_the_host_of_its_peer_address() {
        for (bound, expected) in [("0.0.0.0:1", "db:1"), ("[::]:1", "db:1"), ("10.0.0.1:1", "10.0.0.1:1")] {
            assert_eq!(ClientAddress::At(bound.to_owned()).resolve("db:2"), expected);
        }
    }
}
