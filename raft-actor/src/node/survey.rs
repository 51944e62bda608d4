//! Asks the other nodes about their groups, before a replica starts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::sync::oneshot;

use crate::{
    environment::{
        runtime::{Affinity, Runtime, SharedRuntime, sleep, timeout},
        storage::StorageError,
        transport::{Transport, TransportError},
    },
    model::{
        config::Config,
        snapshot_meta::LOWER_HALF,
        status::{Evidence, Status},
        types::{GroupId, NodeId, Role},
    },
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// A start waits this long for a leader, and for at least three election timeouts.
const WAIT_MIN: Duration = Duration::from_secs(5);

/// Lets a node that has not started yet find the current leaders, with [`Transport::evidence`]. `SelfRepair`
/// of `raft-storage-file` needs their response before it drops any data.
#[derive(Clone)]
pub struct Survey {
    node: NodeId,
    /// A node can have several addresses, of which some are outdated.
    members: BTreeSet<(NodeId, String)>,
    transport: Arc<dyn Transport>,
    runtime: SharedRuntime,
    wait: Duration,
}

/// A replica whose data a node wants to drop. This type is public only for `raft-storage-file`.
#[allow(missing_docs, reason = "the type is no part of the stable API")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredReplica {
    pub group: GroupId,
    pub incarnation: u64,
    pub contents: ReplicaContents,
}

impl StoredReplica {
    /// Describes a replica.
    pub fn new(group: GroupId, incarnation: u64, contents: ReplicaContents) -> StoredReplica {
        StoredReplica { group, incarnation, contents }
    }
}

/// This type is public only for `raft-storage-file`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaContents {
    /// Entries from a leader.
    History,
    /// No readable entry from a leader, as in a group that has just started.
    NoEntries,
    /// Only the backup from which the node has started.
    Backup,
}

impl Survey {
    /// Prepares a survey of `members` by the node `id`. It also asks the members that these nodes name.
    pub fn new<A: Into<String>>(
        id: NodeId,
        members: impl IntoIterator<Item = (NodeId, A)>,
        transport: impl Transport,
        runtime: impl Runtime,
        config: &Config,
    ) -> Survey {
        Survey::with_shared(id, Arc::new(transport), Arc::new(runtime), config)
            .with_members(members.into_iter().map(|(node, address)| (node, address.into())))
    }

    pub(crate) fn with_shared(
        node: NodeId,
        transport: Arc<dyn Transport>,
        runtime: SharedRuntime,
        config: &Config,
    ) -> Survey {
        let wait = WAIT_MIN.max(config.election_timeout_max.saturating_mul(3));
        Survey { node, members: BTreeSet::new(), transport, runtime, wait }
    }

    /// Asks every known node once.
    pub(crate) async fn ask(&self) -> Responses {
        let mut responses = Responses { node: self.node, ..Responses::default() };
        let (mut asked, mut next) = (BTreeSet::new(), self.members.clone());
        loop {
            next.retain(|it| it.0 != self.node && asked.insert(it.clone()));
            if next.is_empty() {
                return responses;
            }
            let requests = std::mem::take(&mut next).into_iter().map(|it| (it.0, self.request(it.0, it.1)));
            for (peer, request) in Vec::from_iter(requests) {
                match request.await {
                    Ok(Some(Ok(evidence))) => {
                        for status in evidence.groups.values() {
                            next.extend(status.membership.addresses());
                            next.extend(status.addresses.clone());
                        }
                        responses.nodes.push((peer, evidence));
                    }
                    Ok(Some(Err(error))) => {
                        responses.is_stranger |= error.is_not_a_member(self.node);
                        responses.has_unsupported_request |= error.is_unsupported();
                        responses.errors.insert(peer, error.to_string());
                    }
                    _ => _ = responses.errors.insert(peer, format!("node {peer} does not respond")),
                }
            }
        }
    }

