//! Where each peer serves HTTP, if the member list has the addresses of another transport.
//!
//! All requests between nodes look here. [`discovery`](super::discovery) fills the table.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
        let guess = guess.filter(|it| *node == self.node || *it != self.listens_on);
        self.client_addresses.get(node).cloned().into_iter().chain(guess).collect()
    }

    /// Returns where peers reach this node, unless its address in the member list already leads there.
    pub(super) fn own_address(&self, in_members: &str) -> Option<String> {
        let (own, listed) = (Address::parse(&self.listens_on).ok()?, Address::parse(in_members).ok());
        if listed.is_some_and(|it| it.is_same(&own) || (own.is_wildcard() && it.port() == own.port())) {
            return None;
        }
        if !own.is_wildcard() && !self.client_addresses.contains_key(&self.node) {
            return Some(self.listens_on.clone());
        }
        self.candidates(&(self.node, in_members.to_owned())).into_iter().next()
    }
}
