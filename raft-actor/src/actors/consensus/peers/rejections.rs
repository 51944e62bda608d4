//! Reports which nodes this node rejects, and why other nodes reject this one.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    config::Config,
    core::Raft,
    message::IdentityMismatch,
    types::{NodeId, Time},
};

/// Users' log filters name this target.
const LOG_TARGET: &str = "raft_actor::actors::peers";

/// The maximum number of rejected peers that are remembered.
const REJECTED_MAX: usize = 256;

/// A leader repeats its rejection in every election timeout. After this many, a rejection is outdated.
const TIMEOUTS_VALID: u32 = 3;

const YIELDED: &str = "this node started with an empty data directory although the cluster already exists, \
    so it neither votes nor serves; if a volume is missing, mount it and restart the node; otherwise, run \
    `raftctl member remove` if the node is a member, start it with an empty directory and `join`, and run \
    `raftctl member add`; to create a new cluster or to restore a backup, stop all nodes and empty all their \
    directories first";

const RETIRED: &str = "it has formed a second cluster in the meantime, so keep its directory if clients have \
    written to it: `raft-storage recover` makes that data available again";

pub(crate) struct Rejections {
    valid_for: Duration,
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
        Rejections { valid_for, sent: BTreeMap::new(), received: None, has_yielded: false }
    }

    /// Called when the members have changed. Earlier results of identity checks may be outdated.
    pub(crate) fn clear(&mut self) {
        self.sent.clear();
        self.received = None;
    }

    /// Logs why this node rejects a peer, if the reason is new.
    pub(crate) fn sent(&mut self, peer: NodeId, reason: &IdentityMismatch, raft: &Raft) {
        if self.sent.get(&peer) != Some(reason) && self.sent.len() < REJECTED_MAX {
            tracing::warn!(target: LOG_TARGET, node = %raft.id(), %peer, "rejected another node: {reason}");
            self.sent.insert(peer, reason.clone());
        }
    }

    /// Called when a peer rejects this node. While there is a leader, only its opinion counts: any other node
    /// may be stray or outdated.
    pub(crate) fn received(&mut self, from: NodeId, reason: IdentityMismatch, raft: &Raft, now: Time) {
        if raft.leader().is_some_and(|leader| leader != from) && raft.has_history() {
            return;
        }
        if self.received.is_none() {
            tracing::error!(
                target: LOG_TARGET,
                node = %raft.id(), peer = %from, "another node rejects this one: {reason}"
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
                    target: LOG_TARGET,
                    node = %raft.id(), "{}", self.refusal(raft).unwrap_or_default()
                );
            }
            return;
        }
        self.has_yielded = false;
        let (Some(leader), Some(received)) = (raft.leader(), &mut self.received) else { return };
        let until: Time = *received.until.get_or_insert(now.after(self.valid_for));
        if now >= until || (received.from != leader && raft.has_history()) {
            self.received = None;
        }
    }

    /// Returns whether even a local read would pass off an empty state as that of the cluster.
    pub(crate) fn bars_reads(&self, raft: &Raft) -> bool {
        raft.has_yielded() || (self.received.is_some() && !raft.has_history())
    }

    pub(crate) fn is_disk_replaced(&self, node: NodeId) -> bool {
        self.received.as_ref().is_some_and(|it| it.reason == IdentityMismatch::ReplacedDisk { node })
    }

    /// Returns why this node cannot take part in the cluster, and what to do about it.
    pub(crate) fn refusal(&self, raft: &Raft) -> Option<String> {
        let reason: Option<String> = self.received.as_ref().map(|received| received.reason.to_string());
        if !raft.has_yielded() {
            return reason;
        }
        let retired: String = if raft.is_retired() { format!("; {RETIRED}") } else { String::new() };
        let evidence: String = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
        Some(format!("{YIELDED}{retired}{evidence}"))
    }
}
