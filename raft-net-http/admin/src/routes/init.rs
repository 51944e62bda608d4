//! `POST /raft/v1/init`: creates the cluster, unless it exists.
//!
//! Any node asks all initial members, and checks their responses. Then one member founds the cluster, in a
//! single step. It is always the same member, so of two concurrent requests, only one has an effect.

use std::{cmp::Reverse, collections::BTreeMap, fmt::Display, time::Duration};

use actix_web::{
    rt,
    web::{self, Bytes},
};
use futures_util::future::join_all;
use raft_actor::{
    internal::{
        backups::{Chosen, Overview},
        has_begun_with, says_not_a_member,
    },
    membership::Membership,
    types::NodeId,
};
use raft_actor_protocol::{
    ApiError,
    changes::{Created, Creation},
    error::ErrorKind,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    answer::{Answer, parse},
    rpc::{self, Question},
    state::{
        founding::{Candidacy, Founding},
        shared::Shared,
    },
};

/// How long a node may take to list the archive, or to copy the whole backup.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// A question to another node travels in a header.
const BACKUP_BYTES_MAX: usize = 1024;

const SAME_ID: &str = "the backup has this cluster's `cluster_id`, so old clients can't tell that the \
                       restore has lost writes; restart them, or restore with a new id";

pub(crate) async fn create(shared: web::Data<Shared>, body: Bytes) -> Answer<Created> {
    let request: Creation = parse(&body)?;
    if request.restore.as_ref().is_some_and(|backup| backup.is_empty() || backup.len() > BACKUP_BYTES_MAX) {
        let message = format!("`restore` must have 1 to {BACKUP_BYTES_MAX} bytes");
        return Err(ApiError::new(ErrorKind::Invalid, message).into());
    }
    let mut nodes = Nodes::ask(&shared, &request).await?;
    let mut created = Created::default();
    if !nodes.has_cluster() {
        let (founder, members) = nodes.check(&request)?;
        nodes.check_consent(&shared, &request, founder).await?;
        let founding = Founding { members: Some(members), backup: request.restore.clone() };
        created.is_new = nodes.found(&shared, founder, founding).await?;
        let has_same_id = nodes.chosen(founder)?.is_some_and(|it| it.cluster == shared.process.cluster_id);
        created.warning = has_same_id.then(|| SAME_ID.to_owned());
        if !created.is_new {
            nodes = Nodes::ask(&shared, &request).await?;
        }
    }
    let holder: Option<NodeId> = if created.is_new { None } else { nodes.check_origin(&request)? };
    let mut offer = holder.map(|node| (node, Founding { members: None, backup: request.restore.clone() }));
    let (mut last_progress, mut writable_max) = (Instant::now(), 0);
    loop {
        let survey = shared.survey(None).await;
        let (groups, layout) = (&survey.health.groups, survey.layout());
        let awaits_backup: bool = layout.is_some_and(|it| !it.awaiting_backup.is_empty());
        let has_all = layout.is_none_or(|it| !it.members.is_empty() && groups.len() > it.members.len());
        let writable: usize = groups.values().filter(|group| group.is_writable).count();
        let raises_counters: bool = survey.newest_statuses().values().any(|it| it.raises_counters);
        if has_all && !awaits_backup && !raises_counters && writable == groups.len().max(1) {
            return Ok(web::Json(created));
        }
        // The other members may need minutes to receive and to load the backup.
        let mut statuses = survey.evidence.values().flat_map(|it| it.groups.values());
        let is_copying: bool = created.is_new
            && request.restore.is_some()
            && groups
                .values()
                .next()
                .is_some_and(|it| it.leader.is_some() && (raises_counters || !it.is_writable))
            && statuses.all(|it| it.replication_error.is_none());
        if let Some((node, founding)) = offer.take_if(|_| awaits_backup) {
            nodes.found(&shared, node, founding).await?;
            last_progress = Instant::now();
        } else if is_copying || writable > writable_max {
            (last_progress, writable_max) = (Instant::now(), writable.max(writable_max));
        }
        if last_progress.elapsed() >= shared.process.change_timeout() {
            let kind: ErrorKind = if created.is_new { ErrorKind::Unknown } else { ErrorKind::Conflict };
            let problems =
                survey.overview().health.problems.into_iter().map(|it| format!("\n* {}", it.message));
            let message: String =
                format!("the cluster exists, but accepts no writes{}", String::from_iter(problems));
            return Err(ApiError::new(kind, message).into());
        }
        sleep(CHECK_EVERY).await;
    }
}

