//! The other nodes: their addresses, the connections to them, and which of them this node accepts.
//!
//! There is one replicator per peer. It starts when a new member is in the log, moves with the address of the
//! member, and stops after the member has been removed.
//!
//! A node that is new, or whose log is far behind, receives messages from nodes that are missing in its log.
//! These nodes also send their addresses. The node connects to them when it has a reply to send.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
};

use super::messages::ToReplicator;
use crate::{
    core::Raft,
    message::{AnnounceAddress, IdentityMismatch, Message},
    runtime::mailbox::Addr,
    types::{NodeId, SenderIdentity},
};

/// Starts a replicator for a peer at an address.
pub(crate) type StartReplicator = Box<dyn Fn(NodeId, String, SenderIdentity) -> Addr<ToReplicator> + Send>;

/// The maximum number of addresses that are remembered for nodes that are missing in the log.
const ANNOUNCED_MAX: usize = 64;

/// The maximum number of rejected peers that are remembered.
const REJECTED_MAX: usize = 256;

pub(crate) struct Peers {
    start_replicator: StartReplicator,
    /// The identity that this node sends to its peers.
    identity: SenderIdentity,
    connected: BTreeMap<NodeId, Peer>,
    /// Addresses of nodes, including this one, that override those in the log until the members change.
    configured: BTreeMap<NodeId, String>,
    /// Addresses of nodes that are missing in the log.
    announced: BTreeMap<NodeId, String>,
    expected: Arc<ExpectedPeers>,
    /// The peers that this node rejects, and why.
    rejected: BTreeMap<NodeId, IdentityMismatch>,
    /// Why another node rejects this one.
    rejected_by_peer: Option<IdentityMismatch>,
}

struct Peer {
    address: String,
    replicator: Addr<ToReplicator>,
    is_reachable: bool,
}

impl Peers {
    /// `configured` contains the addresses of the initial members, as this node was started with.
    pub(crate) fn new(
        start_replicator: StartReplicator,
        configured: BTreeMap<NodeId, String>,
        expected: Arc<ExpectedPeers>,
        raft: &Raft,
    ) -> Peers {
        let mut peers = Peers {
            start_replicator,
            identity: raft.identity(),
            connected: BTreeMap::new(),
            configured,
            announced: BTreeMap::new(),
            expected,
            rejected: BTreeMap::new(),
            rejected_by_peer: None,
        };
        peers.follow_members(raft);
        peers
    }

    /// Opens, moves and closes connections, so that they match the peers of the core.
    pub(crate) fn follow_members(&mut self, raft: &Raft) {
        if raft.membership().is_changed() {
            self.configured.clear();
        }
        for (_, peer) in self.connected.extract_if(.., |node, _| !raft.peers().contains_key(node)) {
            peer.replicator.send(ToReplicator::Stop);
        }
        for (node, address) in raft.peers() {
            self.announced.remove(node);
            let address = self.configured.get(node).unwrap_or(address).clone();
            self.connect(*node, address);
        }
        if self.identity != raft.identity() {
            self.identity = raft.identity();
            for peer in self.connected.values() {
                peer.replicator.send(ToReplicator::ChangeIdentity(self.identity));
            }
        }
        self.update_expected(raft);
        // Earlier results of identity checks may be outdated.
        self.rejected.clear();
        self.rejected_by_peer = None;
    }

    fn connect(&mut self, node: NodeId, address: String) {
        match self.connected.get_mut(&node) {
            Some(peer) if peer.address == address => {}
            Some(peer) => {
                peer.address.clone_from(&address);
                peer.replicator.send(ToReplicator::ChangeAddress(address));
            }
            None => {
                let replicator = (self.start_replicator)(node, address.clone(), self.identity);
                self.connected.insert(node, Peer { address, replicator, is_reachable: true });
            }
        }
    }

    /// Records whether the connection to a peer works. Returns whether this has changed.
    pub(crate) fn set_reachable(&mut self, node: NodeId, is_reachable: bool) -> bool {
        let peer = self.connected.get_mut(&node);
        peer.is_some_and(|peer| std::mem::replace(&mut peer.is_reachable, is_reachable) != is_reachable)
    }

    /// Returns the peers without a working connection.
    pub(crate) fn unreachable(&self) -> BTreeSet<NodeId> {
        self.connected.iter().filter(|(_, peer)| !peer.is_reachable).map(|(node, _)| *node).collect()
    }

    /// Returns the replicator for a node, if its address is known.
    pub(crate) fn replicator(&mut self, node: NodeId) -> Option<&Addr<ToReplicator>> {
        if !self.connected.contains_key(&node) {
            let address = self.announced.get(&node)?.clone();
            self.connect(node, address);
        }
        self.connected.get(&node).map(|peer| &peer.replicator)
    }

