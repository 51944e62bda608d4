//! Collects fresh evidence from all nodes, for every route that reports on the whole cluster.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use raft_actor::{
    groups::Groups,
    internal::missing::Method,
    internal::says_not_a_member,
    status::{Cause, Evidence, GroupHealth, Health, ShardLayout, StateDigest, Status},
    types::{ClusterTime, GroupId, LogId, NodeId},
};
use raft_actor_protocol::{
    Cluster, HealthReport, NodeStatus,
    groups::{Overview, Statuses},
    status::Members,
    summary::Summary,
};

use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    clock_skew,
    rpc::{self, Question},
    settings_comparison,
    state::shared::Shared,
};

/// The nodes respond at different moments, so they can disagree about a new leader or member list. A survey
/// with such a result is repeated for this long.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(250);
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

/// A response with the additional field `health`.
#[derive(Serialize)]
pub(crate) struct Judged<T> {
    #[serde(flatten)]
    pub(crate) state: T,
    pub(crate) health: HealthReport,
}

/// The responses of all nodes.
#[derive(Default)]
pub(crate) struct Survey {
    addresses: BTreeMap<NodeId, String>,
    statuses: BTreeMap<NodeId, Statuses>,
    pub(crate) evidence: BTreeMap<NodeId, Evidence>,
    pub(crate) health: Health,
    /// Replaces the verdict if the node that has asked was removed or replaced, and so lacks responses.
    removal: Option<Summary>,
    /// The node that has asked, if it reaches no other node and can't work alone.
    isolated: Option<NodeId>,
}

impl Survey {
    /// A node that has not responded probably runs the same program as the others.
    pub(crate) fn lacks(&self, node: NodeId, method: Method) -> bool {
        let known = self.evidence.iter().filter(|it| *it.0 == node || !self.evidence.contains_key(&node));
        let mut statuses = known.flat_map(|it| it.1.groups.values());
        statuses.any(|status| status.missing_methods.contains(method.name()))
    }

    pub(crate) fn overview(&self) -> Judged<Overview> {
        let mut state = Overview::new(&self.addresses, &self.statuses);
        let report = state.judge(&self.evidence);
        Judged { health: self.complete(report, &mut state.summary), state }
    }

    /// Returns the state of the only group of this survey, or `None` if no node that has responded runs it.
    /// The node `asked` appears in it, even if it is no member.
    pub(crate) fn cluster(&self, asked: Option<NodeId>) -> Option<Judged<Cluster>> {
        let (group, mut state) = Overview::new(&self.addresses, &self.statuses).groups.pop_first()?;
        if let Some(own) = asked.and_then(|node| self.statuses.get(&node)?.as_ref().ok()?.get(&group)) {
            state.collected_by = own.id;
            state.nodes.entry(own.id).or_default().status = Some(own.clone());
        }
        let report = state.judge(&self.evidence);
        Some(Judged { health: self.complete(report, &mut state.summary), state })
    }

    /// Returns the status of each group's leader, or else of the member that has applied the most.
    pub(crate) fn newest_statuses(&self) -> BTreeMap<GroupId, &Status> {
        let newest = |(id, group): (&GroupId, &GroupHealth)| {
            let statuses = self.evidence.values().filter_map(|node| node.groups.get(id));
            let members =
                statuses.filter(|it| group.members.contains(it.id) && !group.members.is_witness(it.id));
            Some((*id, members.max_by_key(|it| (group.leader == Some(it.id), it.applied_index))?))
        };
        self.health.groups.iter().filter_map(newest).collect()
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.isolated.is_some()
    }

    pub(crate) fn address(&self, node: NodeId) -> String {
        self.addresses.get(&node).cloned().unwrap_or_default()
    }

