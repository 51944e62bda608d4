//! The Raft group that a request is about.

use std::future::{Ready, ready};

use actix_web::{FromRequest, HttpRequest, dev::Payload, web};
use raft_actor::types::GroupId;
use raft_actor_client::{ApiError, NodeStatus, error::ErrorKind, requests::GROUP_HEADER};

use crate::{Shared, answer::Failure, local::LocalNode};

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
        let statuses = self.shared.find(group).await?.nodes.into_values().filter_map(|node| node.status);
        let running = statuses.filter(|status| status.failure.is_none());
        running.max_by_key(|status| (status.term, status.leader == Some(status.id))).ok_or_else(|| {
            let message = format!("group {group} has failed on all nodes that respond; see their logs");
            ApiError::new(ErrorKind::Unavailable, message)
        })
    }
}
