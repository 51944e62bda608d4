//! The other nodes: the connections to them, and which of them this node accepts.
//!
//! There is one replicator per peer. It starts when a new member is in the log, moves with the address of the
//! member, and stops after the member has been removed.
//!
//! A node that is new, or whose log is far behind, receives messages from nodes that are missing in its log.
//! These nodes also send their addresses. The node connects to them when it has a reply to send.

mod addresses;
mod disks;
mod identity;
mod moves;
mod outdated_members;
mod rejections;
mod removal;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;

use self::{
    addresses::Addresses, moves::Moves, outdated_members::OutdatedMembers, rejections::Rejections,
    removal::Removal,
};
use crate::{
    actors::{expected_disk::ExpectedDisk, messages::ToReplicator},
    core::Raft,
    environment::runtime::mailbox::Addr,
    model::{
        config::Config,
        message::{AnnounceAddress, IdentityMismatch, Message},
        types::{NodeId, SenderIdentity, Time},
    },
};

/// Starts a replicator for a peer at an address. The last argument is the number in its reports.
pub(crate) type StartReplicator =
    Box<dyn Fn(NodeId, String, SenderIdentity, u64) -> Addr<ToReplicator> + Send>;

pub(crate) struct Peers {
    start_replicator: StartReplicator,
    /// The number of replicators that this node has started.
    started: u64,
    /// The identity that this node sends to its peers.
    identity: SenderIdentity,
    connected: BTreeMap<NodeId, Peer>,
    addresses: Addresses,
    expected: Arc<ExpectedPeers>,
    next_announcement: Time,
    moves: Moves,
    outdated_members: OutdatedMembers,
    pub(super) rejections: Rejections,
    removal: Removal,
    /// Whether this node refuses requests, because it is no member anymore.
    pub(super) is_removed: bool,
}

struct Peer {
    /// The addresses that the replicator knows.
    candidates: Vec<String>,
    expected: Arc<ExpectedDisk>,
    replicator: Addr<ToReplicator>,
    number: u64,
    is_reachable: bool,
}

impl Peers {
    /// `configured` contains the addresses that this node was started with, and `process` the address that it
    /// shares with other groups.
    pub(crate) fn new(
        start_replicator: StartReplicator,
        (configured, process): (BTreeMap<NodeId, String>, Option<String>),
        expected: Arc<ExpectedPeers>,
        raft: &Raft,
        config: &Config,
    ) -> Peers {
        expected.0.lock().own_disk = raft.identity().incarnation;
        let mut peers = Peers {
            start_replicator,
            started: 0,
            identity: raft.identity(),
            connected: BTreeMap::new(),
            addresses: Addresses::new(configured, process.filter(|_| config.self_repair)),
            expected,
            next_announcement: Time(0),
            moves: Moves::default(),
            outdated_members: OutdatedMembers::new(config),
            rejections: Rejections::new(config),
            removal: Removal::new(config),
            is_removed: false,
        };
        peers.follow_members(raft);
        peers
    }

    /// Opens, moves and closes connections, so that they match the peers of the core.
    pub(crate) fn follow_members(&mut self, raft: &Raft) {
        self.close_others(raft);
        self.expected.0.lock().history = raft.membership().history_marks();
        self.expected.0.lock().disks.retain(|node, _| knows_disk(*node, raft));
        for (node, address) in self.addresses.follow_members(raft) {
            if let Some(peer) = self.connected.get(&node) {
                peer.replicator.send(ToReplicator::ChangeAddress(address));
            }
        }
        if self.identity != raft.identity() {
            self.identity = raft.identity();
            for peer in self.connected.values() {
                peer.replicator.send(ToReplicator::ChangeIdentity(self.identity));
            }
        }
        for node in raft.peers().keys() {
            self.update_route(*node, raft);
            // This also opens the connection, so that followers find each other before they need to.
            self.announce_address(*node, raft);
        }
        self.update_expected(raft);
    }

    pub(crate) fn follow_removal(&mut self, raft: &Raft, now: Time) {
        self.is_removed = self.removal.follow(raft, now);
        self.expected.0.lock().is_removed = self.is_removed;
    }

