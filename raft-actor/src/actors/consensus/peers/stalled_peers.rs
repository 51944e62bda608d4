//! Notices followers that respond to heartbeats, but store no new entries. Their lag does not show this,
//! because it stays small while there are few writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    core::Raft,
    status::{PeerState, Status},
    types::{LogIndex, NodeId, Time},
};

/// The number of maximum election timeouts without progress after which replication has stalled.
const TIMEOUTS_MAX: u32 = 3;

#[derive(Default)]
pub(crate) struct StalledPeers {
    /// The match index of each peer that lacks entries, and the number of later samples with the same index.
    waiting: BTreeMap<NodeId, (LogIndex, u32)>,
    next_sample: Time,
}

impl StalledPeers {
    /// Takes at most one sample per `election_timeout`.
    pub(crate) fn sample(&mut self, raft: &Raft, now: Time, election_timeout: Duration) {
        if now < self.next_sample {
            return;
        }
        self.next_sample = now.after(election_timeout);
        let before = std::mem::take(&mut self.waiting);
        for (node, peer) in raft.status(now).peers {
            let responds = peer.last_contact.is_some_and(|silence| silence <= election_timeout);
            if responds && peer.lag > 0 && peer.state != PeerState::Snapshot {
                let same = before.get(&node).filter(|(index, _)| *index == peer.match_index);
                let samples = same.map_or(0, |(_, samples)| samples.saturating_add(1));
                self.waiting.insert(node, (peer.match_index, samples));
            }
        }
    }

    /// Returns an error for new writes if no quorum can store them. A follower can't tell the leader that its
    /// log is full, but it then stalls and declines leadership at the same time.
    pub(crate) fn lack_of_space(&self, raft: &Raft) -> Option<String> {
        let stalled = self.waiting.iter().filter(|(_, (_, samples))| *samples >= TIMEOUTS_MAX - 1);
        let full: Vec<NodeId> =
            stalled.map(|(node, _)| *node).filter(|node| raft.is_blocked(*node)).collect();
        let node: &NodeId = full.first()?;
        raft.membership().is_quorum_impossible(|node| full.contains(&node)).then(|| {
            format!(
                "no quorum stores new writes; check whether the disk of node {node} is full, and run \
                 `raftctl health`"
            )
        })
    }

    /// Returns the stalled peers, except those that have made progress since the last sample.
    pub(crate) fn among(&self, status: &Status) -> BTreeSet<NodeId> {
        let stalled = self.waiting.iter().filter(|(node, (index, samples))| {
            *samples >= TIMEOUTS_MAX && status.peers.get(node).is_some_and(|peer| peer.match_index == *index)
        });
        stalled.map(|(node, _)| *node).collect()
    }
}
