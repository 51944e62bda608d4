//! The encoding of pending promotions, of requests to join, and of removed nodes.
//!
//! Release 0.1.1 must read every membership and every change, so neither can have a new field or variant:
//!
//! * A binary membership lists such a learner twice in a row. That release keeps one copy, and so sees an
//!   ordinary learner. Text formats, which may reject duplicate keys, have a field instead.
//! * A change requests the promotion with a step for the reserved node 0. A leader of that release rejects
//!   the whole change with [`MembershipError::ZeroNodeId`](crate::membership::MembershipError::ZeroNodeId).
//! * A request to join and the report of a new address are such steps, too. Release 0.1.2 also rejects them.
//! * A binary membership with removed nodes begins with an extra record for its first member, whose address
//!   lists them. Both releases replace that record with the real one, which follows it.
//!
//! Add nothing to this list. A further fact belongs in the [extensions](crate::extensions).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::binary::{Binary, Listed};
use crate::{
    extensions::{Extensions, tag},
    membership::{Member, MemberRole, Membership, MembershipChange, MembershipStep, decision::Decision},
    types::NodeId,
};

/// The address in the step for node 0. The id of the learner follows.
const REQUEST: &str = "promote when ready: ";

/// The same for a request to join. The id of the node, a space and its address follow.
const JOIN: &str = "join: ";

/// The same for the report that a member has moved. The id, a space and the new address follow.
const MOVED: &str = "moved: ";

/// The address in the extra record. The ids follow, each after a space.
const REMOVED: &str = "removed:";

impl MembershipChange {
    pub(crate) fn with_requested_join(node: NodeId, address: &str) -> MembershipChange {
        MembershipChange::new().set_address(NodeId(0), format!("{JOIN}{} {address}", node.0))
    }

    pub(crate) fn requested_join(&self) -> Option<(NodeId, &str)> {
        self.node_and_address(JOIN)
    }

    /// The core rejects this change, so it only informs the leader.
    pub(crate) fn with_reported_move(node: NodeId, address: &str) -> MembershipChange {
        MembershipChange::new().set_address(NodeId(0), format!("{MOVED}{} {address}", node.0))
    }

    pub(crate) fn reported_move(&self) -> Option<(NodeId, &str)> {
        self.node_and_address(MOVED)
    }

    fn node_and_address(&self, prefix: &str) -> Option<(NodeId, &str)> {
        let [MembershipStep::SetAddress { node: NodeId(0), address }] = self.steps() else { return None };
        let (node, address) = address.strip_prefix(prefix)?.split_once(' ')?;
        Some((NodeId(node.parse().ok()?), address))
    }

    pub(crate) fn with_requested_promotion(self, node: NodeId) -> MembershipChange {
        self.set_address(NodeId(0), format!("{REQUEST}{}", node.0))
    }

    pub(crate) fn requested_promotions(&self) -> impl Iterator<Item = NodeId> {
        self.steps.iter().filter_map(requested_promotion)
    }

    pub(crate) fn without_requested_promotions(&self) -> MembershipChange {
        let steps = self.steps.iter().filter(|step| requested_promotion(step).is_none());
        MembershipChange { steps: steps.cloned().collect() }
    }
}

fn requested_promotion(step: &MembershipStep) -> Option<NodeId> {
    let MembershipStep::SetAddress { node: NodeId(0), address } = step else { return None };
    address.strip_prefix(REQUEST)?.parse().ok().map(NodeId)
}

/// A part of a membership that older releases drop, and that `==` therefore ignores.
#[derive(Clone, Debug, Default, Eq)]
pub(crate) struct Uncompared(pub(crate) BTreeSet<NodeId>);

impl PartialEq for Uncompared {
    fn eq(&self, _: &Uncompared) -> bool {
        true
    }
}

impl Membership {
    /// Returns the minor version of a file with this membership. This is public only for `raft-storage-file`.
    #[doc(hidden)]
    pub fn format_minor(&self) -> u16 {
        if self.removed().is_empty() { u16::from(!self.pending_promotions().is_empty()) } else { 2 }
    }
}

fn record_of_removed(removed: &BTreeSet<NodeId>) -> Member {
    let address = removed.iter().fold(REMOVED.to_owned(), |text, node| format!("{text} {}", node.0));
    Member::new(address, MemberRole::Leaving)
}

fn removed_in(listed: &[(NodeId, Member)]) -> Option<BTreeSet<NodeId>> {
    let [(first, record), (second, _), ..] = listed else { return None };
    let ids = record.address.strip_prefix(REMOVED).filter(|_| first == second)?;
    ids.split_whitespace().map(|id| id.parse().ok().map(NodeId)).collect()
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Membership")]
struct Text {
    members: BTreeMap<NodeId, Member>,
    genesis: u64,
    changed: bool,
    version: u32,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pending_promotions: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    removed: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "Extensions::is_empty")]
    extensions: Extensions,
}

impl Serialize for Membership {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Membership { members, genesis, changed, version, pending, removed, extensions } = self.clone();
        let (Uncompared(pending), Uncompared(removed)) = (pending, removed);
        if serializer.is_human_readable() {
            return Text {
                members,
                genesis,
                changed,
                version,
                pending_promotions: pending,
                removed,
                extensions,
            }
            .serialize(serializer);
        }
        let copies =
            |(node, member)| std::iter::repeat_n((node, member), 1 + usize::from(pending.contains(&node)));
        let first = members.keys().next().filter(|_| !removed.is_empty());
        let extra = first.map(|first| (*first, record_of_removed(&removed)));
        let members = Listed(extra.into_iter().chain(members.into_iter().flat_map(copies)).collect());
        Binary { members, genesis, changed, version, extensions }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Membership {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Membership, D::Error> {
        let Text { members, genesis, changed, version, pending_promotions, removed, extensions } =
            if deserializer.is_human_readable() {
                Text::deserialize(deserializer)?
            } else {
                let Binary { members: Listed(listed), genesis, changed, version, extensions } =
                    Binary::deserialize(deserializer)?;
                let twice = listed.windows(2).filter(|pair| pair[0] == pair[1]);
                let pending_promotions = twice.map(|pair| pair[0].0).collect();
                let removed = removed_in(&listed).unwrap_or_default();
                let members = listed.into_iter().collect();
                Text { members, genesis, changed, version, pending_promotions, removed, extensions }
            };
        if let Some(tag) = extensions.unknown_required() {
            return Err(Error::custom(format!(
                "the membership has extension {tag}, which needs a later release"
            )));
        }
        if extensions.contains(tag::DECISION) && extensions.get::<Decision>().is_none() {
            return Err(Error::custom("the membership has a malformed decision about a failed command"));
        }
        let (pending, removed) = (Uncompared::default(), Uncompared(removed));
        let mut membership = Membership { members, genesis, changed, version, pending, removed, extensions };
        membership.add_promotions(pending_promotions.into_iter());
        Ok(membership)
    }
}
