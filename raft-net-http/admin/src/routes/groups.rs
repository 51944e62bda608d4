//! `GET /raft/v1/groups`: the state of all Raft groups on all nodes.

use actix_web::web;
use raft_actor_protocol::groups::Overview;

use crate::{state::shared::Shared, survey::Judged};

pub(crate) async fn overview(shared: web::Data<Shared>) -> web::Json<Option<Judged<Overview>>> {
    match shared.process.groups() {
        Some(_) => web::Json(Some(shared.survey(None).await.overview())),
        None => web::Json(None),
    }
}
