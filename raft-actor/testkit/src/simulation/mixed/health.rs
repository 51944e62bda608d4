//! Judges replicas by their logs and members. It does not use the product's `Health`, which is under test.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use super::{cluster::Cluster, ingredients::Ingredient};
use crate::simulation::engine::Process;
use raft_actor::{GroupId, NodeId, Status, runtime::timeout, status::Comparison, types::Role};

/// The statuses of all replicas that respond.
pub(super) struct View(pub(super) BTreeMap<(GroupId, NodeId), Status>);

impl View {
    pub(super) fn leaders(&self) -> BTreeMap<GroupId, &Status> {
        let mut leaders = Vec::from_iter(self.0.iter().filter(|(_, it)| it.role == Role::Leader));
        leaders.sort_by_key(|(_, it)| it.term);
        leaders.into_iter().map(|((group, _), status)| (*group, status)).collect()
    }

    /// Checks that a replica is a recorded member, and has the leader's log and committed membership.
    pub(super) fn works(&self, group: GroupId, id: NodeId) -> Result<&Status, String> {
        let leader = self.leaders().remove(&group).ok_or_else(|| format!("group {group} has no leader"))?;
        let members = &leader.membership;
        let problem = match self.0.get(&(group, id)) {
            None => "does not run",
            Some(it) if members.incarnation(id) != it.incarnation => "is not recorded",
            Some(it) if it.fence.is_some() => "is fenced",
            Some(it) if it.leader != Some(leader.id) || it.is_log_full => "does not follow the leader",
            Some(it) if it.flushed_index < leader.commit_index => "is behind",
            Some(it) if it.applied_index < leader.membership_log_id.index => "has not applied the members",
            Some(_) if members.is_joint() || members.pending_promotions().contains(&id) => "awaits a change",
            Some(it) => return Ok(it),
        };
        Err(format!("node {id} {problem} in group {group}"))
    }

    /// Returns the nodes that have got a successor because they were stuck in a data group.
    pub(super) fn unfit_nodes(&self) -> Vec<NodeId> {
        self.planned("unfit")
    }

    /// Returns whether data groups move to a successor, or will return to their node.
    pub(super) fn moves_data(&self) -> bool {
        ["successors", "lent_data"].iter().any(|it| !self.planned::<BTreeMap<NodeId, NodeId>>(it).is_empty())
    }

    /// Returns a field of the private plan of group 0.
    fn planned<T: DeserializeOwned + Default>(&self, field: &str) -> T {
        let members = self.leaders().remove(&GroupId(0)).map(|leader| serde_json::json!(leader.membership));
        members.and_then(|it| serde_json::from_value(it["plan"][field].clone()).ok()).unwrap_or_default()
    }

    /// Returns whether a node's own log records its disk.
    pub(super) fn is_recorded(&self, id: NodeId) -> bool {
        self.0.get(&(GroupId(0), id)).is_some_and(|it| it.membership.incarnation(id) == it.incarnation)
    }

    /// Returns whether a replica of a node has missed the replacement of every disk that could lead.
    pub(super) fn rejects_all_leaders(&self, id: NodeId) -> bool {
        self.leaders().into_iter().any(|(group, Status { membership: now, .. })| {
            let own = self.0.get(&(group, id)).filter(|it| it.leader.is_none());
            let mut leaders = now
                .voters()
                .into_iter()
                .filter(|it| *it != id && now.priority(*it) > 0 && !now.is_witness(*it));
            own.is_some_and(|own| {
                leaders.all(|it| ![0, now.incarnation(it)].contains(&own.membership.incarnation(it)))
            })
        })
    }

    /// Returns whether the digests of two replicas show that their states differ.
    pub(super) fn differ(&self, group: GroupId, nodes: [NodeId; 2]) -> bool {
        let digests = nodes.into_iter().filter_map(|id| Some((id, &self.0.get(&(group, id))?.digests[..])));
        Comparison::of(&digests.collect()).divergence.is_some()
    }
}

impl Cluster<'_> {
    pub(super) async fn view(&self) -> View {
        let replicas = Vec::from_iter(self.running().iter().flat_map(Process::replicas));
        let statuses = replicas.iter().map(async |replica| {
            let status = timeout(&*self.runtime, Duration::from_millis(10), replica.status()).await?;
            (!replica.has_stopped()).then_some(((replica.group(), replica.id()), status))
        });
        let view = View(join_all(statuses).await.into_iter().flatten().collect());
        self.follow_successions(&view);
        view
    }

    /// Updates the layout if a successor has replaced a member of a data group.
    fn follow_successions(&self, view: &View) {
        for (group, leader) in view.leaders().into_iter().filter(|(group, _)| group.0 > 0) {
            let members = &leader.membership;
            let mut layout = self.layout.borrow_mut();
            let Some(ids) = layout.get_mut(&group).filter(|_| !members.is_joint()) else { continue };
            let mut old = Vec::from_iter(ids.iter().copied().filter(|id| !members.contains(*id)));
            // The operator may have removed a member, and adds it again later.
            old.sort_by_key(|id| self.hit_by(&[Ingredient::Operator]).contains(id));
            for (old, new) in old.into_iter().zip(&members.voters() - ids) {
                ids.remove(&old);
                ids.insert(new);
            }
        }
    }

    /// Returns whether the leader decides who votes in this group.
    pub(super) fn has_spares(&self, group: GroupId) -> bool {
        self.config.voters > 0 && group == GroupId(0)
    }

    pub(super) fn groups_of(&self, id: NodeId) -> Vec<GroupId> {
        self.layout.borrow().iter().filter(|(_, ids)| ids.contains(&id)).map(|(group, _)| *group).collect()
    }

    /// Checks that these nodes work, and have their votes, in all their groups.
    pub(super) async fn have_roles(&self, ids: impl IntoIterator<Item = NodeId>) -> Result<(), String> {
        let view = self.view().await;
        for id in ids {
            for group in self.groups_of(id) {
                if !view.works(group, id)?.membership.is_voter(id) && !self.has_spares(group) {
                    return Err(format!("node {id} has no vote in group {group}"));
                }
            }
        }
        Ok(())
    }

    /// Checks that a group has as many working voters as at the start.
    pub(super) async fn has_voters(&self, group: GroupId) -> Result<(), String> {
        let view = self.view().await;
        let votes = |id: &NodeId| view.works(group, *id).is_ok_and(|it| it.membership.is_voter(*id));
        match self.ids().into_keys().filter(votes).count() as u64 {
            count if count < self.recipe.setup.nodes => {
                Err(format!("only {count} voters work in group {group}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks the same for all groups.
    pub(super) async fn have_voters(&self) -> Result<(), String> {
        let groups = Vec::from_iter(self.layout.borrow().keys().copied());
        join_all(groups.into_iter().map(|group| self.has_voters(group))).await.into_iter().collect()
    }

    pub(super) async fn is_healthy(&self) -> Result<(), String> {
        self.have_roles(self.ids().into_keys()).await?;
        self.have_voters().await
    }
}
