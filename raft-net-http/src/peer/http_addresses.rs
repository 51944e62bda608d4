//! Where each peer serves HTTP, if the member list has the addresses of another transport.
//!
//! All requests between nodes look here. [`discovery`](super::discovery) fills the table.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use raft_actor::types::NodeId;
use raft_actor_protocol::Address;

/// A node and its address in the member list.
pub(super) type Member = (NodeId, String);

/// The address that has last worked for each member, or `None` if none has. Clones share the table. This type
/// is public only for `raft-service`.
#[derive(Clone, Debug, Default)]
pub struct HttpAddresses(Arc<Mutex<BTreeMap<Member, Option<String>>>>);

impl HttpAddresses {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<Member, Option<String>>> {
        self.0.lock()
    }

    pub(super) fn get(&self, peer: NodeId, address: &str) -> Option<String> {
        self.lock().get(&(peer, address.to_owned())).cloned().flatten()
    }

    /// Returns whether a search has found no HTTP address for the member yet.
    pub(super) fn is_unknown(&self, peer: NodeId, address: &str) -> bool {
        self.lock().get(&(peer, address.to_owned())) == Some(&None)
    }
}

/// What the settings say about the HTTP addresses.
#[derive(Clone)]
pub(crate) struct HttpSettings {
    pub(crate) node: NodeId,
    /// Where this node listens for the requests of its peers.
    pub(crate) listens_on: String,
    pub(crate) members: BTreeMap<NodeId, String>,
    /// Empty with `peer_address`, because the port for clients serves no peers then.
    pub(crate) client_addresses: BTreeMap<NodeId, String>,
}

impl HttpSettings {
    /// Returns where a member may serve HTTP: at its client address, or on its host at the port of this node.
    pub(super) fn candidates(&self, (node, address): &Member) -> Vec<String> {
        let (port, host) = (self.listens_on.rsplit_once(':'), address.rsplit_once(':'));
        let guess = port.zip(host).map(|((_, port), (host, _))| format!("{host}:{port}"));
        // On the host of this node, that port is taken.
        let own_host = self.members.get(&self.node).and_then(|it| it.rsplit_once(':')).map(|it| it.0);
        let guess = guess.filter(|_| *node == self.node || host.map(|it| it.0) != own_host);
        self.client_addresses.get(node).cloned().into_iter().chain(guess).collect()
    }

    /// Returns where peers reach this node, unless its address in the member list already leads there.
    pub(super) fn own_address(&self, in_members: &str) -> Option<String> {
        let (own, listed) = (Address::parse(&self.listens_on).ok()?, Address::parse(in_members).ok());
        if listed.is_some_and(|it| it.is_same(&own) || (own.is_wildcard() && it.port() == own.port())) {
            return None;
        }
        let is_local = |it: &Address| {
            it.host() == "localhost" || it.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        let client = self.client_addresses.get(&self.node).and_then(|it| Address::parse(it).ok());
        let is_behind_proxy = is_local(&own) && client.is_some_and(|it| !is_local(&it));
        match own.is_wildcard() || is_behind_proxy {
            true => self.candidates(&(self.node, in_members.to_owned())).into_iter().next(),
            false => Some(self.listens_on.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(listens_on: &str, client: Option<&str>) -> HttpSettings {
        let own = |address: &str| (NodeId(1), address.to_owned());
        let (members, client_addresses) = ([own("one:9")].into(), client.map(own).into_iter().collect());
        HttpSettings { node: NodeId(1), listens_on: listens_on.to_owned(), members, client_addresses }
    }

    #[test]
    fn a_node_announces_where_it_listens_if_its_peers_can_use_that() {
        for (listens_on, client, expected) in [
            ("one:9", None, None),
            ("0.0.0.0:9", Some("public:7"), None),
            ("0.0.0.0:7", None, Some("one:7")),
            ("0.0.0.0:7", Some("public:8"), Some("public:8")),
            ("10.0.0.1:7", Some("outdated:8"), Some("10.0.0.1:7")),
            ("127.0.0.1:7", Some("127.0.0.1:8"), Some("127.0.0.1:7")),
            ("127.0.0.1:7", Some("proxy:8"), Some("proxy:8")),
        ] {
            assert_eq!(
                settings(listens_on, client).own_address("one:9").as_deref(),
                expected,
                "{listens_on}"
            );
        }
    }

    #[test]
    fn a_node_tries_its_own_port_only_on_other_hosts() {
        let candidates =
            |address: &str| settings("0.0.0.0:7", None).candidates(&(NodeId(2), address.to_owned()));
        assert_eq!((candidates("two:9"), candidates("one:8")), (vec!["two:7".to_owned()], vec![]));
    }
}