    /// A transport may work only in the tasks of the node's runtime.
    fn request(
        &self,
        peer: NodeId,
        address: String,
    ) -> oneshot::Receiver<Option<Result<Evidence, TransportError>>> {
        let (sender, response) = oneshot::channel();
        let (transport, runtime) = (self.transport.clone(), self.runtime.clone());
        let task = async move {
            // The caller may have stopped waiting.
            let _ =
                sender.send(timeout(&*runtime, RESPONSE_TIMEOUT, transport.evidence(peer, &address)).await);
        };
        self.runtime.spawn("survey", Affinity::Any, Box::pin(task));
        response
    }

    /// Asks until the responses are sufficient, or a start has waited long enough. Returns the last ones.
    pub(crate) async fn ask_until(&self, is_sufficient: impl Fn(&Responses) -> bool) -> Responses {
        let deadline = self.runtime.now().after(self.wait);
        loop {
            let responses = self.ask().await;
            if is_sufficient(&responses) || self.runtime.now() >= deadline {
                return responses;
            }
            sleep(&*self.runtime, RETRY_AFTER).await;
        }
    }
}

/// These methods are public only for `raft-storage-file`.
#[doc(hidden)]
impl Survey {
    pub fn with_members(mut self, members: impl IntoIterator<Item = (NodeId, String)>) -> Survey {
        self.members.extend(members);
        self
    }

    pub fn unix_time(&self) -> Duration {
        self.runtime.unix_time()
    }

    /// Waits until a current leader can replace each of the replicas. `problem` says why they need one.
    pub async fn await_leaders(&self, replicas: &[StoredReplica], problem: &str) -> Result<(), StorageError> {
        tracing::warn!(node = %self.node, "self-repair: waits for a current leader, because {problem}");
        self.ask_until(|it| it.confirm(replicas, problem).is_ok()).await.confirm(replicas, problem)
    }

    /// Returns whether the group has a current leader that does not continue from the backup with `genesis`.
    /// It must have recorded an earlier disk of this node. Empty nodes can form a cluster by mistake.
    pub async fn is_superseded(&self, group: GroupId, genesis: u64) -> bool {
        let responses = self.ask().await;
        let members = responses.leader(group).map(|leader| &leader.membership);
        members.is_some_and(|it| it.incarnation(self.node) != 0 && !is_same_backup(it.genesis(), genesis))
    }
}

/// Returns whether the clusters with these two values of the genesis have started from the same backup.
pub(super) fn is_same_backup(one: u64, other: u64) -> bool {
    one ^ other <= LOWER_HALF
}

/// The result of asking every other node once.
#[derive(Default)]
pub(crate) struct Responses {
    node: NodeId,
    /// A replaced machine can respond with the id of its successor.
    nodes: Vec<(NodeId, Evidence)>,
    errors: BTreeMap<NodeId, String>,
    /// Whether a peer follows a leader whose cluster lacks this node.
    pub(super) is_stranger: bool,
    /// Whether the transport has refused a request, because it leaves out [`Transport::evidence`].
    has_unsupported_request: bool,
}

impl Responses {
    /// Returns whether the transport can't ask any node. A `Service` also asks over HTTP.
    pub(crate) fn is_unsupported(&self) -> bool {
        self.has_unsupported_request && self.nodes.is_empty()
    }

    /// Returns the response of each process with this id.
    pub(crate) fn of_node(&self, node: NodeId) -> impl Iterator<Item = &Evidence> {
        self.nodes.iter().filter(move |it| it.0 == node).map(|it| &it.1)
    }

    pub(crate) fn statuses(&self, group: GroupId) -> impl Iterator<Item = &Status> {
        self.nodes.iter().filter_map(move |(node, it)| it.groups.get(&group).filter(|it| it.id == *node))
    }

