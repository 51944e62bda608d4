//! Records the new address of a member in the log, if [`Config::self_repair`](crate::Config) is on.
//!
//! The leader watches all members, and each follower watches the leader. If such a peer has responded for a
//! while at an address that it has announced, the node tests the logged address. Only if that fails does it
//! ask for the change. So the log keeps an address that an operator has chosen, for as long as it works.

use std::{collections::BTreeMap, time::Duration};

use tokio::sync::oneshot::{self, error::TryRecvError};

use super::Peers;
use crate::{
    actors::messages::ToReplicator,
    core::Raft,
    membership::{ChangeError, MembershipChange},
    types::{LogId, NodeId, Time},
};

/// How long a peer must respond at its new address.
const WAIT: Duration = Duration::from_secs(10);

/// The leader refuses a change while another one is in progress.
const RETRY_AFTER: Duration = Duration::from_secs(1);

type ChangeResult = Result<LogId, ChangeError>;

#[derive(Default)]
pub(super) struct Moves {
    peers: BTreeMap<NodeId, Move>,
    /// The changes in progress, each with the text of its event.
    changes: Vec<(oneshot::Receiver<ChangeResult>, String)>,
}

struct Move {
    logged: String,
    current: String,
    /// `None` during the test of the logged address, and after it has succeeded.
    probe_at: Option<Time>,
}

impl Peers {
    /// Tests the logged addresses that are due. Returns the events of the changes that have succeeded.
    pub(crate) fn follow_moves(&mut self, raft: &Raft, now: Time) -> Vec<String> {
        let mut before: BTreeMap<NodeId, Move> = std::mem::take(&mut self.moves.peers);
        for (node, logged, current) in self.addresses.moved() {
            let Some(peer) = self.connected.get(&node).filter(|peer| peer.is_reachable) else { continue };
            // The core has checked the identity of such a peer.
            let responds = raft.leader() == Some(node)
                || (raft.leader() == Some(raft.id()) && !raft.unresponsive_peers(now).contains(&node));
            if !responds || !raft.membership().contains(node) {
                continue;
            }
            let same = before.remove(&node).filter(|it| (&it.logged, &it.current) == (logged, current));
            let mut probe_at: Option<Time> = same.map_or(Some(now.after(WAIT)), |it| it.probe_at);
            if probe_at.take_if(|due| *due <= now).is_some() {
                peer.replicator.send(ToReplicator::Probe(logged.clone()));
            }
            let (logged, current) = (logged.clone(), current.clone());
            self.moves.peers.insert(node, Move { logged, current, probe_at });
        }
        let mut actions: Vec<String> = Vec::new();
        self.moves.changes.retain_mut(|(result, action)| {
            let result = result.try_recv();
            actions.extend(matches!(result, Ok(Ok(_))).then(|| action.clone()));
            result == Err(TryRecvError::Empty)
        });
        actions
    }

    /// Returns the change that records the current address of the peer, and the channel for its result.
    pub(crate) fn probe_failed(
        &mut self,
        node: NodeId,
        address: &str,
        raft: &Raft,
        now: Time,
    ) -> Option<(MembershipChange, oneshot::Sender<ChangeResult>)> {
        let is_logged: bool = raft.membership().address(node) == Some(address);
        let moved: &mut Move =
            self.moves.peers.get_mut(&node).filter(|it| is_logged && it.logged == address)?;
        moved.probe_at = Some(now.after(RETRY_AFTER));
        let (old, new) = (address.escape_debug(), moved.current.escape_debug());
        let action = format!("records the address {new} of node {node}, because it has left {old}");
        let (reply, result) = oneshot::channel();
        self.moves.changes.push((result, action));
        Some((MembershipChange::new().set_address(node, &moved.current), reply))
    }

    /// An empty node knows no peers to which it could announce its address. So if a member has lost its disk
    /// and its address at once, only its request to join shows where it is.
    pub(crate) fn note_join(&mut self, change: &MembershipChange, raft: &Raft) {
        if let Some((node, address)) = change.requested_join().filter(|it| raft.peers().contains_key(&it.0)) {
            self.address_announced(node, address.to_owned(), raft);
        }
    }
}
