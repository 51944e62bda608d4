//! Requests the state of a cluster together with its health.

use std::collections::BTreeMap;

use raft_actor::{
    internal::{OLDER_RELEASE, ProblemKind, is_older_release, older_release},
    types::{GroupId, NodeId},
};
use serde::{Deserialize, de::DeserializeOwned};

use super::Operator;
use crate::{ClientError, Cluster, HealthReport, Reason, groups::Overview};

/// A response with the additional field `health`. `serde(flatten)` can't read maps with numbers as keys.
struct WithHealth<T>(T, Option<HealthReport>);

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithHealth<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = serde_json::Value::deserialize(deserializer)?;
        let both =
            T::deserialize(&json).and_then(|it| Ok(WithHealth(it, Option::deserialize(&json["health"])?)));
        both.map_err(serde::de::Error::custom)
    }
}

impl<T> WithHealth<T> {
    /// Refuses a verdict that overlooks an older node, because a rolling upgrade would rely on it.
    fn checked(self) -> Result<(T, HealthReport), ClientError> {
        let Some(health) = self.1.filter(|it| !it.framework_versions.is_empty()) else {
            return Err(ClientError::OlderRelease {
                message: format!("the contacted node runs {OLDER_RELEASE}"),
            });
        };
        let older = health.framework_versions.iter().filter(|(_, it)| is_older_release(it.as_deref()));
        let older: Vec<NodeId> = older.map(|(node, _)| *node).collect();
        if older.is_empty() || health.problems.iter().any(|it| it.name == ProblemKind::UpgradeNeeded.name()) {
            return Ok((self.0, health));
        }
        Err(ClientError::OlderRelease { message: older_release(&older) })
    }
}

impl Operator {
    /// Like [`Operator::cluster`], but also returns the problems and what to do about them. If a node was
    /// removed from the cluster, prefers the response of a member.
    ///
    /// # Errors
    ///
    /// The same as [`Operator::cluster`], and [`ClientError::OlderRelease`].
    pub fn cluster_health(&self) -> Result<(Cluster, HealthReport), ClientError> {
        self.get_from_member("/raft/v1/cluster", only_group)?.checked()
    }

    /// Like [`Operator::groups`], but also returns the problems and what to do about them. If a node was
    /// removed from the cluster, prefers the response of a member.
    ///
    /// # Errors
    ///
    /// The same as [`Operator::groups`], and [`ClientError::OlderRelease`].
    pub fn groups_health(&self) -> Result<Option<(Overview, HealthReport)>, ClientError> {
        self.get_from_member("/raft/v1/groups", all_groups)?.map(WithHealth::checked).transpose()
    }

    /// A removed node can't reach the members, and may not know that it was removed. So if a response has no
    /// quorum, this asks the other addresses whether it comes from a member.
    fn get_from_member<T: DeserializeOwned>(
        &self,
        path: &str,
        groups: fn(&T) -> Groups,
    ) -> Result<T, ClientError> {
        let first = self.http.get(path);
        let seen = match &first {
            Ok(response) => groups(response),
            Err(error) if error.reason() == Some(Reason::GroupNotFound) => Groups::new(),
            Err(_) => return first,
        };
        if self.http.nodes().len() == 1 || seen.values().any(|group| has_quorum(group)) {
            return first;
        }
        // The first address has either failed or sent this response.
        let mut others = self.http.each_node().skip(1).filter_map(|node| node.get(path).ok());
        others.find(|other| supersedes(&groups(other), &seen)).map_or(first, Ok)
    }
}

type Groups<'a> = BTreeMap<GroupId, &'a Cluster>;

fn only_group(response: &WithHealth<Cluster>) -> Groups<'_> {
    [(GroupId(0), &response.0)].into()
}

fn all_groups(response: &Option<WithHealth<Overview>>) -> Groups<'_> {
    response.iter().flat_map(|it| &it.0.groups).map(|(id, group)| (*id, group)).collect()
}

fn responds(group: &Cluster, node: &NodeId) -> bool {
    group.nodes.get(node).is_some_and(|report| report.status.is_some())
}

fn has_quorum(group: &Cluster) -> bool {
    let voters = &group.members.voters;
    voters.iter().filter(|node| responds(group, node)).count() > voters.len() / 2
}

/// Returns whether `new` comes from members of the same cluster, and proves that `old` does not.
fn supersedes(new: &Groups, old: &Groups) -> bool {
    let has_member = |of: &Cluster, seen: &Cluster| of.members.addresses.keys().any(|it| responds(seen, it));
    new.values().any(|new| has_member(new, new))
        && old.iter().all(|(id, old)| {
            new.get(id).is_some_and(|new| {
                new.cluster_id == old.cluster_id
                    && new.members.log_id >= old.members.log_id
                    && !has_member(new, old)
            })
        })
}
