//! Records the new address of a member in the log, if [`Config::self_repair`](crate::Config) is on.
//!
//! If a node has reached a peer for a while at an address that the peer has announced, it tests the logged
//! address. If that fails, it reports the move to the leader. The leader records the address once all other
//! members have reported the same one, apart from silent learners. So the log keeps an address for as long as
//! any member needs it, and never gets one that a member can't reach.
//!
//! Two members that move at once can't announce themselves to each other, so neither could report the other's
//! move. A node therefore relays each such address to its other peers, until the log has it.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::Peers;
use crate::{
    actors::messages::ToReplicator,
    core::Raft,
    model::{
        extensions::{Extensions, Tagged, tag},
        membership::{ChangeError, MembershipChange},
        message::Message,
        types::{LogId, NodeId, Time},
    },
};

/// How long a node waits before each test of a logged address.
const PROBE_EVERY: Duration = Duration::from_secs(10);

/// A report counts until the next one is overdue. A test can take several timeouts of the transport.
const REPORT_VALID_FOR: Duration = Duration::from_secs(20);

type ChangeResult = Result<LogId, ChangeError>;

#[derive(Default)]
pub(super) struct Moves {
    /// The peers that this node reaches elsewhere than the log says.
    peers: BTreeMap<NodeId, Move>,
    /// On the leader: the new address and the time of each report, by the moved node and the sender.
    reports: BTreeMap<(NodeId, NodeId), (String, Time)>,
    /// The leader's change in progress, with the text of its event.
    change: Option<(oneshot::Receiver<ChangeResult>, String)>,
}

struct Move {
    logged: String,
    current: String,
    /// `None` during the test of the logged address, and after it has succeeded.
    probe_at: Option<Time>,
}

/// An address that a member has announced to the sender, and at which the sender reaches it.
#[derive(Serialize, Deserialize)]
struct RelayedAddress {
    node: NodeId,
    disk: u64,
    address: String,
}

impl Tagged for RelayedAddress {
    const TAG: u32 = tag::RELAYED_ADDRESS;
}

impl Peers {
    /// Tests the logged addresses that are due, and relays the current ones.
    pub(crate) fn probe_moved(&mut self, raft: &Raft, now: Time) {
        let mut before: BTreeMap<NodeId, Move> = std::mem::take(&mut self.moves.peers);
        let mut relayed = Vec::new();
        for (node, logged, current) in self.addresses.moved() {
            let Some(peer) = self.connected.get(&node).filter(|peer| peer.is_reachable) else { continue };
            let same = before.remove(&node).filter(|it| (&it.logged, &it.current) == (logged, current));
            let is_new = same.is_none();
            let mut probe_at: Option<Time> = same.map_or(Some(now.after(PROBE_EVERY)), |it| it.probe_at);
            let is_due = probe_at.take_if(|due| *due <= now).is_some();
            if is_due {
                peer.replicator.send(ToReplicator::Probe(logged.clone()));
            }
            // The receiver takes this as a sign of life. The other groups share the main group's connection.
            let is_member = self.addresses.reached(node).is_none_or(|disk| !peer.expected.is_other(disk));
            if (is_new || is_due) && is_member && raft.is_main_group() {
                relayed.push(RelayedAddress {
                    node,
                    disk: peer.expected.incarnation,
                    address: current.clone(),
                });
            }
            let (logged, current) = (logged.clone(), current.clone());
            self.moves.peers.insert(node, Move { logged, current, probe_at });
        }
        for address in relayed {
            for peer in raft.peers().keys().filter(|peer| **peer != address.node) {
                self.send(*peer, Message::Extension(Extensions::of(&address)));
            }
        }
    }

    /// A relayed address counts like an announced one, so the connection still has to reach the right disk.
    pub(crate) fn receive_relayed_address(&mut self, extensions: &Extensions, raft: &Raft, now: Time) {
        if let Some(RelayedAddress { node, disk, address }) = extensions.get()
            && let Some(peer) = self.connected.get(&node)
        {
            self.addresses.announced((node, disk), &address, peer.is_reachable, now);
            self.update_route(node, raft);
        }
    }

    /// Returns the report for the leader.
    pub(crate) fn probe_failed(
        &mut self,
        node: NodeId,
        address: &str,
        now: Time,
    ) -> Option<MembershipChange> {
        let moved: &mut Move = self.moves.peers.get_mut(&node).filter(|it| it.logged == address)?;
        moved.probe_at = Some(now.after(PROBE_EVERY));
        Some(MembershipChange::with_reported_move(node, &moved.current))
    }

    /// Called for each membership change that the node `from` asks for.
    pub(crate) fn note_change(&mut self, from: NodeId, change: &MembershipChange, raft: &Raft, now: Time) {
        let is_member = |node: NodeId| raft.leader() == Some(raft.id()) && raft.membership().contains(node);
        if let Some((node, address)) = change.reported_move().filter(|it| is_member(it.0) && is_member(from))
        {
            self.moves.reports.insert((node, from), (address.to_owned(), now));
        }
        // If a member has lost its disk and its address at once, only its request to join shows where it is.
        if let Some((node, address)) = change.requested_join()
            && is_member(node)
            && raft.standing().admits_nodes
            && !raft.contact(node).has_empty_disk
        {
            self.addresses.admit(node, (!raft.contact(node).is_in_contact).then_some(address), now);
            self.update_route(node, raft);
        }
    }

    /// Returns a change that records a new address, and the channel for its result.
    pub(crate) fn agreed_move(
        &mut self,
        raft: &Raft,
        now: Time,
    ) -> Option<(MembershipChange, oneshot::Sender<ChangeResult>)> {
        let (Moves { reports, change, .. }, members) = (&mut self.moves, raft.membership());
        reports.retain(|(node, _), (address, at)| {
            let is_new: bool = members.address(*node).is_some_and(|logged| logged != address);
            is_new && now.since(*at) < REPORT_VALID_FOR && raft.leader() == Some(raft.id())
        });
        if reports.is_empty() || change.is_some() || !raft.standing().may_change_unasked {
            return None;
        }
        // Only the core checks who responds at an address.
        let silent: Vec<NodeId> = raft.unresponsive_peers(now);
        let counts = |member: &NodeId| members.is_voter(*member) || !silent.contains(member);
        let (&(node, _), (address, _)) = reports.iter().find(|((node, _), (address, _))| {
            let agrees = |other: NodeId| reports.get(&(*node, other)).is_some_and(|it| it.0 == *address);
            !silent.contains(node) && members.nodes().filter(counts).all(|it| it == *node || agrees(it))
        })?;
        let (old, new) = (members.address(node)?.escape_debug(), address.escape_debug());
        let action = format!("records the address {new} of node {node}, because no member reaches {old}");
        let (reply, result) = oneshot::channel();
        *change = Some((result, action));
        Some((MembershipChange::new().set_address(node, address), reply))
    }

    /// Returns the text of the event if that change has succeeded.
    pub(crate) fn recorded_move(&mut self) -> Option<String> {
        let result = self.moves.change.as_mut()?.0.try_recv();
        let (_, action) = self.moves.change.take_if(|_| result != Err(TryRecvError::Empty))?;
        matches!(result, Ok(Ok(_))).then_some(action)
    }
}