    /// Adds what the health model does not know.
    fn complete(&self, mut report: HealthReport, summary: &mut String) -> HealthReport {
        if let Some(removal) = &self.removal {
            (report.summary, *summary) = (removal.clone(), removal.to_string());
            report.problems.clear();
            report.groups.clear();
        }
        if let Some(node) = self.isolated.filter(|_| self.removal.is_none()) {
            let advice: String = format!(
                "Node {node} reaches no other node, so it may be the one that is cut off. Ask another node \
                 first. {}",
                report.summary.advice
            );
            report.summary.advice = advice.trim_end().to_owned();
            *summary = report.summary.to_string();
        }
        report.framework_versions =
            self.evidence.iter().map(|(node, it)| (*node, it.framework_version.clone())).collect();
        report.builds =
            self.evidence.iter().filter_map(|(node, it)| Some((*node, it.build.clone()?))).collect();
        report.archives = self.evidence.iter().filter_map(|(node, it)| Some((*node, it.archive?))).collect();
        report
    }

    /// Returns the verdict on one group of this survey, as if the cluster had no others.
    pub(crate) fn summary_of(&self, group: GroupId, mut state: Cluster) -> Summary {
        let mut evidence: BTreeMap<NodeId, Evidence> = self.evidence.clone();
        evidence.values_mut().for_each(|evidence| narrow(evidence, Some(group)));
        state.judge(&evidence).summary
    }

    /// Returns the newest copy of the shard map, or `None` if the application is not sharded.
    pub(crate) fn layout(&self) -> Option<&ShardLayout> {
        self.evidence.values().filter_map(|node| node.layout.as_ref()).max_by_key(|it| it.revision)
    }

    /// Returns whether the cluster consists of this group alone. A sharded cluster never does. A silent node
    /// outside of the group may run other groups.
    pub(crate) fn has_only(&self, group: GroupId) -> bool {
        let is_member = |node: &NodeId| self.health.groups.values().any(|it| it.members.contains(*node));
        self.layout().is_none()
            && self.health.groups.keys().eq([&group])
            && self.statuses.iter().all(|(node, response)| response.is_ok() || is_member(node))
    }

    /// Returns the time of the newest entry in any log.
    pub(crate) fn last_log_time(&self) -> ClusterTime {
        let statuses = self.evidence.values().flat_map(|node| node.groups.values());
        statuses.map(|status| status.last_log_time).max().unwrap_or_default()
    }

    /// Returns the recent digests of each node that has responded.
    pub(crate) fn digests(&self, group: GroupId) -> BTreeMap<NodeId, Vec<StateDigest>> {
        let statuses = self.evidence.values().filter_map(|node| node.groups.get(&group));
        statuses.map(|status| (status.id, status.digests.clone())).collect()
    }

    /// A node can only guess its own address, so replaces it with one at which a peer reaches the node.
    fn show_addresses_in_use(&mut self) {
        let mut statuses: Vec<_> = self.evidence.values().flat_map(|node| node.groups.values()).collect();
        statuses.retain(|status| status.leader.is_some());
        statuses.sort_by_key(|status| status.leader == Some(status.id));
        let mut in_use: BTreeMap<NodeId, String> = BTreeMap::new();
        for status in statuses {
            let is_reached = |node: &NodeId| *node != status.id && !status.unreachable.contains(node);
            in_use.extend(status.addresses.clone().into_iter().filter(|(node, _)| is_reached(node)));
        }
        let statuses = self.statuses.values_mut().flatten().flat_map(BTreeMap::values_mut);
        let own = statuses.filter_map(|it| Some((&it.id, it.members.addresses.get_mut(&it.id)?)));
        for (node, address) in own.chain(&mut self.addresses) {
            if let Some(in_use) = in_use.get(node) {
                address.clone_from(in_use);
            }
        }
    }

    /// Adds the addresses of nodes that the responses name, but that have not been asked yet.
    fn discover(&mut self, asked: NodeId) {
        // If the asked node works, the members of another cluster are none of its business.
        let is_related = |(group, status): &(&GroupId, &Status)| {
            let own =
                self.evidence.get(&asked).and_then(|own| own.groups.get(group)).filter(|own| works(own));
            own.is_none_or(|own| own.membership.genesis() == status.membership.genesis())
        };
        let mut statuses: Vec<_> =
            self.evidence.values().flat_map(|node| &node.groups).filter(is_related).collect();
        // A node without a leader may have old addresses, so the others overwrite them.
        statuses.sort_by_key(|(_, status)| works(status));
        for (_, status) in statuses {
            let members = Members::new(status).addresses;
            let knows_members: bool = !members.is_empty() && (status.refusal.is_none() || status.id != asked);
            self.addresses.extend(if knows_members { members } else { status.addresses.clone() });
        }
    }

