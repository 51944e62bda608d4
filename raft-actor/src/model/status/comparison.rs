//! Compares the digests of replicas.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use serde::{Deserialize, Serialize};

use crate::model::types::{LogId, LogIndex, NodeId};

/// The result of a [`Digest`](crate::state_machine::Digest).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DigestValue {
    /// Identifies the build. Different hashes prove different states only if their schemas are equal.
    pub schema: u64,
    /// The hash of the state.
    pub hash: u64,
}

/// The digest of a replica's state after one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateDigest {
    /// The last entry that the state contains.
    pub last: LogId,
    /// The digest.
    pub value: DigestValue,
}

/// What the digests of a group's replicas show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// Set if replicas have different states.
    pub divergence: Option<Divergence>,
    /// The nodes of each build, if the digests differ between builds. A new field can cause that, so these
    /// builds compare only their common fields. Otherwise empty.
    pub builds: Vec<BTreeSet<NodeId>>,
}

/// Replicas that have different states after the same entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Divergence {
    /// The index of the entry. The difference began there or earlier.
    pub index: LogIndex,
    /// The nodes whose state more than half of the compared nodes have. Empty if there is no such state.
    /// Between builds it is empty, because a majority says nothing about the right rule.
    pub majority: BTreeSet<NodeId>,
    /// The other compared nodes.
    pub odd: BTreeSet<NodeId>,
}

impl Comparison {
    /// Compares each pair of nodes at the newest entry for which both have a digest. So a difference is
    /// reported until a later digest shows equal states.
    pub fn of(nodes: &BTreeMap<NodeId, &[StateDigest]>) -> Comparison {
        let at = |digests: &[StateDigest], last: LogId| digests.iter().copied().rfind(|it| it.last == last);
        let pairs = nodes.values().flat_map(|ours| nodes.values().map(move |theirs| (*ours, *theirs)));
        let newest = pairs.filter_map(|(ours, theirs)| {
            let common = ours.iter().filter_map(|own| Some((*own, at(theirs, own.last)?)));
            common.max_by_key(|(own, _)| own.last)
        });
        let (diverged, other_builds): (Vec<_>, Vec<_>) = newest
            .filter(|(own, other)| own.value.hash != other.value.hash)
            .partition(|(own, other)| own.value.schema == other.value.schema);

        let divergences = diverged.into_iter().map(|(own, _)| {
            let digests =
                nodes.iter().filter_map(|(node, digests)| Some((*node, at(digests, own.last)?.value)));
            let comparable = digests.filter(|(_, value)| value.schema == own.value.schema);
            Divergence::of(own.last.index, split(comparable.map(|(node, value)| (node, value.hash))))
        });
        // A node may still be computing the newest digest, and without it there may be no majority.
        let divergence = divergences.max_by_key(|it| (it.majority.len() + it.odd.len(), it.index));
        let schemas = nodes.iter().filter_map(|(node, digests)| Some((*node, digests.last()?.value.schema)));
        Comparison { divergence, builds: if other_builds.is_empty() { Vec::new() } else { split(schemas) } }
    }
}

impl Divergence {
    /// Describes what followers have found, each at an index. Only they can compare different builds.
    pub(super) fn from_leader(
        leader: NodeId,
        found: impl Iterator<Item = (NodeId, LogIndex)>,
    ) -> Option<Divergence> {
        let found: BTreeMap<NodeId, LogIndex> = found.filter(|(node, _)| *node != leader).collect();
        let index: LogIndex = found.values().copied().max()?;
        Some(Divergence {
            index,
            majority: BTreeSet::new(),
            odd: found.into_keys().chain([leader]).collect(),
        })
    }

    /// `states` contains the nodes of each state, the most common one first.
    fn of(index: LogIndex, states: Vec<BTreeSet<NodeId>>) -> Divergence {
        let all: BTreeSet<NodeId> = states.iter().flatten().copied().collect();
        let majority =
            states.into_iter().next().filter(|nodes| nodes.len() * 2 > all.len()).unwrap_or_default();
        Divergence { index, odd: &all - &majority, majority }
    }
}

/// Returns the nodes of each value, the largest set first.
fn split(values: impl Iterator<Item = (NodeId, u64)>) -> Vec<BTreeSet<NodeId>> {
    let mut by_value: BTreeMap<u64, BTreeSet<NodeId>> = BTreeMap::new();
    for (node, value) in values {
        by_value.entry(value).or_default().insert(node);
    }
    let mut sets: Vec<BTreeSet<NodeId>> = by_value.into_values().collect();
    sets.sort_by_key(|nodes| (Reverse(nodes.len()), nodes.first().copied()));
    sets
}
