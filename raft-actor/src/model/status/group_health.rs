//! Decides whether one Raft group is writable, and how many nodes it can lose.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Comparison, Divergence, Status,
    cause::{self, Cause},
    problems::is_mismatch,
};
use crate::model::{
    membership::Membership,
    types::{NodeId, Role},
};

/// The health of one Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupHealth {
    /// The leader, if it has responded itself.
    pub leader: Option<NodeId>,
    /// Otherwise, a silent node from which a follower still receives heartbeats. This is public only for
    /// `raft-actor-protocol`.
    #[doc(hidden)]
    pub followed_leader: Option<NodeId>,
    /// The leader's member list, or else the newest one. Empty if no node has reported one.
    pub members: Membership,
    /// The nodes on which the group can't rely.
    pub problems: BTreeMap<NodeId, Cause>,
    /// Whether the leader can serve clients, and a quorum acknowledges its entries.
    pub is_writable: bool,
    /// What the digests of the members show.
    pub comparison: Comparison,
    /// Whether the leader has [`Config::self_repair`](crate::Config::self_repair).
    pub self_repair: bool,
    /// The learners with a pending promotion, if any node has `self_repair`. A voter is such a learner during
    /// its repair, so the group is not healthy without them.
    pub awaited_voters: BTreeSet<NodeId>,
    /// The leader's [spares](Status::spares).
    pub spares: BTreeSet<NodeId>,
    /// The leader's [wanted number of voters](Status::wanted_voters), or 0.
    pub wanted_voters: u64,
    /// How many of them the group lacks, and does not await. A data group lacks none if every node has a
    /// vote.
    pub missing_voters: u64,
    /// Each node that has stopped cleanly, and the spare that has its vote until it returns.
    pub stand_ins: BTreeMap<NodeId, NodeId>,
    /// In group 0, each node that is gone, and the node that is taking over its data groups.
    pub successors: BTreeMap<NodeId, NodeId>,
    /// In group 0, each node that was away while others stopped, and the node that has its data groups.
    pub lent_data: BTreeMap<NodeId, NodeId>,
    /// In group 0, the nodes that have got a successor because they made no progress in a data group.
    pub unfit_nodes: BTreeSet<NodeId>,
    /// The nodes whose build changes an acknowledged result. Even a learner must stop a rolling upgrade.
    changing_results: BTreeSet<NodeId>,
}

impl GroupHealth {
    /// `statuses` has an entry for each process that has responded. `assigned` are the members according to
    /// the shard map.
    pub(super) fn of(
        statuses: &BTreeMap<NodeId, Option<&Status>>,
        assigned: &BTreeSet<NodeId>,
        is_main_group: bool,
    ) -> GroupHealth {
        let all = || statuses.values().flatten().copied();
        let unknown = Status::default();
        // Of two clusters, judge the one with more nodes. Their log ids are not comparable.
        let geneses = || all().map(|it| it.membership.genesis()).filter(|genesis| *genesis != 0);
        let size = |status: &Status| geneses().filter(|other| *other == status.membership.genesis()).count();
        let genesis =
            all().max_by_key(|it| (size(it), it.last_log_id)).map_or(0, |it| it.membership.genesis());
        let related = all().filter(|it| [0, genesis].contains(&it.membership.genesis()));
        let newest = related.max_by_key(|it| (it.membership_log_id, it.last_log_id)).unwrap_or(&unknown);
        let leaders = all().filter(|it| it.role == Role::Leader && it.failure.is_none());
        let leader = leaders.filter(|it| cause::identity(it, newest).is_none()).max_by_key(|it| it.term);
        let newest = leader.unwrap_or(newest);
        let members = newest.membership.clone();

        let mut nodes: BTreeSet<NodeId> = members.nodes().collect();
        if nodes.is_empty() {
            nodes.extend(assigned.iter().copied().chain(all().map(|it| it.id)));
        }
        // A second cluster matters even if this one does not list its nodes.
        let strangers = all().filter(|it| cause::identity(it, newest).is_some());
        nodes.extend(strangers.chain(leader).map(|it| it.id));
        let cause_of = |node: NodeId| match statuses.get(&node) {
            None => Some(Cause::Silent),
            Some(None) => Some(Cause::NotStarted),
            Some(Some(status)) => {
                // A full disk also explains why a node lags, or does not respond in a new term.
                let followed = leader.filter(|leader| leader.id != node && !status.is_log_full);
                let replication = followed.and_then(|leader| cause::replication(status, leader));
                Cause::seen_by(status).chain(cause::identity(status, newest)).chain(replication).min()
            }
        };
        let problems = nodes.into_iter().filter_map(|node| Some((node, cause_of(node)?))).collect();
        let mut group =
            GroupHealth { leader: leader.map(|it| it.id), members, problems, ..GroupHealth::default() };

        group.self_repair = leader.is_some_and(|leader| leader.self_repair);
        group.spares = leader.map(|leader| leader.spares.clone()).unwrap_or_default();
        if all().any(|it| it.self_repair) {
            group.awaited_voters.clone_from(group.members.pending_promotions());
        }
        if let Some(leader) = leader {
            let voters = (group.members.all_voters().count() + group.awaited_voters.len()) as u64;
            let recorded = leader.membership.plan().recorded_size(is_main_group);
            group.wanted_voters = recorded.unwrap_or(leader.wanted_voters);
            group.missing_voters = leader.wanted_voters.saturating_sub(voters);
            group.stand_ins = leader.membership.plan().vote_borrowers().collect();
            group.successors.clone_from(&leader.membership.plan().successors);
            group.lent_data = leader.membership.plan().data_borrowers().collect();
            group.unfit_nodes.clone_from(&leader.membership.plan().unfit);
        }
        for node in &group.awaited_voters {
            group.problems.entry(*node).or_insert(Cause::CatchingUp);
        }
        group.find_partitioned(all());
        let replicas =
            || all().filter(|it| group.members.contains(it.id) && cause::identity(it, newest).is_none());
        group.comparison = Comparison::of(&replicas().map(|it| (it.id, it.digests.as_slice())).collect());
        let between_builds = leader.and_then(|leader| {
            Divergence::from_leader(
                leader.id,
                replicas().filter_map(|it| Some((it.id, it.differs_from_leader?))),
            )
        });
        group.comparison.divergence = group.comparison.divergence.take().or(between_builds);
        for node in group.comparison.divergence.iter().flat_map(|it| &it.odd) {
            group.problems.entry(*node).or_insert(Cause::Diverged);
        }
        let changes_result = |it: &&Status| it.replication_error.as_deref().is_some_and(is_mismatch);
        group.changing_results = all().filter(changes_result).map(|it| it.id).collect();
        let full: BTreeSet<NodeId> = all().filter(|it| it.is_log_full).map(|it| it.id).collect();
        group.followed_leader = group.find_followed_leader(all());
        group.is_writable = leader.is_some_and(|leader| group.can_commit(leader, &full));
        group
    }

