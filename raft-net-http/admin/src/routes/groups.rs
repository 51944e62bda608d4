//! `GET /raft/v1/groups`: the state of all Raft groups on all nodes.

use actix_web::web;
use raft_actor::types::GroupId;
use raft_actor_client::{ApiError, Cluster, error::ErrorKind, groups::Overview};

use crate::{Shared, survey::Judged};

pub(crate) async fn overview(shared: web::Data<Shared>) -> web::Json<Option<Judged<Overview>>> {
    match shared.process.groups() {
        Some(_) => web::Json(Some(shared.survey(None).await.overview())),
        None => web::Json(None),
    }
}

impl Shared {
    /// Asks all known nodes for the status of their groups. If these groups have further members, asks them
    /// too.
    pub(crate) async fn overview(&self) -> Overview {
        self.survey(None).await.overview().state
    }

    /// Returns the state of a group, whichever nodes run it.
    pub(crate) async fn find(&self, group: GroupId) -> Result<Cluster, ApiError> {
        Ok(self.survey(Some(group)).await.cluster(None).ok_or_else(|| not_running(group))?.state)
    }
}

pub(crate) fn not_running(group: GroupId) -> ApiError {
    let message = format!(
        "none of the nodes that respond runs group {group}; check the number, and run `raftctl health`"
    );
    ApiError::new(ErrorKind::Conflict, message)
}
