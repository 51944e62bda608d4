//! Says in plain words what the digests of the replicas show.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    status::{Comparison, Divergence, StateDigest},
    types::{GroupId, NodeId},
};
use serde::{Deserialize, Serialize};

use crate::describe::phrases::list;

/// The response to `POST /raft/v1/compare`: a digest of each replica's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Compared {
    /// The new digest of each node.
    pub digests: BTreeMap<NodeId, StateDigest>,
    /// The nodes without a digest, and the reasons.
    pub failed: BTreeMap<NodeId, String>,
    /// If the new digests are from different entries: the digests of each node at any of these entries.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub further: BTreeMap<NodeId, Vec<StateDigest>>,
}

impl Compared {
    /// Returns whether all digests are from the same entry, or one node has a digest at each entry.
    pub fn is_aligned(&self) -> bool {
        let entries = BTreeSet::from_iter(self.digests.values().map(|digest| digest.last));
        let has_all =
            |digests: &Vec<StateDigest>| entries.is_subset(&digests.iter().map(|it| it.last).collect());
        entries.len() <= 1 || self.further.values().any(has_all)
    }

    /// Names the replicas that differ, the usual causes and the next step. Returns `None` if none differ.
    pub fn divergence(&self, group: Option<GroupId>) -> Option<String> {
        self.comparison().divergence.map(|it| divergence(&it, group))
    }

    /// Returns why replicas were not compared. Empty if all were.
    pub fn gaps(&self) -> Vec<String> {
        let failed = self.failed.iter().map(|(node, reason)| format!("Node {node} has no digest: {reason}."));
        let unaligned = "The digests are from different entries. Repeat the command when no node lags.";
        let unaligned: Option<String> = (!self.is_aligned()).then(|| unaligned.to_owned());
        let gaps = failed.chain(unaligned).chain(builds(&self.comparison()));
        gaps.map(|gap| gap.replace(char::is_control, " ")).collect()
    }

    fn comparison(&self) -> Comparison {
        let mut all = self.further.clone();
        self.digests.iter().for_each(|(node, digest)| all.entry(*node).or_default().push(*digest));
        Comparison::of(&all.iter().map(|(node, digests)| (*node, digests.as_slice())).collect())
    }
}

/// `group` is `None` if the program has only one.
pub(crate) fn divergence(divergence: &Divergence, group: Option<GroupId>) -> String {
    let Divergence { index, majority, odd, .. } = divergence;
    let place: String = group.map(|group| format!(" of group {group}")).unwrap_or_default();
    let option: String = group.map(|group| format!(" --group {group}")).unwrap_or_default();
    let (finding, keep, replace) = match (majority.first(), odd.first()) {
        (Some(keep), Some(replace)) => {
            let finding = format!("The state of {} differs from that of {}", nodes(odd), nodes(majority));
            (finding, keep.to_string(), replace.to_string())
        }
        _ => (format!("The states of {} differ", nodes(odd)), "GOOD_ID".to_owned(), "OLD_ID".to_owned()),
    };
    format!(
        "{finding} at index {index}{place}. Usual causes: `apply` uses a clock, random numbers or the order \
         of a `HashMap`; a snapshot omits a field; a release has changed `apply` without a new `version`. \
         Fix the cause, and check which state is right, because a majority can be wrong. \
         Then run `raftctl leader move {keep}{option}`, start a new node with `--join`, and \
         run `raftctl member replace {replace} NEW_ID ADDRESS`."
    )
}

/// Explains why builds are not compared, if their digests differ.
pub(crate) fn builds(comparison: &Comparison) -> Option<String> {
    let builds: Vec<String> = comparison.builds.iter().map(nodes).collect();
    (!builds.is_empty()).then(|| {
        format!(
            "Different builds are not compared in full, because their states can have different fields: {}. \
             Run `raftctl compare` when all nodes run the same executable.",
            builds.join("; ")
        )
    })
}

fn nodes(nodes: &BTreeSet<NodeId>) -> String {
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, list(&Vec::from_iter(nodes)))
}
