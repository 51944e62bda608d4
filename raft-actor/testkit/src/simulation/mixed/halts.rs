//! The operator of a group that waits at a failed command, and whether the group may need one.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use super::{
    cluster::Cluster,
    ingredients::Ingredient::{self, FullDisks, Retirement, StoreDamage, Twin},
    panics,
};
use raft_actor::{GroupId, LogIndex, NodeId, Role, core::Raft};

const SKIPS_ALONE: &str = "Only the loss of a leader makes a skip manual";

/// Like a crash, these faults can hide how far a leader has applied its log.
const HIDING: [Ingredient; 4] = [FullDisks, Retirement, StoreDamage, Twin];

const CHECK_INTERVAL: Duration = Duration::from_secs(4);

/// After this many checks, all short faults have ended.
const CHECKS_MAX: u32 = 12;

#[derive(Default)]
struct Leaders {
    /// The last entry with which each node has led.
    led_through: BTreeMap<(GroupId, NodeId), LogIndex>,
    /// The last entry with which a lost node has led.
    in_doubt: BTreeMap<GroupId, LogIndex>,
}

thread_local! {
    static LEADERS: RefCell<Leaders> = RefCell::default();
}

pub(super) fn forget_earlier_runs() {
    LEADERS.take();
}

pub(super) fn observe(group: GroupId, raft: &Raft) {
    if raft.role() == Role::Leader {
        LEADERS.with_borrow_mut(|it| it.led_through.insert((group, raft.id()), raft.last_log_id().index));
    }
}

/// Allows a manual skip of the entries with which this node has led.
pub(super) fn note_loss(node: NodeId) {
    LEADERS.with_borrow_mut(|Leaders { led_through, in_doubt }| {
        for ((group, _), last) in led_through.iter().filter(|((_, id), _)| *id == node) {
            let known = in_doubt.entry(*group).or_default();
            *known = (*known).max(*last);
        }
    });
}

fn may_need_operator(group: GroupId, index: LogIndex) -> bool {
    panics::was_applied(group, index) || LEADERS.with_borrow(|it| it.in_doubt.get(&group) >= Some(&index))
}

impl Cluster<'_> {
    /// Does what the health advises, if a group waits at a command for some seconds. Never returns.
    pub(super) async fn resolve_halts(&self) {
        let mut waits = BTreeMap::new();
        loop {
            self.sleep(CHECK_INTERVAL).await;
            self.hit_by(&HIDING).into_iter().for_each(note_loss);
            let (view, before) = (self.view().await, std::mem::take(&mut waits));
            let halted = view.0.iter().filter(|((_, node), status)| {
                let error = status.replication_error.as_deref().unwrap_or_default();
                error.contains("cannot apply the command") && !self.recipe.is_witness(*node)
            });
            for (&(group, node), status) in halted {
                let index = status.applied_index.next();
                let checks = before.get(&(group, node, index)).map_or(0, |checks| checks + 1);
                waits.insert((group, node, index), checks);
                let leader = view.leaders().get(&group).map(|it| (it.id, it.replication_error.clone()));
                let Some((leader, advice)) = leader.filter(|_| checks > 0) else { continue };
                if may_need_operator(group, index) {
                    if advice.is_some() || self.recipe.is_witness(leader) {
                        self.resolve(group, index, node, leader).await;
                    }
                } else if let Some(advice) = advice.filter(|it| it.contains(&format!("skip {index}")))
                    && checks >= CHECKS_MAX
                {
                    self.monitor.fail(SKIPS_ALONE, format!("{advice}{}", self.states().await));
                }
            }
        }
    }
}
