//! Adds, removes and replaces nodes and replicas, as an operator does. Each change runs until it is complete.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{cluster::Cluster, host::Host, releases::ShardedWorkload};
use crate::{
    network::Network,
    simulation::{
        engine::{ATTEMPT_TIMEOUT, Reserved, VOTERS_MIN},
        faults::Target,
    },
};
use raft_actor::{
    GroupId, Membership, MembershipChange, NodeId, Status,
    shards::{MAP_GROUP, ShardMap},
};

/// The member lists that contain a node. That of the map comes first.
type Roles = BTreeMap<GroupId, Membership>;

impl<W: ShardedWorkload> Cluster<'_, W> {
    /// Returns the status of a replica that knows the latest members. Returns `None` if the group has left.
    async fn current_status(&self, group: GroupId) -> Result<Option<Status>, String> {
        let mut hosts = self.running();
        hosts.retain(|host| host.groups.nodes().contains_key(&group));
        let Some(machine) = hosts.get(self.runtime.random() as usize % hosts.len().max(1)) else {
            let has_left: bool = self.map().await?.former_groups.contains(&group);
            return if has_left { Ok(None) } else { Err(format!("no node runs group {group}")) };
        };
        let read = machine.call_replica(group, |replica| async move {
            replica.catch_up().await.ok()?;
            Some(replica.status().await)
        });
        match self.within(Duration::from_secs(1), read).await.flatten() {
            Some(it) if !it.membership.is_joint() && it.membership_log_id.index <= it.commit_index => {
                Ok(Some(it))
            }
            _ => Err(format!("node {} knows no committed members of group {group}", machine.id)),
        }
    }

    pub(super) async fn members_of(&self, group: GroupId) -> Option<Membership> {
        let status: Option<Status> =
            self.repeat("a read of members", async || self.current_status(group).await).await;
        status.map(|status| status.membership)
    }

    async fn change_members(
        &self,
        group: GroupId,
        change: MembershipChange,
        is_done: impl Fn(&Membership) -> bool,
    ) {
        let attempt = async || {
            let Some(status) = self.current_status(group).await?.filter(|it| !is_done(&it.membership)) else {
                return Ok(());
            };
            let leader: Arc<Host<W>> =
                status.leader.and_then(|id| self.host(id)).ok_or("the group has no leader")?;
            let change: MembershipChange = change.clone();
            let call = leader.call_replica(group, |it| async move { it.change_membership(change).await });
            match self.within(ATTEMPT_TIMEOUT, call).await.ok_or("the leader does not respond")? {
                Ok(_) => Ok(()),
                Err(error) => Err(error.to_string()),
            }
        };
        self.repeat(&format!("{change:?} in group {group}"), attempt).await;
    }

    pub(super) async fn add_member(&self, group: GroupId, id: NodeId, is_voter: bool) {
        let add: MembershipChange = MembershipChange::new().add_learner(id, Network::address(id));
        self.change_members(group, add, |members| members.contains(id)).await;
        if is_voter {
            self.change_members(group, MembershipChange::new().promote(id), |it| it.is_voter(id)).await;
        }
    }

    /// Removes a member. If the group would have too few voters, another node takes its place first.
    pub(super) async fn remove_member(&self, group: GroupId, members: &Membership, id: NodeId) {
        let others: Vec<NodeId> = self.ids().into_keys().filter(|it| !members.is_voter(*it)).collect();
        if members.is_voter(id) && members.voters().len() <= VOTERS_MIN {
            let Some(other) = others.get(self.runtime.random() as usize % others.len().max(1)) else {
                return;
            };
            self.add_member(group, *other, true).await;
        }
        self.remove_from(group, id).await;
    }

    async fn remove_from(&self, group: GroupId, id: NodeId) {
        self.change_members(group, MembershipChange::new().remove(id), |it| !it.contains(id)).await;
    }

    /// Returns the members of all groups.
    async fn all_members(&self) -> Roles {
        let map: ShardMap = self.repeat("a read of the map", async || self.map().await).await;
        let mut all: Roles = Roles::new();
        for group in [MAP_GROUP].into_iter().chain(map.groups.into_keys()) {
            all.extend(self.members_of(group).await.map(|members| (group, members)));
        }
        all
    }

    /// Reserves a machine, and returns its node and groups. The caller holds the lock for the members.
    async fn reserve_member(&self, target: Target) -> Option<(Reserved<Arc<Host<W>>>, NodeId, Roles)> {
        let mut roles: Roles = self.all_members().await;
        let reserved = self.reserve(target)?;
        let id = self.machine(reserved.index).id?;
        roles.retain(|_, members| members.contains(id));
        Some((reserved, id, roles))
    }

    /// Starts a node with the current release and an empty disk.
    async fn boot_empty(&self, index: usize, id: NodeId) {
        self.monitor.forget(id);
        self.wipe(index, Some(id));
        self.boot_until_up(index).await;
    }

    async fn take_roles(&self, new: NodeId, old: NodeId, roles: &Roles) {
        for (group, members) in roles {
            self.add_member(*group, new, members.is_voter(old)).await;
        }
    }

    async fn give_up_roles(&self, id: NodeId, roles: &Roles) {
        for group in roles.keys().rev() {
            self.remove_from(*group, id).await;
        }
    }

    fn retire(&self, index: usize) {
        self.crash(index, 0);
        self.wipe(index, None);
    }

    /// Destroys a machine, and gives its roles to an empty one.
    pub(super) async fn lose_disk(&self, target: Target, same_id: bool) -> Option<()> {
        let _lock = self.members_lock.lock().await;
        if self.config.self_repair {
            return self.lose_disks(target, &self.all_members().await).await;
        }
        let (reserved, old, roles) = self.reserve_member(target).await?;
        if roles.values().any(|members| members.is_voter(old) && members.voters().len() < VOTERS_MIN) {
            return None;
        }
        self.retire(reserved.index);
        if !same_id {
            let new: NodeId = self.new_id();
            self.boot_empty(reserved.index, new).await;
            self.take_roles(new, old, &roles).await;
            self.give_up_roles(old, &roles).await;
            return Some(());
        }
        // Only incarnations let the groups tell the empty node from its predecessor.
        let starts_early: bool = roles.values().all(|members| members.incarnation(old) != 0);
        if starts_early {
            self.boot_empty(reserved.index, old).await;
        }
        self.give_up_roles(old, &roles).await;
        if !starts_early {
            self.boot_empty(reserved.index, old).await;
        }
        self.take_roles(old, old, &roles).await;
        Some(())
    }

    pub(super) async fn add_node(&self) -> Option<()> {
        let _lock = self.members_lock.lock().await;
        let id = self.boot_new_node().await?;
        self.add_member(MAP_GROUP, id, false).await;
        Some(())
    }

    pub(super) async fn remove_node(&self, target: Target) -> Option<()> {
        let _lock = self.members_lock.lock().await;
        if self.ids().len() <= VOTERS_MIN {
            return None;
        }
        let (reserved, old, roles) = self.reserve_member(target).await?;
        for (group, members) in roles.iter().rev() {
            self.remove_member(*group, members, old).await;
        }
        self.retire(reserved.index);
        Some(())
    }

    pub(super) async fn exchange_node(&self, target: Target) -> Option<()> {
        let _lock = self.members_lock.lock().await;
        let (reserved, old, roles) = self.reserve_member(target).await?;
        let new = self.boot_new_node().await?;
        self.take_roles(new, old, &roles).await;
        self.give_up_roles(old, &roles).await;
        self.retire(reserved.index);
        Some(())
    }

    pub(super) async fn demote(&self, target: Target, lasts: Duration) -> Option<()> {
        let _lock = self.members_lock.lock().await;
        let (id, group) = self.pick_replica(target).map(|replica| (replica.id(), replica.group()))?;
        self.members_of(group).await.filter(|it| it.is_voter(id) && it.voters().len() > VOTERS_MIN)?;
        self.change_members(group, MembershipChange::new().demote(id), |it| !it.is_voter(id)).await;
        self.sleep(lasts).await;
        self.add_member(group, id, true).await;
        Some(())
    }
}
