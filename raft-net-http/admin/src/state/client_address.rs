//! The addresses at which nodes serve clients.

use std::collections::BTreeMap;

use raft_actor::types::NodeId;
use raft_actor_protocol::Address;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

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
    pub(crate) fn resolve(&self, peer: &str) -> String {
        let ClientAddress::At(address) = self else { return peer.to_owned() };
        let wildcard: Option<Address> = Address::parse(address).ok().filter(Address::is_wildcard);
        match (wildcard.and_then(|bound| bound.port()), peer.rsplit_once(':')) {
            (Some(port), Some((host, _))) => format!("{host}:{port}"),
            _ => address.clone(),
        }
    }
}

/// The result of the latest round of requests.
#[derive(Default)]
pub(crate) struct Reported {
    pub(crate) began: Option<Instant>,
    pub(crate) peers: BTreeMap<NodeId, String>,
    pub(crate) clients: BTreeMap<NodeId, String>,
    /// When this node last asked for its own peer address, and the response.
    pub(crate) own: (Option<Instant>, Option<String>),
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
