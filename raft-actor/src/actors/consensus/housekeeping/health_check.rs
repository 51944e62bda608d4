//! The check before each transfer for a turn: every member works, and no replicas are known to differ.
//!
//! The core knows the first part. For the second, the leader requests the recent digests of the replicas.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    actors::consensus::peers::Peers,
    core::Raft,
    model::{
        extensions::{Extensions, Tagged, tag},
        message::Message,
        status::{Comparison, StateDigest},
        types::{NodeId, Time},
    },
};

#[derive(Serialize, Deserialize)]
pub(crate) struct DigestsRequest {
    pub(crate) id: u64,
}

impl Tagged for DigestsRequest {
    const TAG: u32 = tag::DIGESTS_REQUEST;
}

#[derive(Serialize, Deserialize)]
pub(crate) struct DigestsResponse {
    pub(crate) id: u64,
    pub(crate) digests: Vec<StateDigest>,
}

impl Tagged for DigestsResponse {
    const TAG: u32 = tag::DIGESTS_RESPONSE;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Pending,
    Healthy,
    Unhealthy,
    Diverged,
    /// Every possible stand-in has restarted since the last comparison.
    Uncompared,
}

/// Lasts while a transfer is due.
pub(super) struct HealthCheck {
    began: Time,
    /// Whether every member works, and since when that is so.
    works: (bool, Time),
    digests: BTreeMap<NodeId, Vec<StateDigest>>,
    pub(super) verdict: Verdict,
}

impl HealthCheck {
    pub(super) fn new(now: Time) -> HealthCheck {
        HealthCheck { began: now, works: (true, now), digests: BTreeMap::new(), verdict: Verdict::Pending }
    }

    pub(super) fn receive(&mut self, from: NodeId, response: DigestsResponse) {
        if response.id == self.began.0 {
            self.digests.insert(from, response.digests);
        }
    }

    /// Returns whether only other replicas have digests. A restart must not hide that a state differs.
    pub(super) fn is_uncompared(&self, node: NodeId, own: &[StateDigest]) -> bool {
        let has_any = !own.is_empty() || self.digests.values().any(|it| !it.is_empty());
        has_any && self.digests.get(&node).is_some_and(Vec::is_empty)
    }

    /// Requests the missing digests, and updates the verdict.
    pub(super) fn update(
        &mut self,
        own: &[StateDigest],
        raft: &Raft,
        peers: &mut Peers,
        timeout: Duration,
        now: Time,
    ) {
        let view = raft.turn_view();
        let missing =
            Vec::from_iter(view.replicas.iter().copied().filter(|it| !self.digests.contains_key(it)));
        for node in &missing {
            peers.send(*node, Message::Extension(Extensions::of(&DigestsRequest { id: self.began.0 })));
        }
        if self.works.0 != view.is_healthy {
            self.works = (!self.works.0, now);
        }
        let digests = self.digests.iter().map(|(node, digests)| (*node, &digests[..]));
        let comparison = Comparison::of(&digests.chain([(raft.id(), own)]).collect());
        let (works, has_lasted) = (self.works.0, now.since(self.works.1) >= timeout);
        let mut stand_ins = view.replicas.into_iter().filter(|node| raft.membership().can_lead(*node));
        let is_uncompared = stand_ins.all(|node| self.is_uncompared(node, own));
        self.verdict = match works {
            _ if comparison.divergence.is_some() => Verdict::Diverged,
            true if is_uncompared => Verdict::Uncompared,
            // An older release never responds.
            true if missing.is_empty() || has_lasted => Verdict::Healthy,
            // A reconnect is no reason to pause all writes.
            false if has_lasted => Verdict::Unhealthy,
            _ => Verdict::Pending,
        };
    }
}
