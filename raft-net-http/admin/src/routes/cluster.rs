//! `GET /raft/v1/cluster` and `GET /raft/v1/status`: the state of the cluster, and of this node.

use actix_web::web;
use raft_actor_client::{ApiError, Cluster, NodeStatus};

use crate::{answer::Answer, groups::not_running, survey::Judged, target::Target};

pub(crate) async fn cluster(target: Target) -> Answer<Judged<Cluster>> {
    Ok(web::Json(target.judged().await?))
}

pub(crate) async fn status(target: Target) -> Answer<NodeStatus> {
    Ok(web::Json(target.local()?.status().await))
}

impl Target {
    /// Asks all other members for their status.
    pub(crate) async fn judged(&self) -> Result<Judged<Cluster>, ApiError> {
        let (group, asked) = match self.remote_group().await {
            Some(group) => (group, None),
            None => (self.local()?.node.group(), Some(self.shared.process.id())),
        };
        self.shared.survey(Some(group)).await.cluster(asked).ok_or_else(|| not_running(group))
    }
}
