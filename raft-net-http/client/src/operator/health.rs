//! Requests the state of a cluster together with its health. A node of release 9cbe1214 sends no health
//! report, and its verdict trusts outdated evidence. So the client judges the statuses of such a response.

use serde::Deserialize;

use super::Operator;
use crate::{ClientError, Cluster, HealthReport, groups::Overview};

/// A response with the additional field `health`. `serde(flatten)` can't read maps with numbers as keys.
struct WithHealth<T>(T, Option<HealthReport>);

impl<'de, T: serde::de::DeserializeOwned> Deserialize<'de> for WithHealth<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = serde_json::Value::deserialize(deserializer)?;
        let both =
            T::deserialize(&json).and_then(|it| Ok(WithHealth(it, Option::deserialize(&json["health"])?)));
        both.map_err(serde::de::Error::custom)
    }
}

impl Operator {
    /// Like [`Operator::cluster`], but also returns the problems and what to do about them.
    ///
    /// # Errors
    ///
    /// The same as [`Operator::cluster`].
    pub fn cluster_health(&self) -> Result<(Cluster, HealthReport), ClientError> {
        let WithHealth::<Cluster>(mut cluster, health) = self.http.get("/raft/v1/cluster")?;
        let health = health.unwrap_or_else(|| cluster.judge(&cluster.evidence()));
        Ok((cluster, health))
    }

    /// Like [`Operator::groups`], but also returns the problems and what to do about them.
    ///
    /// # Errors
    ///
    /// The same as [`Operator::groups`].
    pub fn groups_health(&self) -> Result<Option<(Overview, HealthReport)>, ClientError> {
        let response: Option<WithHealth<Overview>> = self.http.get("/raft/v1/groups")?;
        Ok(response.map(|WithHealth(mut overview, health)| {
            // Only the node knows whether it has the shard map, and which groups of the map are missing.
            let lacks_groups = overview.group_count > overview.groups.len()
                || !overview.is_healthy && overview.groups.values().all(|group| group.is_healthy);
            let health = health.unwrap_or_else(|| {
                let evidence = overview.evidence();
                if !lacks_groups {
                    return overview.judge(&evidence);
                }
                let mut health = HealthReport::default();
                health.groups = overview.clone().judge(&evidence).groups;
                health.summary.headline.clone_from(&overview.summary);
                health
            });
            (overview, health)
        }))
    }
}
