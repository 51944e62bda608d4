//! Orders the snapshot of a clean stop, unless this replica has diverged. A replay can repair such a state,
//! and a snapshot would make it permanent.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use crate::{
    actors::{
        consensus::{
            Consensus,
            housekeeping::{DigestsRequest, DigestsResponse},
        },
        messages::{LastSnapshot, ToApplier},
    },
    environment::runtime::{SharedRuntime, timeout},
    model::{
        extensions::Extensions,
        message::Message,
        status::{Comparison, StateDigest},
        types::{NodeId, Time},
    },
};

/// No check before a turn has this id.
const ID: u64 = u64::MAX;

/// What the other replicas have sent for this node's stop, or for their own.
#[derive(Default)]
pub(crate) struct PeerDigests {
    received: BTreeMap<NodeId, Vec<StateDigest>>,
    pub(super) awaited: BTreeSet<NodeId>,
}

impl PeerDigests {
    pub(crate) fn receive(&mut self, from: NodeId, extensions: &Extensions) {
        if let Some(DigestsResponse { id: ID, digests }) = extensions.get() {
            self.received.insert(from, digests);
            self.awaited.remove(&from);
        }
    }
}

impl Consensus {
    /// The request contains this node's digests, because the last replica to stop has nobody to ask.
    pub(crate) fn begin_shutdown(&mut self, now: Time) {
        let digests: Vec<StateDigest> = self.reports.digests.recent.clone();
        if self.shutdown.is_running() && !digests.is_empty() && self.raft.stops_with_snapshot() {
            let mut extensions = Extensions::of(&DigestsRequest { id: ID });
            extensions.set(Some(&DigestsResponse { id: ID, digests }));
            for node in self.other_replicas() {
                self.peers.send(node, Message::Extension(extensions.clone()));
                self.shutdown.digests.awaited.insert(node);
            }
        }
        self.shutdown.begin(now);
    }

    fn has_diverged(&self) -> bool {
        let (id, own) = (self.raft.id(), &self.reports.digests.recent[..]);
        let others = self.shutdown.digests.received.iter().map(|(node, digests)| (*node, &digests[..]));
        Comparison::of(&others.chain([(id, own)]).collect()).divergence.is_some_and(|it| it.odd.contains(&id))
    }

    /// Called when the core has stopped, so the node neither leads nor receives entries during the snapshot.
    /// Returns a future that ends with the snapshot, or at the timeout.
    pub(super) fn order_last_snapshot(
        &mut self,
        runtime: SharedRuntime,
        now: Time,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let until: Time = self.shutdown.began.after(self.config.shutdown_timeout);
        let is_clean: bool = self.shutdown.state.failure().is_none() && now < until;
        let keeps: u64 = self.raft.last_snapshot_keeps().filter(|_| is_clean && !self.has_diverged())?;
        let (_in_progress, ended) = oneshot::channel();
        let slots = self.snapshot_share.as_ref().map(|share| share.limits.writes.clone());
        self.actors.applier.send(ToApplier::LastSnapshot(LastSnapshot { keeps, until, slots, _in_progress }));
        Some(async move { _ = timeout(&*runtime, until.since(now), ended).await })
    }
}
