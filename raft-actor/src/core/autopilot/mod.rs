//! The autopilot does what an operator would otherwise do. It reads the protocol, and returns [`Action`]s
//! that the protocol checks. So no safety rule depends on it.
//!
//! [`health`] observes the members, and [`notices`] adds what they tell the leader. From that, [`roles`]
//! chooses the next change of the membership, and [`leadership`] when another node should lead.

mod health;
mod leadership;
mod notices;
mod roles;
mod turns;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::turns::TurnView;
use self::{
    health::Health,
    leadership::{Candidate, Handicap, Leader, next_move},
    roles::{Cluster, Gate, Member, TakeOver, Wanted, next_change},
};
use super::protocol::{Action, Protocol};
use crate::model::{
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
    /// The requests of the current step.
    take_over: Option<TakeOver>,
    turn: Option<NodeId>,
    /// The end of the pause after the last leadership transfer.
    rests_until: Time,
}

impl Autopilot {
    #[inline]
    pub(super) fn watch(&mut self, view: &Protocol) {
        if view.is_heartbeat_due() {
            self.health.watch(view);
        }
    }

    /// Roles change at heartbeats, or on request, so that the other steps stay cheap.
    #[inline]
    pub(super) fn change_roles(&mut self, view: &Protocol) -> Option<Action> {
        if self.take_over.is_none() && !(view.is_heartbeat_due() && may_change_roles(view)) {
            return None;
        }
        let take_over = self.take_over.take();
        next_change(&self.cluster(view, take_over))?.ok()
    }

    #[inline]
    pub(super) fn move_leadership(&mut self, view: &Protocol) -> Option<Action> {
        let turn = self.turn.take();
        if view.role() != Role::Leader {
            return None;
        }
        let (handicap, transfer) = (Handicap::of(view), view.is_transfer_planned());
        if transfer.is_some() {
            self.rests_until = view.now().after(view.config().election_timeout_max);
        } else if handicap.is_none() && turn.is_none() {
            return None;
        }
        let candidate = view.best_successor().map(|node| Candidate {
            node,
            has_log: view.follower(node).is_some_and(|it| it.match_index == view.last_log_id().index),
            works: self.health.member(view, node).works
                && view.follower(node).is_some_and(|it| !it.is_behind && !it.is_impaired),
        });
        next_move(Leader {
            handicap,
            turn,
            candidate,
            is_transfer_planned: transfer,
            has_rested: view.now() >= self.rests_until,
            is_cluster_healthy: self.health.is_cluster_healthy(view),
        })
    }

    /// Returns an error for new writes if no quorum can store them.
    pub(super) fn lack_of_space(&self, view: &Protocol) -> Option<String> {
        let node = self.health.full_peers(view).next()?;
        let is_full = |node| self.health.full_peers(view).any(|full| full == node);
        view.membership().is_quorum_impossible(is_full).then(|| {
            format!(
                "no quorum stores new writes; check whether the disk of node {node} is full, and run \
                 `raftctl health`"
            )
        })
    }

    /// Collects the wanted and the observed state of a leader's group.
    fn cluster<'a>(&'a self, view: &'a Protocol, take_over: Option<TakeOver>) -> Cluster<'a> {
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
                take_over,
            },
            members,
            data_nodes: &self.data_nodes,
            observed: members.nodes().map(|node| (node, member(node))).collect(),
            leader: view.id(),
            is_leader_new: view.serving_for(view.now()) < Some(config.election_timeout_max)
                || view.leading_term().is_none(),
            gate,
        }
    }

    pub(super) fn add_to_status(&self, view: &Protocol, status: &mut Status) {
        if view.role() != Role::Leader {
            return;
        }
        status.stalled_peers = self.health.stalled_peers(view).collect();
        status.stuck_peers =
            view.peers().keys().copied().filter(|node| self.health.is_dead(view, *node)).collect();
        if !may_change_roles(view) {
            return;
        }
        let cluster = self.cluster(view, None);
        // A closed gate does not show whether the leader wants a change.
        if view.config().self_repair && cluster.gate != Gate::Closed {
            status.repair_waits = next_change(&cluster).and_then(Result::err).map(|wait| wait.to_string());
        }
        status.spares.extend(cluster.spares());
        status.vacant_nodes.extend(cluster.vacant_nodes());
        status.empty_peers.extend(self.data_nodes.iter().filter(|node| view.has_lost_disk(**node)));
    }
}

/// Returns whether this node is set to keep the voters of its group.
fn uses_spares(view: &Protocol) -> bool {
    view.config().voters > 0 && view.is_main_group()
}

/// A process can lead a thousand groups, and this is rarely true for more than one.
fn may_change_roles(view: &Protocol) -> bool {
    let members = view.membership();
    uses_spares(view)
        || !members.plan().stand_ins.is_empty()
        || !members.plan().lent_data.is_empty()
        || !members.pending_promotions().is_empty()
        || members.nodes().any(|node| view.has_lost_disk(node))
}
