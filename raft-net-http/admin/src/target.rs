//! The Raft group that a request is about.

use std::{
    future::{Ready, ready},
    time::Duration,
};

use actix_web::{FromRequest, HttpRequest, dev::Payload, web};
use raft_actor::types::{GroupId, NodeId};
use raft_actor_protocol::{
    ApiError, Cluster, NodeStatus, error::ErrorKind, requests::GROUP_HEADER, status::Members,
};
use serde::de::DeserializeOwned;

use crate::{
    answer::Failure,
    rpc::{self, Question},
    state::{local::LocalNode, shared::Shared},
    survey::Judged,
};

/// The group that a request names, if any. This node may not run it.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) shared: web::Data<Shared>,
    pub(crate) group: Option<GroupId>,
}

impl FromRequest for Target {
    type Error = Failure;
    type Future = Ready<Result<Target, Failure>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let shared = request.app_data::<web::Data<Shared>>().expect("every route has this data").clone();
        let group = request.headers().get(GROUP_HEADER).map(|value| {
            value.to_str().ok().and_then(|text| text.parse().ok()).map(GroupId).ok_or_else(|| {
                let message = format!("the header {GROUP_HEADER} must contain the number of a group");
                Failure(ApiError::new(ErrorKind::Invalid, message))
            })
        });
        ready(group.transpose().map(|group| Target { shared, group }))
    }
}

impl Target {
    /// Returns the node of the group in this process.
    pub(crate) fn local(&self) -> Result<LocalNode, ApiError> {
        self.shared.process.local(self.group)
    }

    /// Returns the group if other nodes must speak for it: this node does not run it, is not a member, or
    /// knows no leader.
    pub(crate) async fn remote_group(&self) -> Option<GroupId> {
        let group = self.shared.process.groups().and(self.group)?;
        let Ok(LocalNode { node, .. }) = self.local() else { return Some(group) };
        let status = node.status().await;
        (node.has_stopped() || status.leader.is_none() || !status.membership.contains(status.id))
            .then_some(group)
    }

    /// Returns the status of a member that can carry out requests for the group. Prefers this node.
    pub(crate) async fn member(&self) -> Result<NodeStatus, ApiError> {
        let Some(group) = self.remote_group().await else { return Ok(self.local()?.status().await) };
        let found = self.shared.survey(Some(group)).await.cluster(None);
        let cluster = found.ok_or_else(|| self.not_found(group))?.state;
        let statuses = cluster.nodes.into_values().filter_map(|node| node.status);
        let running = statuses.filter(|status| status.failure.is_none());
        running.max_by_key(|status| (status.term, status.leader == Some(status.id))).ok_or_else(|| {
            let message = format!("group {group} has failed on all nodes that respond; see their logs");
            ApiError::new(ErrorKind::Unavailable, message)
        })
    }

    /// Asks all other members for their status.
    pub(crate) async fn judged(&self) -> Result<Judged<Cluster>, ApiError> {
        let (group, asked) = match self.remote_group().await {
            Some(group) => (group, None),
            None => (self.local()?.node.group(), Some(self.shared.process.id())),
        };
        self.shared.survey(Some(group)).await.cluster(asked).ok_or_else(|| self.not_found(group))
    }

    /// A node that is stopping reaches no other node, so it can't know that a group does not exist.
    fn not_found(&self, group: GroupId) -> ApiError {
        let process = &self.shared.process;
        match self.local().map_or_else(|_| process.running_groups().is_empty(), |it| it.node.has_stopped()) {
            true => {
                ApiError::new(ErrorKind::Unavailable, "this node runs no member of the group; ask another")
            }
            false => ApiError::group_not_found(group),
        }
    }

    /// Asks another member about this group, and waits for its only answer.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        peer: NodeId,
        members: &Members,
        question: Question,
        at_most: Duration,
    ) -> Result<T, ApiError> {
        let address = members.addresses.get(&peer).ok_or_else(|| {
            ApiError::new(ErrorKind::Invalid, format!("node {peer} is not a member of the cluster"))
        })?;
        rpc::ask(&self.shared, peer, address, question.about(self.group), at_most).await
    }
}
