//! Decides when a leader gives the leadership away by itself.
//!
//! A leader with a [`Handicap`] looks for a candidate without one, so the leadership does not circle. A
//! transfer blocks writes, and can fail. So the more a leader can still do, the more it demands before one.
//!
//! Code outside of the core, such as a shutdown or a purge, requests a transfer as an operator does.

use crate::{
    core::protocol::{Action, Protocol},
    model::types::NodeId,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Handicap {
    Removed,
    /// Its disk is slow or full.
    Disk,
    /// It is a witness, or its state machine can't apply the log.
    State,
    /// Its build can't read a shard or a part of a store. It still serves the rest.
    Shard,
    /// It has much to apply before it can serve.
    Backlog,
}

impl Handicap {
    pub(super) fn of(view: &Protocol) -> Option<Handicap> {
        if view.must_leave() {
            Some(Handicap::Removed)
        } else if view.is_heartbeat_due() && view.is_held_up_by_disk() {
            Some(Handicap::Disk)
        } else if view.is_unready_leader() {
            Some(Handicap::State)
        } else if view.leads_from_behind() {
            Some(Handicap::Backlog)
        } else {
            (view.is_impaired() && view.is_heartbeat_due()).then_some(Handicap::Shard)
        }
    }
}

/// The best of the voters that respond, and report no handicap.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    pub(super) has_log: bool,
    /// Whether it makes progress, and could serve at once.
    pub(super) works: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Leader {
    pub(super) handicap: Option<Handicap>,
    /// The node that should lead because a [turn](super::turns) begins or has ended.
    pub(super) turn: Option<NodeId>,
    pub(super) candidate: Option<Candidate>,
    /// `None` unless a transfer is in progress.
    pub(super) is_transfer_planned: Option<bool>,
    /// Whether an election timeout has passed since the last transfer.
    pub(super) has_rested: bool,
    pub(super) is_cluster_healthy: bool,
}

pub(super) fn next_move(leader: Leader) -> Option<Action> {
    if let Some(is_planned) = leader.is_transfer_planned {
        return (is_planned && !leader.is_cluster_healthy).then_some(Action::DelayTransfer);
    }
    let candidate = leader.candidate.filter(|candidate| match leader.handicap {
        Some(Handicap::Removed | Handicap::Disk) => true,
        // The entries of this leader may be the only copy.
        Some(Handicap::State) => candidate.has_log,
        Some(Handicap::Shard) => candidate.works && leader.has_rested,
        Some(Handicap::Backlog) => candidate.works && candidate.has_log && leader.has_rested,
        None => false,
    });
    match (candidate, leader.turn) {
        (Some(Candidate { node, .. }), _) => Some(Action::Transfer { to: node, is_planned: false }),
        (None, Some(to)) if leader.is_cluster_healthy => Some(Action::Transfer { to, is_planned: true }),
        (None, _) => None,
    }
}