    /// Closes the connections to nodes that are not peers of the core. A reply opens one again.
    pub(crate) fn close_others(&mut self, raft: &Raft) {
        for (_, peer) in self.connected.extract_if(.., |node, _| !raft.peers().contains_key(node)) {
            peer.replicator.send(ToReplicator::Stop);
        }
    }

    fn update_route(&mut self, node: NodeId, raft: &Raft) {
        self.addresses.update_expected(node, raft);
        match knows_disk(node, raft) {
            true => self.expected.0.lock().disks.insert(node, self.addresses.expected(node)),
            false => self.expected.0.lock().disks.remove(&node),
        };
        self.update_replicator(node);
    }

    fn update_replicator(&mut self, node: NodeId) {
        let candidates: Vec<String> = self.addresses.candidates(node);
        if let Some(peer) = self.connected.get_mut(&node).filter(|peer| peer.candidates != candidates) {
            peer.candidates.clone_from(&candidates);
            peer.replicator.send(ToReplicator::ChangeCandidates(candidates));
        }
        let expected = self.addresses.expected(node);
        if let Some(peer) = self.connected.get_mut(&node).filter(|peer| peer.expected != expected) {
            peer.expected = expected.clone();
            peer.replicator.send(ToReplicator::Expect(expected));
        }
    }

    /// Called when a connection has opened. The peer may have restarted, and forgotten where this node is.
    pub(crate) fn connection_opened(
        &mut self,
        node: NodeId,
        address: String,
        disk: Option<u64>,
        raft: &Raft,
    ) {
        if self.connected.contains_key(&node) {
            self.set_reachable(node, true);
            self.removal.refused_by.take_if(|peer| *peer == node);
            self.addresses.connected(node, address, disk);
            self.update_route(node, raft);
            self.announce_address(node, raft);
        }
    }

    /// Called when only a rejected node with this id responds.
    pub(crate) fn look_elsewhere(&mut self, node: NodeId) {
        if let (Some(peer), Some(address)) = (self.connected.get(&node), self.addresses.rejected(node)) {
            peer.replicator.send(ToReplicator::ChangeAddress(address));
        }
    }

    /// Returns the addresses in use for this node and its peers.
    pub(crate) fn addresses(&self, raft: &Raft) -> BTreeMap<NodeId, String> {
        self.addresses.in_use(raft)
    }

    /// Records whether the connection to a peer works. Returns whether this has changed.
    pub(crate) fn set_reachable(&mut self, node: NodeId, is_reachable: bool) -> bool {
        let peer = self.connected.get_mut(&node);
        peer.is_some_and(|peer| std::mem::replace(&mut peer.is_reachable, is_reachable) != is_reachable)
    }

    /// Returns whether a newer replicator than this one connects to `node`.
    pub(crate) fn has_successor(&self, node: NodeId, replicator: u64) -> bool {
        self.connected.get(&node).is_some_and(|peer| peer.number != replicator)
    }

    /// Returns the peers without a working connection.
    pub(crate) fn unreachable(&self) -> BTreeSet<NodeId> {
        self.connected.iter().filter(|(_, peer)| !peer.is_reachable).map(|(node, _)| *node).collect()
    }