    /// Runs the health model. Of two clusters with as many responses, it judges the one with the longer log,
    /// so a working node that is asked ignores the log of the other.
    fn judge(&mut self, asked: NodeId) {
        let own = self.evidence.get(&asked).into_iter().flat_map(|own| &own.groups);
        let own: BTreeMap<GroupId, (u64, LogId)> = own
            .filter(|(_, it)| works(it))
            .map(|(group, it)| (*group, (it.membership.genesis(), it.last_log_id)))
            .collect();
        for (node, evidence) in &mut self.evidence {
            for (group, status) in &mut evidence.groups {
                let Some(&(genesis, last_log_id)) = own.get(group) else { continue };
                let is_foreign = ![0, genesis].contains(&status.membership.genesis());
                // Any other foreign node keeps its status, which says why it is rejected.
                if is_foreign && (status.leader.is_some() || status.last_log_id >= last_log_id) {
                    status.last_log_id = LogId::ZERO;
                    // Clients would mistake its leader and its members for those of this cluster.
                    match self.statuses.get_mut(node) {
                        Some(Ok(statuses)) if statuses.len() > 1 => drop(statuses.remove(group)),
                        Some(statuses) => *statuses = Err(format!("node {node} belongs to another cluster")),
                        None => {}
                    }
                }
            }
        }
        self.health = Health::of(&self.evidence);
        self.removal = self.removal_of(asked).or_else(|| self.replacement_of(asked));
        let groups = || self.health.groups.values();
        let is_stuck: bool =
            groups().any(|it| it.members.contains(asked)) && !groups().any(|it| it.is_writable);
        self.isolated = (is_stuck && self.evidence.len() == 1 && self.statuses.len() > 1).then_some(asked);
    }

    /// Returns the verdict for a process whose id belongs to a working member with another disk.
    fn replacement_of(&self, asked: NodeId) -> Option<Summary> {
        let (group, own) = self.evidence.get(&asked)?.groups.first_key_value()?;
        let hears_member = |peer: &&Status| {
            let silence = peer.peers.get(&asked).and_then(|it| it.last_contact);
            let responds =
                peer.leader == Some(asked) || (silence.is_some() && silence <= peer.election_timeout);
            let has_other_disk = ![0, own.incarnation].contains(&peer.membership.incarnation(asked));
            responds && has_other_disk && !peer.unreachable.contains(&asked)
        };
        let peer = self.evidence.values().filter_map(|node| node.groups.get(group)).find(hears_member)?;
        let address = peer.addresses.get(&asked).filter(|it| Some(*it) != own.addresses.get(&asked))?;
        own.leader.is_none().then(|| Summary {
            headline: format!("Two processes use node id {asked}."),
            meaning: format!(
                "The member runs at {address}. The cluster rejects the process that you have asked."
            ),
            advice: "Stop the rejected process, and ask a member.".to_owned(),
        })
    }

    /// Only a node with a leader rejects a stranger, so the cluster works without the node that has asked.
    fn removal_of(&self, asked: NodeId) -> Option<Summary> {
        let error_of = |node: &NodeId| self.statuses.get(node)?.as_ref().err();
        let refuses = |node: &NodeId| error_of(node).is_some_and(|it| says_not_a_member(it, asked));
        let members = self.addresses.iter().filter(|(node, _)| refuses(node));
        let members = Vec::from_iter(members.map(|(node, address)| format!("node {node} at {address}")));
        // A node that waits to be added is rejected, too.
        let has_joined = |status: &Status| status.commit_index.0 > 0 || status.last_log_id.index.0 > 1;
        let was_member: bool = self.evidence.get(&asked)?.groups.values().any(has_joined);
        (was_member && !members.is_empty() && !self.health.is_writable()).then(|| Summary {
            headline: format!("Node {asked} was removed from the cluster."),
            meaning: "The members reject it, so it does not know their state.".to_owned(),
            advice: format!(
                "Stop it, and ask a member, on its port for clients if it has a `peer_address`: {}.",
                members.join(", ")
            ),
        })
    }
}