    /// Returns the leader that a quorum of voters follows, without this node. They have responded after the
    /// survey began, so no later leader existed then (thesis §6.4), and this one has every committed entry.
    pub(super) fn leader(&self, group: GroupId) -> Option<&Status> {
        self.statuses(group).find(|leader| {
            let members = &leader.membership;
            let follows = |it: &Status| {
                (it.term, it.leader) == (leader.term, Some(leader.id))
                    && [0, it.incarnation].contains(&members.incarnation(it.id))
                    && it.fence.is_none()
                    && it.failure.is_none()
            };
            leader.role == Role::Leader
                && follows(leader)
                && !members.is_witness(leader.id)
                && leader.membership_log_id.index <= leader.commit_index
                && members.has_quorum(|node| self.statuses(group).any(|it| it.id == node && follows(it)))
        })
    }

    /// Returns whether a current leader has recorded this disk, which that of a second cluster has not.
    fn knows_disk(&self, replica: &StoredReplica) -> bool {
        let knows = |group: &GroupId| {
            self.leader(*group).is_some_and(|it| it.membership.incarnation(self.node) == replica.incarnation)
        };
        // The files of a program with one group do not name it.
        let single = self
            .nodes
            .iter()
            .map(|(_, it)| it)
            .filter(|it| it.groups.len() == 1 && replica.group == GroupId(0));
        replica.incarnation != 0 && single.flat_map(|it| it.groups.keys()).chain([&replica.group]).any(knows)
    }

    /// Returns whether the shard map no longer has a group. A node can still have its files.
    fn has_left(&self, group: GroupId) -> bool {
        let Some(leader) = self.leader(GroupId(0)) else { return false };
        let process = self.nodes.iter().find(|(_, it)| it.groups.get(&GroupId(0)) == Some(leader));
        let layout = process.and_then(|(_, it)| it.layout.as_ref());
        group != GroupId(0)
            && layout.is_some_and(|it| !it.members.is_empty() && !it.members.contains_key(&group))
    }

    /// Fails with [`StorageError::Waiting`] unless the cluster can do without each of the replicas.
    fn confirm(&self, replicas: &[StoredReplica], problem: &str) -> Result<(), StorageError> {
        self.confirm_in(replicas.iter().any(|it| self.knows_disk(it)), replicas, problem)
    }

    /// Does the same for one group of a sharded node, whose files have the logs with these `incarnations`.
    pub(crate) fn confirm_group(
        &self,
        group: GroupId,
        incarnations: &[(GroupId, u64)],
        problem: &str,
    ) -> Result<(), StorageError> {
        let replica = |(group, incarnation)| StoredReplica::new(group, incarnation, ReplicaContents::History);
        let known =
            Vec::from_iter(incarnations.iter().copied().map(replica).filter(|it| self.knows_disk(it)));
        let damaged = known.iter().copied().find(|it| it.group == group).unwrap_or(replica((group, 0)));
        // A data group starts only after the leader of group 0 has accepted this node.
        self.confirm_in(group != GroupId(0) || !known.is_empty(), &[damaged], problem)
    }

    /// A group has no record of a replica that is new or removed, so another group identifies the cluster.
    fn confirm_in(
        &self,
        is_own_cluster: bool,
        replicas: &[StoredReplica],
        problem: &str,
    ) -> Result<(), StorageError> {
        for StoredReplica { group, contents, .. } in replicas.iter().filter(|it| !self.knows_disk(it)) {
            let is_unneeded = |leader: &Status| match contents {
                ReplicaContents::History => is_own_cluster && !leader.membership.is_voter(self.node),
                ReplicaContents::NoEntries => is_own_cluster,
                ReplicaContents::Backup => true,
            };
            let obstacle = match self.leader(*group) {
                Some(leader) if is_unneeded(leader) => continue,
                None if is_own_cluster && self.has_left(*group) => continue,
                Some(leader) => format!("node {} leads a cluster that has not recorded this disk", leader.id),
                None => self.describe_silence(),
            };
            return Err(StorageError::Waiting(format!(
                "{problem}; this node changes nothing, and waits for a current leader of group {group} \
                 ({obstacle}); mount any missing volume, and start the other voters; if they can't elect a \
                 leader, repair this node by hand"
            )));
        }
        Ok(())
    }