    /// Returns the replicator for a node, if its address is known.
    pub(crate) fn replicator(&mut self, node: NodeId) -> Option<&Addr<ToReplicator>> {
        if !self.connected.contains_key(&node) {
            let address: String = self.addresses.candidates(node).into_iter().next()?;
            self.started += 1;
            let number = self.started;
            let replicator = (self.start_replicator)(node, address, self.identity, number);
            let (candidates, expected) = Default::default();
            self.connected
                .insert(node, Peer { candidates, expected, replicator, number, is_reachable: true });
            self.update_replicator(node);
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

    /// Sends the addresses of this node to a peer. If the peer rejects this node, it replies with the reason.
    pub(crate) fn announce_address(&mut self, peer: NodeId, raft: &Raft) {
        // Older releases keep only the last one.
        for address in self.addresses.to_announce(raft).into_iter().rev() {
            self.send(peer, Message::AnnounceAddress(AnnounceAddress { address }));
        }
    }

    /// Called for each message, even if this node rejects its sender: the reason must reach it.
    pub(crate) fn note_sender(
        &mut self,
        from: NodeId,
        identity: SenderIdentity,
        message: &Message,
        raft: &Raft,
        now: Time,
    ) {
        let sender = (from, identity.incarnation);
        match message {
            Message::AnnounceAddress(announced) => {
                self.address_announced(sender, &announced.address, raft, now)
            }
            Message::AppendEntries(append)
                if self.addresses.leader != sender
                    && append.term >= raft.term()
                    && raft.identity_mismatch(from, identity).is_none() =>
            {
                self.addresses.leader = sender;
            }
            _ => {}
        }
    }

    fn address_announced(&mut self, (node, disk): (NodeId, u64), address: &str, raft: &Raft, now: Time) {
        let is_reachable: Option<bool> = self.connected.get(&node).map(|peer| peer.is_reachable);
        self.addresses.announced((node, disk), address, is_reachable == Some(true), now);
        self.update_route(node, raft);
        let has_vouched = raft.contact(node).vouched_incarnation == Some(disk);
        if has_vouched && raft.leader().is_some() && self.addresses.expected(node).is_other(disk) {
            // The core excuses this disk, but its operator needs the reason.
            self.send_rejection(node, Some(disk), IdentityMismatch::ReplacedDisk { node }, raft, now);
        }
        let may_form_cluster =
            || raft.standing().is_empty || (raft.standing().can_found_cluster && raft.is_main_group());
        if is_reachable.is_none() && may_form_cluster() {
            // A stranger may belong to the cluster that this node has forgotten.
            self.announce_address(node, raft);
        }
    }

    /// Updates the list of nodes from which this node accepts messages.
    pub(crate) fn update_expected(&self, raft: &Raft) {
        let has_leader = raft.leader().is_some() && !raft.membership().voters().is_empty();
        // The members in a repaired log can be older than the leader.
        let needs_strangers: bool =
            raft.is_main_group() && (raft.standing().may_be_second_cluster || raft.fence().is_some());
        // A node that catches up can have members from before the leader was added.
        let nodes = || raft.peers().keys().copied().chain(raft.leader()).collect();
        self.expected.0.lock().nodes = (has_leader && !needs_strangers).then(nodes);
    }
}

/// The log of an empty node names no peer, but its leader's messages name that disk.
fn knows_disk(node: NodeId, raft: &Raft) -> bool {
    raft.peers().contains_key(&node) || raft.leader() == Some(node)
}

impl Drop for Peers {
    /// No replicator outlives the consensus actor, even if that actor panics.
    fn drop(&mut self) {
        for peer in self.connected.values() {
            peer.replicator.send(ToReplicator::Stop);
        }
    }
}

/// What the transport and the shared connections need to know about the peers.
#[derive(Default)]
pub(crate) struct ExpectedPeers(Mutex<Expected>);

#[derive(Default)]
struct Expected {
    /// The nodes from which this node expects messages. `None` if it accepts messages from any node.
    ///
    /// While a node has a leader, it learns of new members from that leader, so it can reject all other
    /// nodes. Without a leader, it may be new, or may have missed a membership change, so it accepts messages
    /// from any node. So does a node that only a stranger can tell that it has formed a second cluster.
    nodes: Option<BTreeSet<NodeId>>,
    disks: BTreeMap<NodeId, Arc<ExpectedDisk>>,
    own_disk: u64,
    is_removed: bool,
    history: Vec<u32>,
}

impl ExpectedPeers {
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0.lock().nodes.as_ref().is_none_or(|expected| expected.contains(&node))
    }

    pub(crate) fn disk_of(&self, node: NodeId) -> Option<Arc<ExpectedDisk>> {
        self.0.lock().disks.get(&node).cloned()
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.0.lock().is_removed
    }

    /// See [`Membership::history_marks`](crate::Membership::history_marks).
    pub(crate) fn history_marks(&self) -> Vec<u32> {
        self.0.lock().history.clone()
    }

    pub(crate) fn own_disk(&self) -> u64 {
        self.0.lock().own_disk
    }
}
