//! Destroys disks in a cluster with self-repair, and checks that the nodes get their roles back.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{ANSWER_TIMEOUT, ATTEMPT_TIMEOUT, Engine, Machine, Process, Reserved};
use crate::simulation::{CONVERGES, Chance, coverage, faults::Target};
use raft_actor::{GroupId, Membership, NodeId, runtime::timeout};

impl<P: Process> Engine<P> {
    /// Destroys one disk, or two if every group can lose them. `groups` has the committed members of all
    /// groups, which no operator may change until this returns.
    pub(in crate::simulation) async fn lose_disks(
        self: &Arc<Self>,
        target: Target,
        groups: &BTreeMap<GroupId, Membership>,
    ) -> Option<()> {
        let mut chance = Chance::stream(target, "lost disks", 0);
        let mut lost: Vec<(NodeId, Reserved<P>)> = Vec::new();
        let needs_join: bool = !self.all_know_incarnations().await;
        for target in [target, chance.number()] {
            let Some(reserved) = self.reserve(target) else { break };
            let id = self.machine(reserved.index).id?;
            let remains = |node: NodeId| node != id && lost.iter().all(|(other, _)| *other != node);
            // Only incarnations let a group tell the empty node from its predecessor.
            let is_survivable = groups.values().all(|members| {
                // A spare can be a voter by now.
                let is_minority = self.config.voters == 0 || 2 * (lost.len() + 1) < members.voters().len();
                is_minority
                    && members.has_quorum(|node| remains(node) && members.incarnation(node) != 0)
                    && (!members.contains(id) || members.incarnation(id) != 0)
            });
            if !is_survivable || !groups.values().any(|members| members.contains(id)) {
                break;
            }
            lost.push((id, reserved));
        }
        let (_, first) = lost.first()?;
        let old: Machine<P> = self.machine(first.index);
        for (place, (id, reserved)) in lost.iter().enumerate() {
            // Two empty nodes without `join` could be a quorum of the initial members.
            self.boot_without_data(reserved.index, *id, chance.once_in(2) || place > 0 || needs_join).await;
        }
        if chance.once_in(3) {
            let id: NodeId = old.id?;
            // The leader begins the repair after five seconds.
            let wait = if chance.once_in(2) { chance.millis(0, 8000) } else { chance.millis(5000, 5600) };
            self.sleep(wait).await;
            self.crash(first.index, 0);
            self.monitor.disk_returns(id);
            self.on_machine(first.index, |it| {
                (it.disk, it.database, it.joins) = (old.disk, old.database, old.joins)
            });
            self.boot_until_up(first.index).await;
            self.sleep(chance.millis(100, 5000)).await;
            self.boot_without_data(first.index, id, true).await;
        }
        // From now on, the machines can have other faults.
        let ids: Vec<NodeId> = lost.into_iter().map(|(id, _)| id).collect();
        for id in ids {
            self.await_roles(id, groups).await;
        }
        Some(())
    }

    /// Without `join`, an empty node passes for an initial member wherever its incarnation is unknown.
    async fn all_know_incarnations(&self) -> bool {
        let replicas: Vec<_> = self.running().iter().flat_map(P::replicas).collect();
        let mut all_know: bool = self.running().len() == self.ids().len();
        for replica in replicas {
            let status = timeout(&*self.runtime, Duration::from_millis(1), replica.status()).await;
            all_know &= status.is_some_and(|it| {
                it.membership.unrecorded().count() == 0 && it.membership_log_id.index <= it.flushed_index
            });
        }
        all_know
    }

    async fn boot_without_data(self: &Arc<Self>, index: usize, id: NodeId, joins: bool) {
        self.crash(index, 0);
        self.monitor.disk_was_lost(id);
        self.wipe(index, Some(id));
        self.on_machine(index, |machine| machine.joins = joins || id.0 > self.initial_nodes);
        self.boot_until_up(index).await;
    }

    async fn await_roles(&self, id: NodeId, groups: &BTreeMap<GroupId, Membership>) {
        let healed = async {
            while !self.has_roles(id, groups).await {
                self.sleep(Duration::from_millis(500)).await;
            }
        };
        match timeout(&*self.runtime, 2 * ANSWER_TIMEOUT, healed).await {
            Some(()) => self.monitor.note(coverage::DISKS_HEALED),
            None => {
                let what = format!("node {id} does not get its roles back: {}", self.states().await);
                self.monitor.fail(CONVERGES, what);
            }
        }
    }

    /// Returns whether the node has committed its old role, with its new disk, in each group that still runs.
    async fn has_roles(&self, id: NodeId, groups: &BTreeMap<GroupId, Membership>) -> bool {
        let replicas: Vec<_> = self.running().iter().flat_map(P::replicas).collect();
        for (group, before) in groups {
            let is_running = replicas.iter().any(|replica| replica.group() == *group);
            let has_left = !is_running && group.0 > 0 && self.running().len() == self.ids().len();
            if has_left || !before.contains(id) {
                continue;
            }
            let replica = replicas.iter().find(|it| (it.group(), it.id()) == (*group, id));
            let Some(replica) = replica else { return false };
            let Some(status) = timeout(&*self.runtime, ATTEMPT_TIMEOUT, replica.status()).await else {
                return false;
            };
            let now: &Membership = &status.membership;
            // With spares, the leader decides who votes.
            let role = |it: &Membership| (self.config.voters > 0 || it.is_voter(id), it.priority(id));
            let is_awaited: bool = self.config.voters > 0 && now.pending_promotions().contains(&id);
            let is_committed = !now.is_joint() && status.membership_log_id.index <= status.commit_index;
            if !is_committed
                || is_awaited
                || now.incarnation(id) != status.incarnation
                || role(now) != role(before)
            {
                return false;
            }
        }
        true
    }
}
