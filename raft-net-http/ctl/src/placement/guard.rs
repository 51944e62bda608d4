//! Keeps a membership change from undercutting another one that the command has not seen.
//!
//! A request can't name the membership that it expects, so these guards are steps that change nothing in that
//! membership. The leaders of all releases understand them.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::NodeId;
use raft_actor_client::{HealthReport, changes::MembersChange};

/// Makes the change fail unless the `voters` that it does not name are voters afterwards. Otherwise, two
/// commands could take the votes of different nodes.
pub(crate) fn pin_voters(
    mut change: MembersChange,
    voters: impl Iterator<Item = NodeId>,
    priorities: &BTreeMap<NodeId, u8>,
    in_loans: &BTreeSet<NodeId>,
) -> MembersChange {
    for voter in voters {
        match voter {
            _ if change.remove.contains(&voter) || change.demote.contains(&voter) => {}
            // A promotion would end the loan.
            _ if in_loans.contains(&voter) => pin_member(&mut change, voter, priorities),
            _ => change.promote.push(voter),
        }
    }
    change
}

/// Sets the current priority again, which a group accepts only for its members.
pub(super) fn pin_member(change: &mut MembersChange, member: NodeId, priorities: &BTreeMap<NodeId, u8>) {
    change.priorities.insert(member, priorities.get(&member).copied().unwrap_or(1));
}

/// Returns the nodes that lend or borrow a vote or data groups.
pub(crate) fn in_loans(health: &HealthReport) -> BTreeSet<NodeId> {
    health.stand_ins.iter().chain(&health.lent_data).flat_map(|(lender, holder)| [*lender, *holder]).collect()
}
