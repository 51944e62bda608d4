//! `GET /raft/v1/cluster` and `GET /raft/v1/status`: the state of the cluster, and of this node.

use actix_web::web;
use raft_actor_protocol::{Cluster, NodeStatus};

use crate::{answer::Answer, survey::Judged, target::Target};

pub(crate) async fn cluster(target: Target) -> Answer<Judged<Cluster>> {
    Ok(web::Json(target.judged().await?))
}

pub(crate) async fn status(target: Target) -> Answer<NodeStatus> {
    Ok(web::Json(target.local()?.status().await))
}