    pub(super) fn describe_silence(&self) -> String {
        if self.nodes.is_empty() && self.errors.is_empty() {
            return "it knows no quorum of other voters; if there is one, list it in `members`".to_owned();
        }
        format!("no quorum of other voters follows one{}", self.describe_errors())
    }

    /// Returns why the silent nodes have not responded, each after a semicolon.
    pub(crate) fn describe_errors(&self) -> String {
        let errors = self.errors.iter().filter(|(node, _)| self.nodes.iter().all(|it| it.0 != **node));
        errors.map(|(_, error)| format!("; {error}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{membership::Membership, status::ShardLayout, types::Term};

    const MAIN: StoredReplica =
        StoredReplica { group: GroupId(0), incarnation: 3, contents: ReplicaContents::History };

    /// Node 3 has asked the leader 1 and its follower 2. Each incarnation equals the id.
    fn responses(change: impl Fn(&mut Status, &mut Status)) -> Responses {
        let members = Membership::new([1, 2, 3].map(|id| (NodeId(id), format!("host{id}")))).unwrap();
        let membership = (1..=3).fold(members, |it, id| it.with_incarnation(NodeId(id), id));
        let common = Status { term: Term(5), leader: Some(NodeId(1)), membership, ..Status::default() };
        let mut leader = Status { id: NodeId(1), incarnation: 1, role: Role::Leader, ..common.clone() };
        let mut follower = Status { id: NodeId(2), incarnation: 2, ..common };
        change(&mut leader, &mut follower);
        let nodes = [(NodeId(1), leader.into()), (NodeId(2), follower.into())].into();
        Responses { node: NodeId(3), nodes, ..Responses::default() }
    }

    #[test]
    fn only_a_current_leader_that_knows_the_disk_is_evidence() {
        let confirms = |change: fn(&mut Status, &mut Status)| responses(change).confirm(&[MAIN], "").is_ok();
        assert!(confirms(|_, _| ()));
        assert!(!confirms(|_, it| it.term = Term(6)), "a deposed leader");
        assert!(!confirms(|_, it| it.id = NodeId(3)), "the node itself");
        assert!(!confirms(|_, it| it.incarnation = 9), "a follower with another disk");
        assert!(!confirms(|_, it| it.fence = Some(Term(4))), "a follower that has lost entries");
        assert!(!confirms(|it, _| it.failure = Some(String::new())), "a leader that has stopped");
        assert!(!confirms(|it, _| it.membership = it.membership.clone().with_witness(it.id).unwrap()));
        assert!(!confirms(|it, _| it.membership = it.membership.clone().with_incarnation(NodeId(3), 0)));
        assert!(!confirms(|it, _| it.membership = it.membership.only(it.id).unwrap()), "a second cluster");
    }

    #[test]
    fn a_survey_is_unsupported_only_if_no_node_has_responded() {
        assert!(Responses { has_unsupported_request: true, ..Responses::default() }.is_unsupported());
        assert!(!Responses { has_unsupported_request: true, ..responses(|_, _| ()) }.is_unsupported());
    }

    #[test]
    fn each_group_needs_a_leader_unless_it_has_left_the_map() {
        for (in_map, is_confirmed) in [(1, false), (2, true)] {
            let mut responses = responses(|_, _| ());
            let members = [(GroupId(in_map), BTreeSet::new())].into();
            let layout = ShardLayout { members, ..ShardLayout::default() };
            responses.nodes[0].1.layout = Some(layout);
            let replicas = [MAIN, StoredReplica { group: GroupId(1), ..MAIN }];
            assert_eq!(responses.confirm(&replicas, "").is_ok(), is_confirmed);
        }
    }
}
