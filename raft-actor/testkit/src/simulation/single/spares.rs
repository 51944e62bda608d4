//! The faults of a cluster that keeps a wanted number of voters by itself.

use std::{sync::Arc, time::Duration};

use super::run::{Run, SimulatedNode};
use crate::{
    network::Network,
    simulation::{
        CONVERGES, Workload, coverage,
        engine::{ANSWER_TIMEOUT, VOTERS_MIN},
        faults::Target,
    },
};
use raft_actor::{Membership, NodeId, membership::MembershipChange, runtime::timeout};

impl<W: Workload> Run<W> {
    /// Starts an empty node, which asks to join until the leader has accepted it.
    pub(super) async fn add_spare(self: &Arc<Self>) -> Option<()> {
        let id: NodeId = self.boot_new_node().await?;
        let join = MembershipChange::join(id, &Network::address(id));
        let ask = |node: SimulatedNode<W>| {
            let join: MembershipChange = join.clone();
            async move { node.change_membership(join).await }
        };
        self.change_until_done("the request to join", ask).await;
        Some(())
    }

    /// Adds a spare if a machine is free, and stops a voter for good. The cluster must replace it, and must
    /// keep its number of voters.
    pub(super) async fn lose_machine(self: &Arc<Self>, target: Target) -> Option<()> {
        self.add_spare().await;
        let before: Membership = self.settled_leader().await?.membership;
        let reserved = self.reserve(target)?;
        let dead: NodeId = self.machine(reserved.index).id?;
        // A learner with a pending promotion adds a voter instead.
        let has_spare: bool = before.learners().len() > before.pending_promotions().len();
        let is_complete: bool = !self.ids().keys().any(|id| self.monitor.lacks_state(*id));
        // With too few voters, the leader could use up its spares first.
        let has_voters: bool = before.voters().len() >= VOTERS_MIN.max(self.config.voters as usize);
        if !(has_spare && is_complete && has_voters && before.is_voter(dead)) {
            return None;
        }
        self.crash(reserved.index, 0);
        let replaced = async {
            loop {
                match self.settled_leader().await {
                    Some(leader) if !leader.membership.is_voter(dead) => return leader.membership,
                    _ => self.sleep(Duration::from_millis(500)).await,
                }
            }
        };
        match timeout(&*self.runtime, 2 * ANSWER_TIMEOUT, replaced).await {
            Some(after) if after.voters().len() >= before.voters().len() => {
                self.monitor.note(coverage::VOTERS_REPLACED);
            }
            after => {
                let states: String = self.states().await;
                self.monitor.fail(CONVERGES, format!("no spare replaces node {dead}: {after:?}{states}"));
            }
        }
        self.change_until_done(
            "the removal of a dead node",
            |node| async move { node.remove_member(dead).await },
        )
        .await;
        self.wipe(reserved.index, None);
        Some(())
    }
}
