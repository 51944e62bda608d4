//! The encoding of pending promotions, of requests to join, of removed nodes, and of the plan.
//!
//! These facts fit into the layouts of a membership and of a change, which have no field or variant for them:
//!
//! * A binary membership lists such a learner twice in a row. Text formats, which may reject duplicate keys,
//!   have a field instead.
//! * A change requests the promotion with a step for the reserved node 0.
//! * A request to join, the report of a new address and a new size are such steps, too. A leader rejects
//!   those that it does not know.
//! * A binary membership with removed nodes begins with an extra record for its first member, whose address
//!   lists them. The real record follows it.
//! * A second such record has the [`Plan`] as JSON.
//!
//! Add nothing to this list. A further fact belongs in the plan if older releases may drop it, and otherwise
//! in the [extensions](crate::model::extensions), which they refuse.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::{
    binary::{Binary, Listed},
    origin::Origin,
};
use crate::model::{
    extensions::{Extensions, tag},
    membership::{
        Member, MemberRole, Membership, MembershipChange, MembershipStep, decision::Decision, plan::Plan,
    },
    types::NodeId,
};

/// The address in the step for node 0. The id of the learner follows.
const REQUEST: &str = "promote when ready: ";

/// The same for a request to join. The id of the node, a space and its address follow.
const JOIN: &str = "join: ";

/// The same for the report that a member has moved. The id, a space and the new address follow.
const MOVED: &str = "moved: ";

/// The same for a new size. The number follows.
const SIZE: &str = "size: ";

/// The address in the record of the plan.
const PLAN: &str = "plan: ";

/// The address in the record of removed nodes. The ids follow, each after a space.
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

    pub(crate) fn with_requested_size(size: u64) -> MembershipChange {
        MembershipChange::new().set_address(NodeId(0), format!("{SIZE}{size}"))
    }

    pub(crate) fn requested_size(&self) -> Option<u64> {
        self.text_after(SIZE)?.parse().ok()
    }

    fn text_after(&self, prefix: &str) -> Option<&str> {
        let [MembershipStep::SetAddress { node: NodeId(0), address }] = self.steps() else { return None };
        address.strip_prefix(prefix)
    }

    fn node_and_address(&self, prefix: &str) -> Option<(NodeId, &str)> {
        let (node, address) = self.text_after(prefix)?.split_once(' ')?;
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
pub(crate) struct Uncompared<T>(pub(crate) T);

impl<T> PartialEq for Uncompared<T> {
    fn eq(&self, _: &Uncompared<T>) -> bool {
        true
    }
}

impl Membership {
    /// Returns the minor version of a file with this membership. This is public only for `raft-storage-file`.
    #[doc(hidden)]
    pub fn format_minor(&self) -> u16 {
        if !is_empty(self.plan()) {
            return 3;
        }
        if self.removed().is_empty() { u16::from(!self.pending_promotions().is_empty()) } else { 2 }
    }
}

fn is_empty(plan: &Plan) -> bool {
    *plan == Plan::default()
}

fn extra_records(removed: &BTreeSet<NodeId>, plan: &Plan) -> impl Iterator<Item = Member> {
    let ids = || removed.iter().fold(REMOVED.to_owned(), |text, node| format!("{text} {}", node.0));
    let json = || PLAN.to_owned() + &serde_json::to_string(plan).expect("JSON can encode a plan");
    let addresses = [(!removed.is_empty()).then(ids), (!is_empty(plan)).then(json)];
    addresses.into_iter().flatten().map(|address| Member::new(address, MemberRole::Leaving))
}

fn extra_record<'a>(listed: &'a [(NodeId, Member)], prefix: &str) -> Option<&'a str> {
    let extra = listed.windows(2).take_while(|pair| pair[0].0 == pair[1].0 && pair[0] != pair[1]);
    extra.map(|pair| &pair[0].1).find_map(|record| record.address.strip_prefix(prefix))
}

fn removed_in(listed: &[(NodeId, Member)]) -> Option<BTreeSet<NodeId>> {
    extra_record(listed, REMOVED)?.split_whitespace().map(|id| id.parse().ok().map(NodeId)).collect()
}

fn plan_in(listed: &[(NodeId, Member)]) -> Option<Plan> {
    serde_json::from_str(extra_record(listed, PLAN)?).ok()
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
    #[serde(default, skip_serializing_if = "is_empty")]
    plan: Plan,
    #[serde(default, skip_serializing_if = "Extensions::is_empty")]
    extensions: Extensions,
}

impl Serialize for Membership {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Membership { members, genesis, changed, version, pending, removed, plan, extensions } =
            self.clone();
        let (Uncompared(pending), Uncompared(removed), Uncompared(plan)) = (pending, removed, plan);
        if serializer.is_human_readable() {
            return Text {
                members,
                genesis,
                changed,
                version,
                pending_promotions: pending,
                removed,
                plan,
                extensions,
            }
            .serialize(serializer);
        }
        let copies =
            |(node, member)| std::iter::repeat_n((node, member), 1 + usize::from(pending.contains(&node)));
        let first = members.keys().next().copied();
        let extra = extra_records(&removed, &plan).filter_map(|record| Some((first?, record)));
        let members = Listed(extra.chain(members.into_iter().flat_map(copies)).collect());
        Binary { members, genesis, changed, version, extensions }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Membership {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Membership, D::Error> {
        let Text { members, genesis, changed, version, pending_promotions, removed, plan, extensions } =
            if deserializer.is_human_readable() {
                Text::deserialize(deserializer)?
            } else {
                let Binary { members: Listed(listed), genesis, changed, version, extensions } =
                    Binary::deserialize(deserializer)?;
                let twice = listed.windows(2).filter(|pair| pair[0] == pair[1]);
                let pending_promotions = twice.map(|pair| pair[0].0).collect();
                let removed = removed_in(&listed).unwrap_or_default();
                let plan = plan_in(&listed).unwrap_or_default();
                let members = listed.into_iter().collect();
                Text { members, genesis, changed, version, pending_promotions, removed, plan, extensions }
            };
        if let Some(tag) = extensions.unknown_required() {
            return Err(Error::custom(format!(
                "the membership has extension {tag}, which needs a later release"
            )));
        }
        if extensions.contains(tag::DECISION) && extensions.get::<Decision>().is_none() {
            return Err(Error::custom("the membership has a malformed decision about a failed command"));
        }
        if extensions.contains(tag::ORIGIN) && extensions.get::<Origin>().is_none() {
            return Err(Error::custom("the membership has a malformed origin"));
        }
        let (pending, removed, plan) = (Uncompared::default(), Uncompared(removed), Uncompared(plan));
        let mut membership =
            Membership { members, genesis, changed, version, pending, removed, plan, extensions };
        membership.add_promotions(pending_promotions.into_iter());
        Ok(membership)
    }
}
