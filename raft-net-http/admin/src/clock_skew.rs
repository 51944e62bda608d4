//! Finds the nodes whose wall clock is far off.

use std::{collections::BTreeMap, time::Duration};

use raft_actor::{internal::ProblemKind, status::Evidence, types::NodeId};

const SKEW_MAX: Duration = Duration::from_secs(10);

/// Adds a notice for each node that disagrees with at least half of the clocks. Collecting the evidence has
/// taken `elapsed`.
pub(crate) fn report(evidence: &mut BTreeMap<NodeId, Evidence>, elapsed: Duration) {
    let clocks = Vec::from_iter(evidence.values().filter_map(|node| node.unix_ms));
    for node in evidence.values_mut() {
        let Some(own) = node.unix_ms else { continue };
        let skew = |other: &u64| Duration::from_millis(own.abs_diff(*other));
        let others = Vec::from_iter(clocks.iter().copied().filter(|it| skew(it) > SKEW_MAX + elapsed));
        if others.len() * 2 >= clocks.len()
            && let Some(nearest) = others.into_iter().min_by_key(skew)
        {
            let message = format!(
                "The clock is {:.0} s {} that of other nodes. This affects the dates of backups and the \
                 validity of certificates. Check NTP.",
                skew(&nearest).as_secs_f64(),
                if own > nearest { "ahead of" } else { "behind" }
            );
            ProblemKind::ClockIsOff.with(message).add_to(node);
        }
    }
}
