//! Reads the responses of old releases. Only `survey.rs` calls this module.

use std::collections::BTreeMap;

use raft_actor::{
    status::Evidence,
    types::{GroupId, NodeId},
};
use raft_actor_protocol::NodeStatus;
use raft_net_http::handshake::HandshakeError;

/// Such a node sends no evidence, and sends all its groups even if the request names `only` one.
pub(crate) fn evidence_of(statuses: &mut BTreeMap<GroupId, NodeStatus>, only: Option<GroupId>) -> Evidence {
    statuses.retain(|id, _| only.is_none_or(|only| only == *id));
    let mut evidence = Evidence::default();
    evidence.groups.extend(statuses.iter().map(|(id, status)| (*id, status.into())));
    evidence
}

/// Every release rejects a handshake with text only, and `TransportError` has no field for a kind.
pub(crate) fn is_not_a_member(error: &str, node: NodeId) -> bool {
    error.contains(&HandshakeError::NotAMember { node }.to_string())
}
