//! A transport that checks addresses and members, and carries requests to join, as HTTP does.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use parking_lot::Mutex;

use super::machine::Machine;
use crate::network::{Network, NetworkTransport};
use raft_actor::{
    NodeId,
    internal::host::{Admission, Host},
    status::Evidence,
    transport::{PeerLink, Transport, TransportError},
};

/// The running hosts with their addresses, by the number of their machine.
#[derive(Clone, Default)]
pub(super) struct Listeners(Arc<Mutex<BTreeMap<u64, (String, Host)>>>);

impl Listeners {
    pub(super) fn insert(&self, number: u64, address: String, host: Host) {
        self.0.lock().insert(number, (address, host));
    }

    pub(super) fn remove(&self, number: u64) {
        self.0.lock().remove(&number);
    }

    pub(super) fn host(&self, number: u64) -> Option<Host> {
        Some(self.0.lock().get(&number)?.1.clone())
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.0.lock().keys().copied().collect()
    }
}

pub(super) struct CheckedTransport {
    id: NodeId,
    address: String,
    members: BTreeMap<NodeId, String>,
    blocked: Vec<String>,
    unchecked: NetworkTransport,
    listeners: Listeners,
}

impl CheckedTransport {
    pub(super) fn new(number: u64, machine: &Machine, network: Network, listeners: Listeners) -> Self {
        let Machine { id, address, members, blocked, .. } = machine.clone();
        let unchecked = network.transport(NodeId(number));
        CheckedTransport { id, address, members, blocked, unchecked, listeners }
    }

    /// Returns the response of each member that listens.
    pub(super) async fn ask_to_join(&self) -> Vec<Admission> {
        let mut responses = Vec::new();
        for (member, address) in self.members.iter().filter(|it| *it.0 != self.id) {
            if let Some((_, host)) = self.find(*member, address) {
                responses.push(host.admit(self.id, &self.address, false).await);
            }
        }
        responses
    }

    /// Returns the number of the machine at an address, and its host.
    fn find(&self, peer: NodeId, address: &str) -> Option<(u64, Host)> {
        // "host1 via proxy" is another route to "host1".
        let name = address.split(" via ").next().filter(|_| !self.blocked.iter().any(|it| it == address))?;
        let listeners = self.listeners.0.lock();
        let (number, (_, host)) = listeners.iter().find(|(_, it)| it.0 == name && it.1.id() == peer)?;
        Some((*number, host.clone()))
    }

    /// Returns the address of the peer in the [`Network`].
    fn route(&self, peer: NodeId, address: &str) -> String {
        Network::address(self.find(peer, address).map_or(peer, |(number, _)| NodeId(number)))
    }

    fn check(&self, peer: NodeId, address: &str) -> Result<(), TransportError> {
        let address = address.to_owned();
        let Some((_, host)) = self.find(peer, &address) else {
            return Err(TransportError::NotListening { peer, address });
        };
        let reason = format!("node {} is not a member of the cluster", self.id);
        if host.accepts_peer(self.id) {
            Ok(())
        } else {
            Err(TransportError::Refused { peer, address, reason })
        }
    }
}

#[async_trait]
impl Transport for CheckedTransport {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        let link = self.unchecked.connect(peer, &self.route(peer, address)).await?;
        self.check(peer, address).map(|()| link)
    }

    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        self.check(peer, address)?;
        self.unchecked.evidence(peer, &self.route(peer, address)).await
    }

    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        let link = self.unchecked.connect_for_elections(peer, &self.route(peer, address)).await?;
        self.check(peer, address).map(|()| link)
    }
}
