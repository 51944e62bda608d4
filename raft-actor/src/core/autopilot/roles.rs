//! Chooses the next change of roles. The choice is a pure function of a [`Cluster`], so any leader continues
//! where the previous one has ended. Each submodule has the policies for one subject.

mod cluster;
mod repairs;
mod spares;
mod stand_ins;
mod successors;
#[cfg(test)]
mod tests;

pub(super) use self::{
    cluster::{Cluster, Gate, Member, TakeOver, Wanted},
    spares::may_be_spare,
};
use crate::{core::protocol::Action, model::types::NodeId};

/// One step, the reason to wait, or `None` if the group is as wanted.
type Next = Option<Result<Action, Wait>>;

pub(super) fn next_change(cluster: &Cluster) -> Next {
    match cluster.gate {
        Gate::Closed => return Some(Err(Wait::Leader)),
        Gate::Stranded => return cluster.lend_vote_of_halted().or(Some(Err(Wait::State))),
        Gate::Open => {}
    }
    let replacement = match cluster.wanted.uses_spares {
        // Votes come before data. For each, a replacement comes before the return of a loan.
        true => first_step([
            cluster.lend_vote(),
            cluster.replace_dead_voter(),
            cluster.end_loans(),
            cluster.return_vote(),
            cluster.add_voters(),
            cluster.choose_successor(),
            cluster.end_succession(),
            cluster.return_data(),
        ]),
        false => first_step([cluster.end_loans(), cluster.take_over()]),
    };
    // Otherwise, the change would not commit, and the cluster could not recover without the spare.
    let can_commit = || cluster.members.has_quorum(|node| cluster.member(node).makes_progress);
    let replacement = replacement.map(|next| if can_commit() { next } else { Err(Wait::Quorum) });
    first_step([cluster.repair_lost_disk(), cluster.promote_pending(), replacement])
}

/// Returns the first step, or else the first reason to wait.
fn first_step(choices: impl IntoIterator<Item = Next>) -> Next {
    choices.into_iter().flatten().min_by_key(Result::is_err)
}

/// Each text continues "the leader waits".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Wait {
    #[error("until it can begin a change")]
    Leader,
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
    #[error("for a moment, in case node {0} returns with its data")]
    Volume(NodeId),
    #[error("until no data group needs the former disk of node {0}")]
    FormerDisk(NodeId),
}
