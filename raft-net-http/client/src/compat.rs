//! Judges the responses of 0.1.1, which have no health report, and whose verdict trusts outdated evidence.
//! `Operator::cluster_health` and `Operator::groups_health` call this module.

use crate::{Cluster, HealthReport, groups::Overview};

pub(crate) fn judge_cluster(cluster: &mut Cluster) -> HealthReport {
    cluster.judge(&cluster.evidence())
}

pub(crate) fn judge_groups(overview: &mut Overview) -> HealthReport {
    // Only the node knows whether it has the shard map, and which groups of the map are missing.
    let lacks_groups = overview.group_count > overview.groups.len()
        || !overview.is_healthy && overview.groups.values().all(|group| group.is_healthy);
    let evidence = overview.evidence();
    if !lacks_groups {
        return overview.judge(&evidence);
    }
    let mut health = HealthReport::default();
    health.groups = overview.clone().judge(&evidence).groups;
    health.summary.headline.clone_from(&overview.summary);
    health
}
