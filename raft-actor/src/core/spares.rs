//! Keeps the wanted number of working voters, if [`Config::voters`](crate::Config) is set.
//!
//! A *spare* is a learner that has caught up, and that could lead. The leader uses spares in two ways:
//!
//! * If a voter has made no [progress](super::health) for `voter_timeout`, one joint change promotes a spare
//!   and demotes that voter. So the number of voters never falls, and a dead voter never raises the quorum.
//!   If the machine recovers, it returns as a spare.
//! * If there are too few voters, and all of them work, one joint change promotes spares. It never ends at
//!   an even number below the wanted one, because that voter would raise the quorum for nothing.
//!
//! Both changes pass the checks of an operator's change. Each leader measures the silence by itself, from its
//! election on.

use std::{cmp::Reverse, collections::BTreeSet};

use super::state::Raft;
use crate::{membership::MembershipChange, types::NodeId};

impl Raft {
    /// Starts at most one change per heartbeat, if this node leads.
    pub(super) fn keep_voters(&mut self) {
        if !self.leadership().is_some_and(|leadership| leadership.is_heartbeat_due) {
            return;
        }
        let spares = self.spares();
        let Some(&best) = spares.first() else { return };
        if self.log.membership().0.index > self.commit_index || self.check_can_change().is_err() {
            return;
        }
        let (members, wanted) = (self.membership(), self.config.voters as usize);
        // A voter is a learner with a pending promotion while its disk is repaired.
        let counted: BTreeSet<NodeId> = &members.voters() | members.pending_promotions();
        let is_dead = |node: &NodeId| {
            (members.is_voter(*node) || counted.len() <= wanted)
                // A witness has a place of its own, such as a third site, and would never get it back.
                && !members.is_witness(*node)
                && self.silence_of(*node) >= self.config.voter_timeout
        };
        // Otherwise, the change would not commit, and the cluster could not recover without the spare.
        if !members.has_quorum(|node| self.makes_progress(node)) {
            return;
        }
        if let Some(dead) = counted.iter().copied().find(is_dead) {
            let seconds = self.silence_of(dead).as_secs();
            let cause = if self.responds(dead) { "made no progress" } else { "been silent" };
            let action =
                format!("replaces node {dead} with node {best}, because it has {cause} for {seconds} s");
            return self.change_voters(&MembershipChange::new().promote(best).demote(dead), action);
        }
        let mut count = wanted.saturating_sub(counted.len()).min(spares.len());
        if counted.len() + count < wanted && (counted.len() + count).is_multiple_of(2) {
            count = count.saturating_sub(1);
        }
        if count > 0 && counted.iter().all(|node| members.is_voter(*node) && self.works(*node)) {
            let chosen = || spares.iter().copied().take(count);
            let names = Vec::from_iter(chosen().map(|node| format!("node {node}"))).join(" and ");
            let action = format!("promotes {names}, because the cluster should have {wanted} voters");
            self.change_voters(&chosen().fold(MembershipChange::new(), MembershipChange::promote), action);
        }
    }

    /// Returns the spares of this leader, the one with the highest priority first.
    pub(super) fn spares(&self) -> Vec<NodeId> {
        let uses_spares = self.config.voters > 0 && self.is_main_group();
        if !uses_spares {
            return Vec::new();
        }
        let members = self.membership();
        let is_spare = |node: &NodeId| {
            members.priority(*node) > 0
                && !members.is_witness(*node)
                && !members.pending_promotions().contains(node)
                && *node != self.id
                && self.works(*node)
                && self.check_can_vote(*node).is_ok()
        };
        let mut spares: Vec<NodeId> = members.learners().into_iter().filter(is_spare).collect();
        spares.sort_by_key(|node| Reverse(members.priority(*node)));
        spares
    }

    fn change_voters(&mut self, change: &MembershipChange, action: String) {
        let (log_id, members) = self.log.membership();
        let Ok(target) = self.target(change) else { return };
        let has_membership = |node: &NodeId| {
            let peer = self.leadership().and_then(|leadership| leadership.peers.get(node));
            peer.is_some_and(|peer| peer.match_index() >= log_id.index)
        };
        if target.voters().difference(&members.voters()).all(has_membership) {
            self.append_membership(self.with_known_voters(target).enter_joint(members));
            self.report_repair(action);
        }
    }
}
