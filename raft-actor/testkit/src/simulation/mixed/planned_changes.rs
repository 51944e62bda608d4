//! Nodes stop cleanly, new machines replace the old ones, and the cluster changes its size.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{
    NO_HARM,
    cluster::{Cluster, Phase},
    episode::SETTLING_TIME,
    ingredients::Ingredient::{
        BadNetwork, CleanStop, Crash, DeadMachine, Delay, Panics, Resize, Retirement, Rotation,
    },
};
use crate::simulation::{CONVERGES, Chance};
use raft_actor::{GroupId, MembershipChange, NodeId};

const MACHINES_REPLACED: &str = "machines replaced in turn";
const RESIZES: &str = "clusters that grew and shrank";

const MAIN: GroupId = GroupId(0);

/// The service manager kills a node after this time.
const GRACE: Duration = Duration::from_secs(30);

impl Cluster<'_> {
    pub(super) async fn terminate(&self, index: usize) {
        match self.machine(index).node {
            Some(server) if !server.terminate(GRACE).await => self.crash(index, 0),
            _ => self.engine.crash(index, 0),
        }
    }

    pub(super) async fn restart(&self, id: NodeId, down: Duration) -> Option<()> {
        let (reserved, _fault) = (self.prepare_stop(id)?, self.begin(CleanStop, id));
        self.terminate(reserved.index).await;
        self.sleep(down).await;
        Some(())
    }

    pub(super) async fn retire(&self, id: NodeId, keeps_disk: bool) -> Option<()> {
        let (reserved, _fault) = (self.prepare_stop(id)?, self.begin(Retirement, id));
        self.hit.borrow_mut().insert((id, DeadMachine));
        self.terminate(reserved.index).await;
        self.until(Phase::Attended).await;
        if !keeps_disk {
            self.empty_disk(id, reserved.index);
        }
        Some(())
    }

    /// Begins with a healthy cluster. No episode can follow, because they rely on the initial members.
    pub(super) async fn change_machines(&self, mut chance: Chance) {
        // A replica that halts on its copy of the log can't take over, so the old disks would still be
        // needed.
        if self.recipe.has(Panics) {
            self.deploy_fix();
            self.expect(CONVERGES, "with a fixed build", async || self.is_healthy().await).await;
        }
        if self.recipe.has(Rotation) {
            let _change = self.journal.begin(Rotation, &self.runtime, String::new());
            for old in self.recipe.initial_members().filter(|id| !self.recipe.is_witness(*id)) {
                self.replace_machine(old, &mut chance).await;
            }
            self.expect(CONVERGES, "after all replacements", async || self.is_healthy().await).await;
        }
        // Neither a witness nor a learner with priority 0 becomes a spare.
        let members =
            self.view().await.leaders().get(&MAIN).map(|it| it.membership.clone()).unwrap_or_default();
        let can_vote =
            |id: &NodeId| members.is_voter(*id) || (members.priority(*id) > 0 && !members.is_witness(*id));
        if self.recipe.has(Resize) && self.ids().keys().all(can_vote) {
            let _change = self.journal.begin(Resize, &self.runtime, String::new());
            self.grow_and_shrink(&mut chance).await;
        }
    }

    /// Returns when the new node would be ready for a load balancer.
    async fn add_machine(&self) {
        let free = self.machines().iter().position(|it| it.id.is_none()).expect("a machine is free");
        let id = self.new_id();
        self.on_machine(free, |it| (it.host, it.is_superseded) = (None, Arc::default()));
        self.wipe(free, Some(id));
        self.on_machine(free, |it| it.joins = true);
        self.layout.borrow_mut().entry(MAIN).or_default().insert(id);
        self.expect(CONVERGES, "a new machine", async || self.have_roles([id]).await).await;
    }

    /// Sometimes causes a short fault, and waits until the nodes are ready again.
    async fn disturb(&self, chance: &mut Chance) {
        if chance.once_in(2) {
            let fault = *chance.pick(&[Crash, BadNetwork, Delay, CleanStop]);
            Box::pin(self.cause(fault, Chance::stream(chance.number(), "fault", 0))).await;
            self.sleep(SETTLING_TIME).await;
            let are_ready = async || self.have_roles(self.ids().into_keys()).await;
            self.expect(CONVERGES, "after a fault between two changes", are_ready).await;
        }
    }

    /// The old disk is wiped at once, so a quorum that still needs it is lost for good.
    async fn replace_machine(&self, old: NodeId, chance: &mut Chance) {
        self.add_machine().await;
        self.disturb(chance).await;
        let reserved = self.reserve_at(self.ids()[&old]).expect("all faults have ended");
        let _stop = self.begin(Retirement, old);
        self.terminate(reserved.index).await;
        self.monitor.disk_was_lost(old);
        self.wipe(reserved.index, None);
        self.expect(NO_HARM, "after a planned replacement", async || {
            self.serves(&self.servers(), true).await
        })
        .await;
        self.monitor.note(MACHINES_REPLACED);
    }

    async fn grow_and_shrink(&self, chance: &mut Chance) {
        let size = self.recipe.setup.nodes;
        self.want_voters(size + 2).await;
        self.add_machine().await;
        self.disturb(chance).await;
        self.expect(CONVERGES, "with two spares", async || self.voters(size + 2).await.map(drop)).await;
        self.want_voters(size).await;
        self.disturb(chance).await;
        let shrinks = async || {
            if let Ok(voters) = self.voters(size + 2).await {
                let surplus = voters.into_iter().rev().take(2);
                self.change(MAIN, surplus.fold(MembershipChange::new(), MembershipChange::demote)).await;
            }
            self.voters(size).await.map(drop)
        };
        self.expect(CONVERGES, "with an operator", shrinks).await;
        self.disturb(chance).await;
        self.expect(NO_HARM, "after the cluster has shrunk", async || self.voters(size).await.map(drop))
            .await;
        self.monitor.note(RESIZES);
    }

    async fn want_voters(&self, count: u64) {
        let record = async || {
            let change = self.change(MAIN, MembershipChange::want_voters(count));
            change.await.ok_or_else(|| "the leader records no size".to_owned())
        };
        self.expect(CONVERGES, "with an operator", record).await;
    }

    /// Returns the voters of group 0 if there are this many.
    async fn voters(&self, count: u64) -> Result<BTreeSet<NodeId>, String> {
        let voters =
            self.view().await.leaders().get(&MAIN).map(|it| it.membership.voters()).unwrap_or_default();
        if voters.len() as u64 == count { Ok(voters) } else { Err(format!("the voters are {voters:?}")) }
    }
}