/// The responses of the initial members and of this node.
struct Nodes {
    members: Membership,
    responses: BTreeMap<NodeId, Result<Candidacy, ApiError>>,
    own: NodeId,
}

impl Nodes {
    async fn ask(shared: &Shared, request: &Creation) -> Result<Nodes, ApiError> {
        let (own, limit) = (shared.process.id(), shared.process.change_timeout());
        let late = |node: NodeId| {
            let message = format!("node {node} did not answer within {limit:?}; its `backup_to` may hang");
            ApiError::new(ErrorKind::Unavailable, message)
        };
        let candidacy = timeout(limit, shared.process.candidacy(request.restore.clone())).await;
        let candidacy: Candidacy = candidacy.map_err(|_| late(own))??;
        let members: Membership = match (&candidacy.members, candidacy.history) {
            (Err(problem), None) => return Err(refuse(format!("`members` of node {own}: {problem}"))),
            (members, _) => members.clone().unwrap_or_default(),
        };
        let ask = async |(node, address): (NodeId, String)| {
            let asked = rpc::ask(shared, node, &address, Question::Candidacy(request.restore.clone()), limit);
            (node, timeout(limit, asked).await.unwrap_or_else(|_| Err(late(node))))
        };
        let others = members.addresses().into_iter().filter(|(node, _)| *node != own);
        let mut responses = BTreeMap::from_iter(join_all(others.map(ask)).await);
        responses.insert(own, Ok(candidacy));
        Ok(Nodes { members, responses, own })
    }

    fn candidacies(&self) -> impl Iterator<Item = (NodeId, &Candidacy)> {
        self.responses.iter().filter_map(|(node, response)| Some((*node, response.as_ref().ok()?)))
    }

    fn has_cluster(&self) -> bool {
        self.candidacies().any(|(_, it)| it.history.is_some())
    }

    fn chosen(&self, node: NodeId) -> Result<Option<&Chosen>, ApiError> {
        let chosen = self.responses[&node].as_ref().map_err(ApiError::clone)?.chosen.as_ref();
        let unreadable =
            |error| refuse(format!("node {node} reads the backup for the cluster, but fails: {error}"));
        chosen.map(|chosen| chosen.as_ref().map_err(unreadable)).transpose()
    }

    /// Checks that a new cluster is safe. Returns its founder, and its members with their incarnations.
    fn check(&self, request: &Creation) -> Result<(NodeId, Membership), ApiError> {
        let mut members: Membership = self.members.clone();
        for node in self.members.nodes() {
            let candidacy: &Candidacy = self.responses[&node].as_ref().map_err(|it| self.silence(it))?;
            self.check_member(node, candidacy, request).map_err(refuse)?;
            members = members.with_incarnation(node, candidacy.incarnation);
        }
        let full_members = members.nodes().filter(|node| !members.is_witness(*node));
        let founder = full_members.min_by_key(|node| Reverse(members.priority(*node)));
        let founder: NodeId = founder.ok_or_else(|| refuse("`members` has only witnesses"))?;
        Ok((founder, members))
    }