fn works(status: &Status) -> bool {
    status.leader.is_some() && status.refusal.is_none()
}

impl Shared {
    /// Asks all nodes about one group, or about all groups.
    pub(crate) async fn survey(&self, group: Option<GroupId>) -> Survey {
        let began = Instant::now();
        loop {
            let survey = self.ask_all(group).await;
            let mut causes = survey.health.groups.values().flat_map(|group| group.problems.values());
            let may_settle =
                causes.any(|it| matches!(it, Cause::NoContact | Cause::CatchingUp | Cause::Partitioned));
            if !may_settle || began.elapsed() + SETTLE_PAUSE > SETTLE_TIMEOUT {
                return survey;
            }
            sleep(SETTLE_PAUSE).await;
        }
    }

    async fn ask_all(&self, only: Option<GroupId>) -> Survey {
        let (id, began, mut survey) = (self.process.id(), Instant::now(), Survey::default());
        let (mut own, limit) = (self.process.evidence().await, self.process.status_timeout());
        // Unless this node takes part in the group, only the other groups lead to its members.
        let takes_part = |status: &Status| status.leader.is_some() && status.membership.contains(id);
        let group = only.filter(|group| own.groups.get(group).is_some_and(takes_part));
        narrow(&mut own, group);
        if group.is_none() {
            survey.addresses = self.process.groups().map(Groups::addresses).unwrap_or_default();
        }
        let mut responses = vec![(id, Ok((self.process.report(&own), own)))];
        while !responses.is_empty() {
            for (node, response) in responses {
                let statuses = response.map(|(statuses, evidence)| {
                    survey.evidence.insert(node, evidence);
                    statuses
                });
                survey.statuses.insert(node, statuses);
            }
            survey.discover(id);
            let missing = survey.addresses.iter().filter(|(node, _)| !survey.statuses.contains_key(node));
            let requests = missing.map(async |(node, address)| {
                // The time for the connection counts, too. A process that hangs does not even accept one.
                let response = timeout(limit, self.ask_one(*node, address, group)).await;
                let late = |_| Err(format!("node {node} did not answer within {limit:?}"));
                (*node, response.unwrap_or_else(late))
            });
            responses = join_all(requests).await;
        }
        survey.evidence.values_mut().for_each(|evidence| narrow(evidence, only));
        for statuses in survey.statuses.values_mut().flatten() {
            statuses.retain(|id, _| only.is_none_or(|only| only == *id));
        }
        clock_skew::report(&mut survey.evidence, began.elapsed());
        settings_comparison::report(&mut survey.evidence);
        survey.show_addresses_in_use();
        survey.judge(id);
        survey
    }

    /// Asks another node a question that it can answer at once. Returns `None` if it does not.
    pub(crate) async fn ask_briefly<T: DeserializeOwned>(
        &self,
        node: NodeId,
        address: &str,
        question: Question,
    ) -> Option<T> {
        let limit = self.process.status_timeout();
        timeout(limit, rpc::ask(self, node, address, question, limit)).await.ok()?.ok()
    }

    async fn ask_one(
        &self,
        node: NodeId,
        address: &str,
        group: Option<GroupId>,
    ) -> Result<(BTreeMap<GroupId, NodeStatus>, Evidence), String> {
        let opened = rpc::open(self, node, address, Question::Groups.about(group)).await;
        let mut answers = opened.map_err(|error| error.to_string())?;
        let statuses = rpc::parse(node, answers.next().await).map_err(|error| error.message)?;
        let evidence = rpc::parse(node, answers.next().await).map_err(|error| error.message)?;
        Ok((statuses, evidence))
    }
}

/// Removes all other groups from the evidence.
pub(crate) fn narrow(evidence: &mut Evidence, only: Option<GroupId>) {
    if let Some(only) = only {
        evidence.omits_groups |= evidence.layout.is_some() || evidence.groups.len() > 1;
        evidence.groups.retain(|group, _| *group == only);
        evidence.layout = None;
    }
}
