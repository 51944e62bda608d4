//! Finds settings that differ between the nodes, although they must be equal.

use std::collections::BTreeMap;

use raft_actor::{internal::ProblemKind, status::Evidence, types::NodeId};

/// Adds a notice to each node that disagrees with the most common value of a setting. Of equally common
/// values, that of the lowest id counts.
pub(crate) fn report(evidence: &mut BTreeMap<NodeId, Evidence>) {
    let mut values: BTreeMap<String, BTreeMap<String, Vec<NodeId>>> = BTreeMap::new();
    for (node, evidence) in &*evidence {
        for (name, value) in evidence.settings.clone() {
            values.entry(name).or_default().entry(value).or_default().push(*node);
        }
    }
    for node in evidence.values_mut() {
        let differences = node.settings.iter().filter_map(|(name, own)| {
            let rank = |(_, nodes): &(_, &Vec<NodeId>)| (nodes.len(), std::cmp::Reverse(nodes[0]));
            let (usual, nodes) = values[name].iter().max_by_key(rank).filter(|it| it.0 != own)?;
            Some(format!("`{name}` is {own}, but {usual} on node {}", nodes[0]))
        });
        let differences: Vec<String> = differences.collect();
        if !differences.is_empty() {
            let message = format!("{}. Use the same settings on every node.", differences.join("; "));
            ProblemKind::SettingsDiffer.with(message).add_to(node);
        }
    }
}
