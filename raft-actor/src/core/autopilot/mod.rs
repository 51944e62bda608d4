//! The autopilot does what an operator would otherwise do. It reads the protocol, and returns [`Action`]s
//! that the protocol checks. So no safety rule depends on it.
//!
//! [`health`] observes the members, and [`notices`] adds what they tell the leader. From that, [`roles`]
//! chooses the next change of the membership.

mod health;
mod notices;
mod roles;
mod turns;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::turns::TurnView;
use self::{
    health::Health,
    roles::{Cluster, Gate, Handover, Member, Wanted},
};
use super::protocol::{Action, Protocol};
use crate::{
    status::Status,
    types::{GroupId, NodeId, Role, Time},
};

#[derive(Clone, Debug, Default)]
pub(super) struct Autopilot {
    health: Health,
    /// In group 0, the members of the data groups. Empty without shards, and until the node has the map.
    data_nodes: BTreeSet<NodeId>,
    /// In group 0, the last report about each member that is stuck in a data group.
    stuck_nodes: BTreeMap<NodeId, (GroupId, Time)>,
}

impl Autopilot {
    pub(super) fn watch(&mut self, view: &Protocol) {
        if view.is_heartbeat_due() {
            self.health.watch(view);
        }
    }

    pub(super) fn repair(&self, view: &Protocol) -> Option<Action> {
        (view.role() == Role::Leader && view.config().self_repair).then_some(())?;
        roles::repair(&self.cluster(view, None), view.is_heartbeat_due())?.ok()
    }

    pub(super) fn promote(&self, view: &Protocol) -> Option<Action> {
        (view.role() == Role::Leader && !view.membership().pending_promotions().is_empty()).then_some(())?;
        roles::promote(&self.cluster(view, None))?.ok()
    }

    pub(super) fn delay(&self, view: &Protocol) -> Option<Action> {
        (view.has_planned_transfer() && !self.health.is_cluster_healthy(view))
            .then_some(Action::DelayTransfer)
    }

    /// Collects the wanted and the observed state of a leader's group.
    fn cluster<'a>(&'a self, view: &'a Protocol, handover: Option<Handover>) -> Cluster<'a> {
        let (members, config) = (view.membership(), view.config());
        let member = |node| Member { stuck_in: self.stuck_in(view, node), ..self.health.member(view, node) };
        let gate = if view.is_halt_overdue() {
            let is_stranded =
                view.check_can_decide().is_ok() && view.best_successor().is_none() && !view.is_removed();
            if is_stranded { Gate::Stranded } else { Gate::Closed }
        } else if view.is_membership_final() && view.check_can_change().is_ok() {
            Gate::Open
        } else {
            Gate::Closed
        };
        Cluster {
            wanted: Wanted {
                voters: view.wanted_voters() as usize,
                repairs_disks: config.self_repair,
                uses_spares: uses_spares(view),
                voter_timeout: config.voter_timeout,
                handover,
            },
            members,
            data_nodes: &self.data_nodes,
            observed: members.nodes().map(|node| (node, member(node))).collect(),
            leader: view.id(),
            is_leader_new: view.serving_for(view.now()) < Some(config.election_timeout_max),
            gate,
        }
    }

    pub(super) fn add_to_status(&self, view: &Protocol, status: &mut Status) {
        if view.role() != Role::Leader {
            return;
        }
        let cluster = self.cluster(view, None);
        let nodes = || cluster.members.nodes();
        status.spares.extend(cluster.spares());
        status.vacant_nodes.extend(cluster.vacant_nodes());
        status.stuck_peers.extend(nodes().filter(|node| cluster.member(*node).is_dead));
        status.empty_peers.extend(self.data_nodes.iter().filter(|node| view.has_lost_disk(**node)));
    }
}

/// Returns whether this node is set to keep the voters of its group.
fn uses_spares(view: &Protocol) -> bool {
    view.config().voters > 0 && view.is_main_group()
}
