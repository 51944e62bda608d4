//! `/raft/v1/tables`: the tables of a store, their rows, and corrections. The node that gets a request serves
//! it. Keys travel in bodies, because proxies log URLs.

use actix_web::{
    HttpRequest,
    web::{self, Bytes},
};
use raft_actor::internal::TableInfo;
use raft_actor_protocol::{
    ApiError, Cluster,
    error::ErrorKind,
    internal::tables::{RowChanged, RowsPage},
};
use raft_net_http::internal::operator_of;
use serde::de::DeserializeOwned;

use crate::{
    answer::{Answer, Failure, parse},
    state::tables::Tables,
    target::Target,
};

pub(crate) async fn list(target: Target) -> Answer<Vec<TableInfo>> {
    Ok(web::Json(tables(&target).await?.list()))
}

pub(crate) async fn rows(target: Target, body: Bytes) -> Answer<RowsPage> {
    Ok(web::Json(tables(&target).await?.rows(required(&body)?).await?))
}

pub(crate) async fn correct(target: Target, request: HttpRequest, body: Bytes) -> Answer<RowChanged> {
    let (tables, change) = (tables(&target).await?, required(&body)?);
    check_versions(&target.judged().await?.state)?;
    Ok(web::Json(tables.correct(change, operator_of(&request)).await?))
}

async fn tables(target: &Target) -> Result<&dyn Tables, ApiError> {
    let process = &target.shared.process;
    if let Some(tables) = process.tables.get() {
        return target.local().map(|_| &**tables);
    }
    if process.groups().is_none() && target.local()?.status().await.members.witnesses.contains(&process.id())
    {
        return Err(ApiError::new(ErrorKind::Unavailable, "a witness has no tables; use another node"));
    }
    Err(ApiError::new(
        ErrorKind::Unsupported,
        "this service has no tables; only one from `store::builder` has them",
    ))
}

/// The log refuses the corrections of a newer build. This also refuses those that reach an older one.
fn check_versions(Cluster { members, nodes, .. }: &Cluster) -> Result<(), ApiError> {
    let mut statuses = nodes.values().filter_map(|node| node.status.as_ref());
    match statuses.find(|it| it.version > members.version && !members.witnesses.contains(&it.id)) {
        None => Ok(()),
        Some(newer) => {
            let message = format!(
                "corrections are refused during an upgrade: node {} has version {}, but version {} is in \
                 force; finish the upgrade, or return that node to the earlier build",
                newer.id, newer.version, members.version
            );
            Err(ApiError::new(ErrorKind::Conflict, message))
        }
    }
}

fn required<T: DeserializeOwned>(body: &Bytes) -> Result<T, Failure> {
    let missing = || ApiError::new(ErrorKind::Invalid, "the request needs a body");
    Ok(parse::<Option<T>>(body)?.ok_or_else(missing)?)
}
