//! Chooses the next change of roles. The choice is a pure function of a [`Cluster`], so any leader continues
//! where the previous one has ended. Each submodule has the policies for one subject.

mod cluster;
mod repairs;
mod spares;
mod stand_ins;
mod successors;

pub(super) use self::{
    cluster::{Cluster, Gate, Handover, Member, Wanted},
    spares::may_be_spare,
};
use crate::{core::protocol::Action, types::NodeId};

/// One step, the reason to wait, or `None` if the group is as wanted.
type Next = Option<Result<Action, Wait>>;

pub(super) fn repair(cluster: &Cluster, is_heartbeat_due: bool) -> Next {
    let step = |next: Next| next.filter(Result::is_ok);
    match cluster.gate {
        Gate::Closed => None,
        Gate::Stranded => cluster.lend_vote_of_halted(),
        Gate::Open => step(cluster.repair_lost_disk()).or_else(|| {
            (is_heartbeat_due && cluster.wanted.uses_spares && cluster.quorum_advances()).then_some(())?;
            let policies = [
                Cluster::lend_vote,
                Cluster::replace_dead_voter,
                Cluster::return_vote,
                Cluster::add_voters,
                Cluster::choose_successor,
                Cluster::end_succession,
            ];
            policies.into_iter().find_map(|policy| step(policy(cluster)))
        }),
    }
}

pub(super) fn promote(cluster: &Cluster) -> Next {
    (cluster.gate == Gate::Open).then(|| cluster.promote_pending())?
}

pub(super) fn hand_over(cluster: &Cluster) -> Next {
    (cluster.gate == Gate::Open && cluster.quorum_advances()).then(|| cluster.hand_over())?
}

/// Returns the first step, or else the first reason to wait.
fn first_step(choices: impl IntoIterator<Item = Next>) -> Next {
    choices.into_iter().flatten().min_by_key(Result::is_err)
}

/// Each text continues "the leader waits".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Wait {
    #[error("until a quorum of the voters makes progress")]
    Quorum,
    #[error("for a voter that can apply the log")]
    State,
    #[error("until node {0} has caught up")]
    CatchUp(NodeId),
    #[error("until node {0} works, or `voter_timeout` has passed")]
    Recovery(NodeId),
    #[error("until node {0} works")]
    Voter(NodeId),
    #[error("for a spare that can take the vote of node {0}")]
    Spare(NodeId),
    #[error("for enough spares to tolerate another failure")]
    Spares,
    #[error("for a node without data groups that can succeed node {0}")]
    VacantNode(NodeId),
    #[error("until the data groups of node {0} have moved")]
    Succession(NodeId),
    #[error("until no data group needs the former disk of node {0}")]
    FormerDisk(NodeId),
}
