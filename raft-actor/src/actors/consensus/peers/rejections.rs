//! Reports which nodes this node rejects, and why other nodes reject this one.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    core::Raft,
    model::{
        config::Config,
        message::IdentityMismatch,
        types::{NodeId, Time},
    },
};

/// The maximum number of rejected peers that are remembered.
const REJECTED_MAX: usize = 256;

/// A leader repeats its rejection in every election timeout. After this many, a rejection is outdated.
const TIMEOUTS_VALID: u32 = 3;

const YIELDED: &str = "this node started with an empty data directory although the cluster already exists, \
    so it neither votes nor serves; if a volume is missing, mount it and restart the node; otherwise, run \
    `raftctl member remove` if the node is a member, start it with an empty directory and `join`, and run \
    `raftctl member add`; to create a new cluster or to restore a backup, stop all nodes and empty all their \
    directories first";

const DUPLICATE: &str = "if two processes use this node id, only stop the rejected one, or give it a new id";

const RETIRED: &str = "it has formed a second cluster in the meantime, so keep its directory if clients have \
    written to it: `raft-storage recover` makes that data available again";

pub(crate) struct Rejections {
    valid_for: Duration,
    self_repair: bool,
    /// The peers that this node rejects, and why.
    sent: BTreeMap<NodeId, IdentityMismatch>,
    received: Option<Received>,
    /// Whether this node has logged that it yields to another cluster.
    has_yielded: bool,
}

struct Received {
    from: NodeId,
    reason: IdentityMismatch,
    /// `None` if the rejection holds until this node has a leader.
    until: Option<Time>,
}

impl Rejections {
    pub(crate) fn new(config: &Config) -> Rejections {
        let valid_for: Duration = config.election_timeout_max.saturating_mul(TIMEOUTS_VALID);
        let self_repair: bool = config.self_repair;
        Rejections { valid_for, self_repair, sent: BTreeMap::new(), received: None, has_yielded: false }
    }

    fn explain(&self, reason: &IdentityMismatch) -> String {
        match reason {
            IdentityMismatch::ReplacedDisk { node } if self.self_repair => format!(
                "the data directory of node {node} is not the one that the cluster has recorded; \
                 {DUPLICATE}; otherwise, if it is empty, this heals by itself while the other voters are a \
                 quorum, but a removed node needs `raftctl member add`; if it has other data, start the node \
                 with its own directory, or with an empty one"
            ),
            IdentityMismatch::ReplacedDisk { .. } => format!("{reason}; but {DUPLICATE}"),
            _ => reason.to_string(),
        }
    }

    /// Called when the members have changed. Earlier results of identity checks may be outdated.
    pub(crate) fn clear(&mut self) {
        self.sent.clear();
        self.received = None;
    }

    /// Logs why this node rejects a peer, if the reason is new.
    pub(crate) fn sent(&mut self, peer: NodeId, reason: &IdentityMismatch, raft: &Raft) {
        if self.sent.get(&peer) != Some(reason) && self.sent.len() < REJECTED_MAX {
            let text: String = self.explain(reason);
            tracing::warn!(node = %raft.id(), %peer, "rejected another node: {text}");
            self.sent.insert(peer, reason.clone());
        }
    }

    /// Called when a peer rejects this node. While there is a leader, only its opinion counts: any other node
    /// may be stray or outdated.
    pub(crate) fn received(&mut self, from: NodeId, reason: IdentityMismatch, raft: &Raft, now: Time) {
        if raft.leader().is_some_and(|leader| leader != from) && raft.standing().has_history {
            return;
        }
        if self.received.is_none() {
            tracing::error!(
                node = %raft.id(), peer = %from, "another node rejects this one: {}", self.explain(&reason)
            );
        }
        let until: Option<Time> = raft.leader().map(|_| now.after(self.valid_for));
        self.received = Some(Received { from, reason, until });
    }

    /// Forgets an outdated rejection, and logs when this node begins to yield to another cluster.
    pub(crate) fn follow(&mut self, raft: &Raft, now: Time) {
        if raft.has_yielded() {
            if !std::mem::replace(&mut self.has_yielded, true) {
                tracing::error!(
                    node = %raft.id(), "{}", self.refusal(raft).unwrap_or_default()
                );
            }
            return;
        }
        self.has_yielded = false;
        let (Some(leader), Some(received)) = (raft.leader(), &mut self.received) else { return };
        let until: Time = *received.until.get_or_insert(now.after(self.valid_for));
        if now >= until || (received.from != leader && raft.standing().has_history) {
            self.received = None;
        }
    }

    /// Returns whether even a local read would pass off an empty state as that of the cluster.
    pub(crate) fn bars_reads(&self, raft: &Raft) -> bool {
        let has_evidence: bool = self.received.is_some() || (self.self_repair && raft.fence().is_some());
        raft.has_yielded() || (has_evidence && !raft.standing().has_history)
    }

    pub(crate) fn refused_by(&self) -> Option<NodeId> {
        self.received.as_ref().map(|received| received.from)
    }

    pub(crate) fn is_disk_replaced(&self, node: NodeId) -> bool {
        self.received.as_ref().is_some_and(|it| it.reason == IdentityMismatch::ReplacedDisk { node })
    }

    /// Returns why this node cannot take part in the cluster, and what to do about it.
    pub(crate) fn refusal(&self, raft: &Raft) -> Option<String> {
        let reason: Option<String> = self.received.as_ref().map(|received| self.explain(&received.reason));
        if !raft.has_yielded() {
            return reason;
        }
        let retired: String = if raft.standing().is_retired { format!("; {RETIRED}") } else { String::new() };
        let evidence: String = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
        Some(format!("{YIELDED}{retired}{evidence}"))
    }
}
