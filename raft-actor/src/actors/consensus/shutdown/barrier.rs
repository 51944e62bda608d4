//! Keeps a former leader running until no forwarded write and no reply to one is in flight.
//!
//! A follower forwards writes until it sees the next term. If the former leader stopped earlier, the outcome
//! of those writes would be unknown. So it makes two round trips to each peer. A link keeps the order of its
//! messages, so:
//!
//! 1. The first reply follows the last write that the peer forwards, because the request has the new term.
//! 2. The second reply shows that the peer has received the replies to those writes.
//!
//! The request is a `ReadIndex`, because every release replies to it in every role.

use std::collections::BTreeMap;

use crate::{
    actors::consensus::peers::Peers,
    core::Raft,
    model::{
        message::{Message, ReadId, ReadIndex},
        types::NodeId,
    },
};

/// The ids of the two requests. No read has such an id, so the core ignores the replies.
const FIRST: ReadId = ReadId(u64::MAX - 1);
const SECOND: ReadId = ReadId(u64::MAX);

/// The peers that have not finished both round trips.
#[derive(Default)]
pub(crate) struct Barrier(BTreeMap<NodeId, Trip>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Trip {
    Due(ReadId),
    Sent(ReadId),
}

impl Barrier {
    pub(super) fn begin(raft: &Raft) -> Barrier {
        Barrier(raft.peers().keys().map(|peer| (*peer, Trip::Due(FIRST))).collect())
    }

    pub(crate) fn replied(&mut self, peer: NodeId, id: ReadId) {
        if self.0.get(&peer) != Some(&Trip::Sent(id)) {
            return;
        }
        match id {
            FIRST => self.0.insert(peer, Trip::Due(SECOND)),
            _ => self.0.remove(&peer),
        };
    }

    /// Sends the requests that are due, and returns whether all reachable peers have finished. Call this
    /// after a step, so that the requests follow the replies to forwarded writes.
    pub(super) fn advance(&mut self, raft: &Raft, peers: &mut Peers) -> bool {
        self.0.retain(|peer, _| peers.reachable(*peer).is_some());
        for (peer, trip) in &mut self.0 {
            if let Trip::Due(id) = *trip {
                peers.send(*peer, Message::ReadIndex(ReadIndex { term: raft.term(), id }));
                *trip = Trip::Sent(id);
            }
        }
        self.0.is_empty()
    }
}
