//! What a sharded node may send to a *legacy* node, which runs release 0.1.1.

use std::collections::BTreeMap;

use crate::{error::WriteError, shards::versions::Probe, types::NodeId};

impl WriteError {
    /// The reply of a legacy node to a request that a later release has added.
    pub(crate) const LEGACY_REPLY: WriteError = WriteError::Malformed;

    /// Recognizes that reply from any older release. `Encoding::rejection` writes it.
    pub(crate) fn is_unknown_request(&self) -> bool {
        matches!(self, WriteError::Malformed | WriteError::Rejected { .. })
    }
}

/// A legacy node ignores trailing bytes, so it would drop a new field, and acknowledge the write.
pub(crate) fn check_legacy_write(since: u32, in_force: u32) -> Result<(), WriteError> {
    if since > in_force { Err(WriteError::NotYet { version: since, in_force }) } else { Ok(()) }
}

pub(crate) fn legacy_node(nodes: &BTreeMap<NodeId, Probe>) -> Option<NodeId> {
    nodes.iter().find(|(_, probe)| matches!(probe, Probe::Legacy)).map(|(node, _)| *node)
}

/// A legacy node can't check a copy, and stops if it can't restore it. So it gets a copy from the same
/// release if possible, and never from a newer `version` of the application.
pub(crate) fn exporters_for_legacy(
    receiver: NodeId,
    exporters: &[NodeId],
    senders: &BTreeMap<NodeId, Probe>,
    version: u32,
) -> Result<Vec<NodeId>, String> {
    let (mut legacy, mut others) = (Vec::new(), Vec::new());
    for &node in exporters {
        match senders[&node] {
            Probe::Legacy => legacy.push(node),
            Probe::Known(release) if release.version <= version => others.push(node),
            Probe::Known(_) | Probe::Silent => {}
        }
    }
    if legacy.is_empty() && others.is_empty() {
        return Err(format!(
            "no member of that group responds that writes a snapshot for the release of node {receiver}; \
             upgrade node {receiver}"
        ));
    }
    Ok([legacy, others].concat())
}