    /// Returns the replicator for a node, if there is a working connection to it.
    pub(crate) fn reachable(&mut self, node: NodeId) -> Option<&Addr<ToReplicator>> {
        self.replicator(node)?;
        self.connected.get(&node).filter(|peer| peer.is_reachable).map(|peer| &peer.replicator)
    }

    /// Sends a message that may get lost. If the queue of the replicator is full, the message is dropped.
    pub(crate) fn send(&mut self, node: NodeId, message: Message) {
        if let Some(replicator) = self.replicator(node) {
            let _ = replicator.try_send(ToReplicator::Send(message));
        }
    }

    /// Sends the address of this node to a peer whose log may not contain it.
    pub(crate) fn announce_address(&mut self, peer: NodeId, raft: &Raft) {
        let configured = self.configured.get(&raft.id()).map(String::as_str);
        if let Some(address) = configured.or_else(|| raft.membership().address(raft.id())) {
            let address = address.to_owned();
            self.send(peer, Message::AnnounceAddress(AnnounceAddress { address }));
        }
    }

    /// Called when a node has sent its address. The address in the log has priority, unless the node is
    /// unreachable there.
    pub(crate) fn address_announced(&mut self, node: NodeId, address: String) {
        if let Some(peer) = self.connected.get(&node) {
            if !peer.is_reachable {
                self.connect(node, address);
            }
        } else if self.announced.len() < ANNOUNCED_MAX || self.announced.contains_key(&node) {
            self.announced.insert(node, address);
        }
    }

    /// Sends a peer the reason why this node rejects it, and logs the reason if it is new.
    pub(crate) fn reject(&mut self, peer: NodeId, reason: IdentityMismatch, raft: &Raft) {
        if matches!(reason, IdentityMismatch::DifferentCluster { node, .. } if node == raft.id()) {
            // This node has the wrong log, so its own status reports the problem.
            return self.rejected_by(peer, reason, raft);
        }
        if self.rejected.get(&peer) != Some(&reason) && self.rejected.len() < REJECTED_MAX {
            tracing::warn!(node = %raft.id(), %peer, "rejected another node: {reason}");
            self.rejected.insert(peer, reason.clone());
        }
        self.send(peer, Message::IdentityMismatch(reason));
    }

    /// Called when a peer rejects this node. The peer may be wrong, because its log may be behind, so this
    /// node keeps running. That is safe: if the peer is right, all nodes with newer logs reject this node
    /// too.
    pub(crate) fn rejected_by(&mut self, peer: NodeId, reason: IdentityMismatch, raft: &Raft) {
        let incarnation = raft.identity().incarnation;
        let is_recorded = incarnation != 0 && raft.membership().incarnation(raft.id()) == incarnation;
        if is_recorded && raft.leader().is_some() && matches!(reason, IdentityMismatch::ReplacedDisk { .. }) {
            // The cluster accepts this node. The rejection is for a delayed message, sent from an earlier
            // data directory.
            return;
        }
        if self.rejected_by_peer.as_ref() != Some(&reason) {
            tracing::error!(node = %raft.id(), %peer, "another node rejects this one: {reason}");
            self.rejected_by_peer = Some(reason);
        }
    }

    /// Returns the reason why another node rejects this one, if any does.
    pub(crate) fn rejection(&self) -> Option<String> {
        self.rejected_by_peer.as_ref().map(IdentityMismatch::to_string)
    }

    /// Updates the list of nodes from which this node accepts messages.
    pub(crate) fn update_expected(&self, raft: &Raft) {
        let has_leader = raft.leader().is_some() && !raft.membership().voters().is_empty();
        self.expected.set(has_leader.then(|| raft.peers().keys().copied().collect()));
    }
}

impl Drop for Peers {
    /// No replicator outlives the consensus actor, even if that actor panics.
    fn drop(&mut self) {
        for peer in self.connected.values() {
            peer.replicator.send(ToReplicator::Stop);
        }
    }
}

/// The nodes from which this node expects messages. `None` if it accepts messages from any node.
///
/// While a node has a leader, it learns of new members from that leader, so it can reject all other nodes.
/// Without a leader, it may be new, or may have missed a membership change, so it accepts messages from any
/// node.
#[derive(Default)]
pub(crate) struct ExpectedPeers(Mutex<Option<BTreeSet<NodeId>>>);

impl ExpectedPeers {
    fn set(&self, expected: Option<BTreeSet<NodeId>>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = expected;
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        let expected = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        expected.as_ref().is_none_or(|expected| expected.contains(&node))
    }
}
