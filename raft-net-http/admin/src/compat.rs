//! Reads the responses of old releases. Only `survey.rs` calls this module.

use std::collections::BTreeMap;

use raft_actor::{status::Evidence, types::GroupId};
use raft_actor_protocol::NodeStatus;

/// Such a node sends no evidence, and sends all its groups even if the request names `only` one.
pub(crate) fn evidence_of(statuses: &mut BTreeMap<GroupId, NodeStatus>, only: Option<GroupId>) -> Evidence {
    statuses.retain(|id, _| only.is_none_or(|only| only == *id));
    let mut evidence = Evidence::default();
    evidence.groups.extend(statuses.iter().map(|(id, status)| (*id, status.into())));
    evidence
}