    fn check_member(&self, node: NodeId, it: &Candidacy, request: &Creation) -> Result<(), String> {
        // A rejection by an initial member is outdated, because that one is empty now.
        if let Some(other) = it.refused_by.filter(|other| !self.members.contains(*other)) {
            Err(format!(
                "node {other} has the data of an earlier cluster, and rejects node {node}, so check that the \
                 nodes use the right data directories; to replace that cluster, stop its nodes, restart the \
                 empty ones, and repeat this command"
            ))
        } else if !it.members.as_ref().is_ok_and(|members| has_same_roles(members, &self.members)) {
            Err(format!(
                "nodes {} and {node} differ in `members`, `witnesses` or `priorities`; send this command to \
                 an initial member, and use the same lists on all of those",
                self.own
            ))
        } else if it.witness != self.members.is_witness(node) {
            Err(format!("node {node} must have the setting `witness` exactly if `witnesses` contains it"))
        } else if it.has_restore && request.restore.is_none() {
            Err(format!(
                "node {node} has the setting `restore`; pass that backup with --restore, or remove the \
                 setting"
            ))
        } else {
            Ok(())
        }
    }

    fn silence(&self, error: &ApiError) -> ApiError {
        match says_not_a_member(&error.message, self.own) {
            true => {
                refuse(format!("the cluster exists, and node {} is no member of it; ask a member", self.own))
            }
            false => {
                let message = format!("all initial members must respond: {}", error.message);
                ApiError::new(ErrorKind::Unavailable, message)
            }
        }
    }

    /// Each node may have a directory of its own.
    async fn check_consent(
        &self,
        shared: &Shared,
        request: &Creation,
        founder: NodeId,
    ) -> Result<(), ApiError> {
        let (chosen, addresses) = (self.chosen(founder)?, self.members.addresses());
        let ask = async |node: NodeId| match addresses.get(&node).filter(|_| node != self.own) {
            Some(address) => {
                (node, rpc::ask(shared, node, address, Question::Histories, FOUNDING_TIMEOUT).await)
            }
            None => (node, shared.process.histories().await),
        };
        let mut all = Overview::for_founder(founder);
        for (node, found) in join_all(self.candidacies().map(|(node, _)| ask(node))).await {
            all.add(Some(node), found?);
        }
        all.check_consent(request.restore.as_deref().zip(chosen), request.despite.as_deref()).map_err(refuse)
    }

    /// Checks that the existing cluster has begun with the requested backup. Returns a node that can read it.
    fn check_origin(&self, request: &Creation) -> Result<Option<NodeId>, ApiError> {
        if request.restore.is_none() {
            return Ok(None);
        }
        let reads = |(_, it): &(NodeId, &Candidacy)| matches!(it.chosen, Some(Ok(_)));
        let holder: NodeId = self.candidacies().find(reads).map_or(self.own, |(node, _)| node);
        let genesis = self.candidacies().filter_map(|(_, it)| it.history).max().map(|(_, genesis)| genesis);
        match genesis.zip(self.chosen(holder)?) {
            Some((genesis, chosen)) if has_begun_with(genesis, &chosen.snapshot) => Ok(Some(holder)),
            _ => Err(refuse(format!(
                "the cluster exists, and has not begun with this backup; to replace its data, stop all \
                 nodes, empty their data directories, start them{}, and repeat this command",
                if self.candidacies().all(|(_, it)| it.join) { "" } else { " with --join=true" }
            ))),
        }
    }

    async fn found(
        &self,
        shared: &web::Data<Shared>,
        node: NodeId,
        founding: Founding,
    ) -> Result<bool, ApiError> {
        if node != self.own {
            let address: String = self.members.addresses().remove(&node).unwrap_or_default();
            return rpc::ask(shared, node, &address, Question::Found(founding.into()), FOUNDING_TIMEOUT)
                .await;
        }
        // The work must not end with the connection of the operator.
        let process = shared.process.clone();
        let task = rt::spawn(async move { process.found(founding).await });
        task.await.unwrap_or_else(|error| Err(ApiError::new(ErrorKind::Unknown, error.to_string())))
    }
}

/// The addresses may differ, because each node can have its own route to another one.
fn has_same_roles(one: &Membership, other: &Membership) -> bool {
    let roles = |it: &Membership| (it.voters(), it.witnesses(), it.priorities());
    roles(one) == roles(other)
}

fn refuse(message: impl Display) -> ApiError {
    ApiError::new(ErrorKind::Conflict, message.to_string())
}
