//! Whether another voter can lead while this node works on a large state. The consensus actors agree on the
//! turns, because they own the work.

use std::cmp::Reverse;

use super::Autopilot;
use crate::{core::protocol::Protocol, model::types::NodeId};

/// What a leader knows about the peers that could relieve it. Empty on any other node.
pub(crate) struct TurnView {
    /// The other members with a state that respond.
    pub(crate) replicas: Vec<NodeId>,
    /// Whether one of them may lead, even if it is not ready yet.
    pub(crate) has_stand_in: bool,
    /// Whether one may lead, but none is ready.
    pub(crate) awaits_successor: bool,
    pub(crate) is_healthy: bool,
    /// Those that can take over at once, the best one first. Only a healthy cluster has any: in any other, an
    /// election can fail, or make a repair begin again.
    pub(crate) stand_ins: Vec<NodeId>,
}

impl Autopilot {
    pub(crate) fn turn_view(&self, view: &Protocol) -> TurnView {
        let (members, is_healthy) = (view.membership(), self.health.is_cluster_healthy(view));
        let is_replica =
            |node: &NodeId| *node != view.id() && !members.is_witness(*node) && view.responds(*node);
        let replicas = Vec::from_iter(members.nodes().filter(is_replica));
        let mut stand_ins = Vec::from_iter(replicas.iter().copied().filter(|node| members.can_lead(*node)));
        let (has_stand_in, silent) = (!stand_ins.is_empty(), view.unresponsive_peers(view.now()));
        stand_ins.retain(|node| {
            is_healthy
                && !silent.contains(node)
                && view.follower(*node).is_some_and(|it| it.is_ready && it.is_close && !it.is_behind)
        });
        stand_ins.sort_by_key(|node| {
            Reverse((members.priority(*node), view.follower(*node).map(|it| it.match_index)))
        });
        let awaits_successor = has_stand_in && view.best_successor().is_none();
        TurnView { replicas, has_stand_in, awaits_successor, is_healthy, stand_ins }
    }
}