    fn find_partitioned<'a>(&mut self, statuses: impl Iterator<Item = &'a Status>) {
        let works = |node: &NodeId| self.members.is_voter(*node) && !self.problems.contains_key(node);
        let cut_off: Vec<_> =
            statuses.filter(|it| works(&it.id) && it.unreachable.iter().any(works)).collect();
        self.problems.extend(cut_off.into_iter().map(|it| (it.id, Cause::Partitioned)));
    }

    /// Only a follower that would start an election forgets a dead leader.
    fn find_followed_leader<'a>(&self, statuses: impl Iterator<Item = &'a Status>) -> Option<NodeId> {
        let would_campaign =
            |it: &&Status| self.members.can_lead(it.id) && !self.problems.contains_key(&it.id);
        let follower = statuses.filter(would_campaign).max_by_key(|it| (it.term, it.leader))?;
        follower.leader.filter(|leader| {
            self.leader.is_none()
                && follower.role == Role::Follower
                && self.problems.get(leader) == Some(&Cause::Silent)
                && !follower.unreachable.contains(leader)
                && follower.election_in.is_some_and(|time| !time.is_zero())
        })
    }

    fn can_commit(&self, leader: &Status, full: &BTreeSet<NodeId>) -> bool {
        let acknowledges = |node: NodeId| {
            self.problems.get(&node).is_none_or(|cause| *cause > Cause::NoContact)
                && !full.contains(&node)
                && !leader.stalled_peers.contains(&node)
                && leader.peers.get(&node).is_none_or(|peer| cause::keeps_up(peer, leader))
        };
        self.problems.get(&leader.id).is_none_or(|cause| cause.can_serve())
            && !full.contains(&leader.id)
            && !self.members.is_witness(leader.id)
            && self.members.has_quorum(acknowledges)
    }

    /// Returns whether the group is writable, no voter is missing or has a problem, no replica differs, and
    /// no second cluster has responded.
    pub fn is_healthy(&self) -> bool {
        let is_harmless = |node: &NodeId| self.is_only_learner(*node);
        self.is_writable
            && self.missing_voters == 0
            && self.comparison.divergence.is_none()
            && self.problems.keys().all(is_harmless)
    }

    pub(super) fn is_only_learner(&self, node: NodeId) -> bool {
        self.members.learners().contains(&node)
            && !self.awaited_voters.contains(&node)
            && !self.members.is_voter(node)
            && !self.changing_results.contains(&node)
    }

    /// Returns how many nodes can stop now, whichever they are, so that the group stays writable. Returns
    /// `None` if it is not writable.
    pub fn failures_tolerated(&self) -> Option<usize> {
        // Raft §6: joint consensus needs a quorum of the old voters, and one of the new voters.
        let sets = [self.members.voters(), self.members.outgoing()];
        let spare = sets.iter().filter(|set| !set.is_empty()).map(|set| self.spare_voters(set));
        self.is_writable.then(|| spare.min().flatten().unwrap_or(0))
    }

    /// Returns how many nodes the group could lose if it had these voters. Returns `None` if they could not
    /// elect a leader even now.
    pub fn spare_voters(&self, voters: &BTreeSet<NodeId>) -> Option<usize> {
        let spare = |counts: &dyn Fn(NodeId) -> bool| {
            let counted = || voters.iter().copied().filter(|node| counts(*node));
            let can_lead =
                |node: &NodeId| !self.members.is_witness(*node) && self.members.priority(*node) > 0;
            let votes = counted().count().checked_sub(voters.len() / 2 + 1)?;
            Some(votes.min(counted().filter(can_lead).count().checked_sub(1)?))
        };
        spare(&|node| self.problems.get(&node).is_none_or(|cause| cause.can_vote() && cause.can_serve()))?;
        let works = |node: NodeId| self.problems.get(&node).is_none_or(|cause| *cause == Cause::Diverged);
        // A voter with priority 0 may have the longest log when the leader stops. It then denies its vote to
        // all others (Raft §5.4.1), and never starts an election itself.
        Some(spare(&|node| works(node) && self.members.priority(node) > 0).unwrap_or(0))
    }
}
