//! Changes the members of the cluster, and carries out the faults that need an operator.

use std::{
    future::Future,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::run::{Run, SimulatedNode};
use crate::{
    network::Network,
    simulation::{
        CONVERGES, DiskFault, PlannedFault, Workload, coverage,
        engine::{ANSWER_TIMEOUT, ATTEMPT_TIMEOUT, Reserved, VOTERS_MIN},
        faults::{Fault, Target},
    },
};
use raft_actor::{
    membership::{ChangeError, MembershipChange},
    runtime::timeout,
    status::Status,
    types::{GroupId, LogId, NodeId, Role},
};

/// For how long a membership change with an unknown outcome may still take effect. This is longer than a
/// node's `request_timeout` on a slow clock, and longer than any pause.
const CHANGE_PENDING_MAX: Duration = Duration::from_secs(30);

impl<W: Workload> Run<W> {
    /// Carries out a fault and ends it. Skips the fault if it is impossible at the moment.
    pub(super) async fn carry_out(self: Arc<Self>, planned: PlannedFault) {
        self.count(planned.kind, self.inject(planned.fault).await);
        self.faults_in_progress.fetch_sub(1, Ordering::Relaxed);
    }

    async fn inject(self: &Arc<Self>, fault: Fault) -> Option<()> {
        match fault {
            Fault::BitFlip { target, chance } => self.flip_bits(target, chance).await,
            Fault::LostDatabase { target, age, down } => self.lose_database(target, age, down).await,
            Fault::OldCopy { target, after, down } => self.restore_old_copy(target, after, down).await,
            Fault::Misbehaviour { target, messages, is_silent, lasts } => {
                self.misbehave(target, messages, is_silent, lasts).await
            }
            Fault::StartElection { target } => {
                self.pick_node(target)?.start_election();
                Some(())
            }
            Fault::LostDisk { .. }
            | Fault::Join
            | Fault::Leave { .. }
            | Fault::Exchange { .. }
            | Fault::Demote { .. }
            | Fault::Priority { .. } => self.inject_membership_change(fault).await,
            fault => self.engine.inject(fault).await,
        }
    }

    /// Replaces a node's disk with an old copy of itself.
    async fn restore_old_copy(
        self: &Arc<Self>,
        target: Target,
        after: Duration,
        down: Duration,
    ) -> Option<()> {
        // As with a lost disk, a quorum of the other nodes must have everything that was committed since the
        // copy.
        let guard = self.lock_members()?;
        let reserved = self.reserve(target)?;
        let (id, disk) = self.on_machine(reserved.index, |machine| (machine.id, machine.disk.clone()));
        let copy = disk.copy()?;
        let database = self.on_machine(reserved.index, |machine| machine.database.copy());
        self.sleep(after).await;
        if !self.can_lose_one().await {
            return None;
        }
        self.crash(reserved.index, 0);
        self.monitor.disk_was_replaced(id?);
        self.on_machine(reserved.index, |machine| (machine.disk, machine.database) = (copy, database));
        self.sleep(down).await;
        self.boot_until_up(reserved.index).await;
        drop(guard);
        Some(())
    }

    /// Shuts a node down, flips bits on its disk, and starts it again. If the node refuses to start, it is
    /// repaired from its peers, or replaced.
    async fn flip_bits(self: &Arc<Self>, target: Target, chance: u64) -> Option<()> {
        // As with a lost disk, only one node at a time may have this fault.
        let guard = self.lock_members()?;
        if !self.can_lose_one().await {
            return None;
        }
        let reserved = self.reserve(target)?;
        // Cut the node off first, so that its log is idle for a while. If the damage hit the very last write,
        // no storage could distinguish it from an incomplete write.
        let id = self.on_machine(reserved.index, |machine| machine.id)?;
        let others: Vec<NodeId> = self.ids().into_keys().filter(|other| *other != id).collect();
        let links: Vec<_> = others.iter().flat_map(|other| [(id, *other), (*other, id)]).collect();
        self.cut_for(&links, Duration::from_secs(5)).await;
        self.shut_down(reserved.index).await;
        let disk = self.on_machine(reserved.index, |machine| machine.disk.clone());
        if !disk.inject(DiskFault::BitFlips, chance) {
            self.boot_until_up(reserved.index).await;
            return None;
        }
        self.on_machine(reserved.index, |machine| machine.may_fail = true);
        let mut is_running = self.boot_until_up(reserved.index).await;
        if !is_running && chance.is_multiple_of(2) && disk.repair() {
            is_running = self.boot_until_up(reserved.index).await;
            // Wait until the node votes again. Only then may another disk be lost.
            if is_running && self.votes_again(reserved.index).await {
                self.on_machine(reserved.index, |machine| machine.may_fail = false);
                return Some(());
            }
        }
        // Replace the node even if it has started. The damage may be in data that is read only later, for
        // example in a snapshot. Only a repair reads the whole disk.
        self.replace(&reserved, false, is_running).await;
        drop(guard);
        Some(())
    }
}

/// The exclusive right to change the members.
pub(super) struct MembershipGuard<W: Workload>(Arc<Run<W>>);

impl<W: Workload> Drop for MembershipGuard<W> {
    fn drop(&mut self) {
        self.0.is_changing.store(false, Ordering::Relaxed);
    }
}

impl<W: Workload> Run<W> {
    /// Returns `None` if another fault is changing the members.
    pub(super) fn lock_members(self: &Arc<Self>) -> Option<MembershipGuard<W>> {
        let was_changing = self.is_changing.swap(true, Ordering::Relaxed);
        (!was_changing).then(|| MembershipGuard(self.clone()))
    }

    /// Returns the status of a leader that has confirmed its leadership and whose membership is committed.
    /// Returns `None` if there is no such leader, or if an earlier change may still take effect.
    pub(super) async fn settled_leader(&self) -> Option<Status> {
        if self.runtime.now().0 < self.change_pending_until.load(Ordering::Relaxed) {
            return None;
        }
        let before = self.leader().await?;
        let index = *self.ids().get(&before.id)?;
        let node = self.on_machine(index, |machine| machine.node.clone())?;
        timeout(&*self.runtime, ATTEMPT_TIMEOUT, node.read(|_| ())).await?.ok()?;
        let leader = timeout(&*self.runtime, ATTEMPT_TIMEOUT, node.status()).await?;
        let is_settled = leader.role == Role::Leader
            && !leader.membership.is_joint()
            && leader.membership_log_id.index <= leader.commit_index;
        is_settled.then_some(leader)
    }

    /// Returns whether a disk can be lost while all committed entries remain on a quorum of the other nodes.
    /// These nodes must also have the state, because they may have purged the entries.
    pub(super) async fn can_lose_one(&self) -> bool {
        let leader = self.settled_leader().await;
        let is_complete = !self.ids().keys().any(|id| self.monitor.lacks_state(*id));
        is_complete && leader.is_some_and(|leader| leader.membership.voters().len() >= VOTERS_MIN)
    }

    /// Repeats a membership change through different nodes until it succeeds.
    pub(super) async fn change_until_done<F>(
        self: &Arc<Self>,
        what: &str,
        attempt: impl Fn(SimulatedNode<W>) -> F,
    ) where
        F: Future<Output = Result<LogId, ChangeError>>,
    {
        let mut last = None;
        for number in 0..1000 {
            if let Some(node) = self.pick_running(number) {
                match timeout(&*self.runtime, ATTEMPT_TIMEOUT, attempt(node)).await {
                    // `Invalid` means that an earlier attempt has succeeded, and only its answer was lost.
                    Some(Ok(_) | Err(ChangeError::Invalid(_))) => return,
                    outcome => last = Some(outcome),
                }
            }
            self.sleep(Duration::from_millis(200)).await;
        }
        let what = format!("{what} does not succeed. Last result: {last:?}{}", self.states().await);
        self.monitor.fail(CONVERGES, what);
    }

    pub(super) async fn inject_membership_change(self: &Arc<Self>, fault: Fault) -> Option<()> {
        let guard = self.lock_members()?;
        match fault {
            Fault::LostDisk { target, .. } if self.config.self_repair => {
                let members = self.settled_leader().await?.membership;
                let is_complete = !self.ids().keys().any(|id| self.monitor.lacks_state(*id));
                is_complete.then_some(())?;
                self.lose_disks(target, &[(GroupId(0), members)].into()).await?;
            }
            Fault::LostDisk { target, same_id } => {
                if !self.can_lose_one().await {
                    return None;
                }
                let reserved = self.reserve(target)?;
                self.crash(reserved.index, 0);
                self.replace(&reserved, same_id, false).await;
            }
            Fault::Join if self.config.voters > 0 => self.lose_machine(self.runtime.now().0).await?,
            Fault::Join => self.join().await?,
            Fault::Leave { target } => self.leave(target).await?,
            Fault::Exchange { target } => self.exchange(target).await?,
            Fault::Priority { target, priority } => {
                let id = self.pick_id(target)?;
                let node = self.pick_running(target / 7)?;
                self.try_change(node.set_priority(id, priority)).await?;
                self.monitor.note(coverage::PRIORITIES);
            }
            Fault::Demote { target, lasts } => {
                let leader = self.settled_leader().await?;
                let id = self.pick_id(target)?;
                if leader.membership.voters().len() <= VOTERS_MIN || !leader.membership.is_voter(id) {
                    return None;
                }
                let change = MembershipChange::new().demote(id);
                let node = self.pick_running(target)?;
                self.try_change(node.change_membership(change)).await?;
                self.sleep(lasts).await;
                let node = self.pick_running(target / 7)?;
                self.try_change(node.promote_when_ready(id)).await?;
            }
            _ => {}
        }
        drop(guard);
        Some(())
    }

    /// Makes one attempt with a time limit. If its outcome is unknown, records that the change may still take
    /// effect.
    async fn try_change<T>(&self, attempt: impl Future<Output = Result<T, ChangeError>>) -> Option<T> {
        let outcome = timeout(&*self.runtime, ATTEMPT_TIMEOUT, attempt).await;
        if matches!(outcome, None | Some(Err(ChangeError::Unknown))) {
            self.change_pending_until
                .store(self.runtime.now().after(CHANGE_PENDING_MAX).0, Ordering::Relaxed);
        }
        outcome?.ok()
    }

    async fn join(self: &Arc<Self>) -> Option<()> {
        let id = self.boot_new_node().await?;
        let node = self.pick_running(id.0)?;
        self.try_change(node.add_voter(id, Network::address(id))).await.map(|_| ())
    }

    /// Replaces a voter with a new node. Both take place in the same change, which needs a joint
    /// configuration.
    async fn exchange(self: &Arc<Self>, target: Target) -> Option<()> {
        let leader = self.settled_leader().await?;
        let old = self.pick_id(target)?;
        if !leader.membership.is_voter(old) {
            return None;
        }
        let new = self.boot_new_node().await?;
        let node = self.pick_running(target / 7)?;
        self.try_change(node.add_learner(new, Network::address(new))).await?;
        let change = MembershipChange::new().promote(new).remove(old);
        let node = self.pick_running(target)?;
        self.try_change(node.change_membership(change)).await?;
        self.retire(old).await
    }

    async fn leave(self: &Arc<Self>, target: Target) -> Option<()> {
        let leader = self.settled_leader().await?;
        let id = self.pick_id(target)?;
        let is_voter = leader.membership.is_voter(id);
        if is_voter && leader.membership.voters().len() <= VOTERS_MIN {
            return None;
        }
        let node = self.pick_running(target)?;
        self.try_change(node.remove_member(id)).await?;
        self.retire(id).await
    }

    /// Stops a node that is no longer a member, and frees its machine.
    async fn retire(self: &Arc<Self>, id: NodeId) -> Option<()> {
        // Wait until the other nodes no longer rely on this node.
        self.sleep(Duration::from_secs(1)).await;
        let index = *self.ids().get(&id)?;
        let reserved = self.reserve_at(index)?;
        self.shut_down(index).await;
        self.wipe(reserved.index, None);
        Some(())
    }

    /// Replaces a node whose disk is lost: removes it from the cluster, and adds a new node with an empty
    /// disk. If the old node is still running (`is_running`), it is stopped after its removal.
    async fn replace(
        self: &Arc<Self>,
        reserved: &Reserved<SimulatedNode<W>>,
        same_id: bool,
        is_running: bool,
    ) {
        let index = reserved.index;
        let Some(old) = self.on_machine(index, |machine| machine.id) else { return };
        self.change_until_done(
            "the removal of a member",
            |node| async move { node.remove_member(old).await },
        )
        .await;
        if is_running {
            self.crash(index, 0);
        }
        let new = if same_id { old } else { self.new_id() };
        if same_id {
            self.monitor.forget(old);
        }
        self.wipe(index, Some(new));
        self.boot_until_up(index).await;
        self.change_until_done("the addition of a member", |node| async move {
            node.add_voter(new, Network::address(new)).await
        })
        .await;
    }

    /// Waits until a repaired node has received its lost entries and votes again. Returns false if it stops
    /// or takes too long.
    async fn votes_again(&self, index: usize) -> bool {
        let lifted = async {
            loop {
                let node = self.on_machine(index, |machine| machine.node.clone());
                let Some(node) = node else { return false };
                match timeout(&*self.runtime, ATTEMPT_TIMEOUT, node.status()).await {
                    Some(status) if status.failure.is_some() => return false,
                    Some(status) if status.fence.is_none() => return true,
                    _ => self.sleep(Duration::from_millis(200)).await,
                }
            }
        };
        timeout(&*self.runtime, ANSWER_TIMEOUT, lifted).await.unwrap_or(false)
    }

    /// Waits until all members run and have applied every committed entry. Fails the run if this takes too
    /// long after all faults were healed.
    pub(super) async fn converge(self: &Arc<Self>) {
        let converged = async {
            loop {
                if self.is_converged().await {
                    return;
                }
                self.sleep(Duration::from_millis(500)).await;
            }
        };
        if timeout(&*self.runtime, ANSWER_TIMEOUT, converged).await.is_none() {
            let what =
                format!("no agreement {ANSWER_TIMEOUT:?} after the last fault: {}", self.states().await);
            self.monitor.fail(CONVERGES, what);
        }
    }

    async fn is_converged(&self) -> bool {
        let Some(leader) = self.settled_leader().await else { return false };
        let ids = self.ids();
        for member in leader.membership.nodes() {
            let node =
                ids.get(&member).and_then(|index| self.on_machine(*index, |machine| machine.node.clone()));
            let Some(node) = node else { return false };
            let Some(status) = timeout(&*self.runtime, ATTEMPT_TIMEOUT, node.status()).await else {
                return false;
            };
            if status.leader != Some(leader.id) || status.applied_index < leader.commit_index {
                return false;
            }
            // The node also has to answer a linearizable read.
            if !matches!(timeout(&*self.runtime, ATTEMPT_TIMEOUT, node.read(|_| ())).await, Some(Ok(()))) {
                return false;
            }
        }
        true
    }
}
