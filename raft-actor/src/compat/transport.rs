//! Released transports report a stranger only in the text of a refusal, as their contract demands.

use crate::{transport::TransportError, types::NodeId};

impl TransportError {
    /// Returns whether the peer belongs to a cluster without `node`.
    pub(crate) fn is_not_a_member(&self, node: NodeId) -> bool {
        let text = || format!("node {node} is not a member of the cluster");
        matches!(self, TransportError::Refused { reason, .. } if reason.contains(&text()))
    }
}
