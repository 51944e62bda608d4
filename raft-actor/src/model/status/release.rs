//! Which releases can share a cluster with this one.

use crate::model::types::NodeId;

/// Continues a sentence about a node, after "runs".
pub const OLDER_RELEASE: &str =
    "a release before 0.2.0; upgrade to 0.2.0 first, or stop all nodes and upgrade them together";

/// Judges the `framework_version` that the admin routes report. The releases before 0.1.3 report none.
pub fn is_older_release(version: Option<&str>) -> bool {
    version.is_none_or(|version| version.starts_with("0.1."))
}

/// Says that these nodes run an older release, and what to do.
pub fn older_release(nodes: &[NodeId]) -> String {
    let ids: String = Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(", ");
    match nodes {
        [_] => format!("node {ids} runs {OLDER_RELEASE}"),
        _ => format!("nodes {ids} run {OLDER_RELEASE}"),
    }
}
