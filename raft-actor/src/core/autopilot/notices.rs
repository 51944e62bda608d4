//! What the autopilot hears from its own node, and what the nodes tell the autopilot of their leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    Autopilot,
    roles::{TakeOver, may_be_spare},
    uses_spares,
};
use crate::{
    core::{
        Input,
        protocol::{Action, Protocol},
    },
    model::{
        extensions::{Extensions, Tagged, tag},
        message::Message,
        types::{GroupId, NodeId, Role},
    },
};

/// A node repeats its report of stuck nodes several times in this time.
const REPORT_TIME: Duration = Duration::from_secs(1);

/// A voter repeats this message until a spare has its vote.
#[derive(Serialize, Deserialize)]
struct Stopping;

impl Tagged for Stopping {
    const TAG: u32 = tag::STOPPING;
}

/// The sender can't stop until these nodes are replaced.
#[derive(Serialize, Deserialize)]
struct Absent(BTreeSet<NodeId>);

impl Tagged for Absent {
    const TAG: u32 = tag::ABSENT;
}

/// Nodes that are stuck in a data group that the sender leads, each with such a group.
#[derive(Serialize, Deserialize)]
struct Stuck(BTreeMap<NodeId, GroupId>);

impl Tagged for Stuck {
    const TAG: u32 = tag::STUCK;
}

impl Autopilot {
    /// Sees each input before the protocol does.
    #[inline]
    pub(crate) fn notice(&mut self, view: &Protocol, input: &Input) -> Option<Action> {
        match input {
            Input::Receive { from, message: Message::Extension(extensions), .. } => {
                self.receive(view, *from, extensions)
            }
            Input::PeerBusy { peer } => {
                let until = view.now().after(view.config().election_timeout_max);
                self.health.update(view, *peer, |it, _| it.busy_until = until);
            }
            Input::AllowRepair { node } => {
                self.health.update(view, *node, |it, _| it.repair_allowed = Some(view.now()))
            }
            Input::DataNodes { nodes } => self.data_nodes.clone_from(nodes),
            Input::TakeOver { old, new, address } => {
                self.take_over = Some(TakeOver { old: *old, new: *new, address: address.clone() });
            }
            Input::PlannedTransfer { to } => self.turn = Some(*to),
            Input::Absent { nodes } => return self.tell_leader(view, Extensions::of(&Absent(nodes.clone()))),
            Input::Stuck { nodes } => return self.tell_leader(view, Extensions::of(&Stuck(nodes.clone()))),
            Input::Stopping => {
                self.health.stopping_since.get_or_insert(view.now());
                // The message to a possible stand-in only shows whether that node is reachable.
                let nodes = Autopilot::possible_stand_ins(view).into_iter().chain(view.leader());
                let to = nodes.filter(|node| *node != view.id()).collect();
                return Some(Action::Send { to, extensions: Extensions::of(&Stopping) });
            }
            _ => {}
        }
        None
    }

    fn tell_leader(&mut self, view: &Protocol, extensions: Extensions) -> Option<Action> {
        if let Some(leader) = view.leader().filter(|leader| *leader != view.id()) {
            return Some(Action::Send { to: [leader].into(), extensions });
        }
        self.receive(view, view.id(), &extensions);
        None
    }

    fn receive(&mut self, view: &Protocol, from: NodeId, extensions: &Extensions) {
        let now = view.now();
        if let Some(Stopping) = extensions.get() {
            self.health
                .update(view, from, |it, _| it.stops_at = Some((it.stopped_since(view).unwrap_or(now), now)));
        }
        if let Some(Absent(nodes)) = extensions.get() {
            nodes
                .into_iter()
                .for_each(|node| self.health.update(view, node, |it, _| it.missed_at = Some(now)));
        }
        if let Some(Stuck(nodes)) = extensions.get() {
            self.stuck_nodes.extend(nodes.into_iter().map(|(node, group)| (node, (group, now))));
            self.stuck_nodes.retain(|node, _| self.data_nodes.contains(node));
        }
    }

    pub(super) fn stuck_in(&self, view: &Protocol, node: NodeId) -> Option<GroupId> {
        let (group, reported_at) = self.stuck_nodes.get(&node)?;
        let lifetime = REPORT_TIME.saturating_add(view.config().election_timeout_max);
        (view.now().since(*reported_at) < lifetime).then_some(*group)
    }

    /// Returns the nodes that could take the vote of this one, or are taking it. Only the leader knows
    /// whether they work.
    pub(crate) fn possible_stand_ins(view: &Protocol) -> Vec<NodeId> {
        let (id, members) = (view.id(), view.membership());
        let is_needed = members.is_voter(id) || view.role() == Role::Leader;
        if !uses_spares(view) || members.is_witness(id) || !is_needed {
            return Vec::new();
        }
        match members.voters() {
            voters if !voters.contains(&id) => voters.into_iter().collect(),
            _ => members.learners().into_iter().filter(|node| may_be_spare(members, *node)).collect(),
        }
    }
}
