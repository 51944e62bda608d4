//! `/raft/v1/tables`: the tables of a store, their rows, and corrections. The node that gets a request serves
//! it. Keys travel in bodies, because proxies log URLs.

use std::convert::Infallible;

use actix_web::{
    HttpRequest, HttpResponse,
    web::{self, Bytes},
};
use futures_util::StreamExt;
use raft_actor::internal::TableInfo;
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    internal::tables::{BatchChecked, EXPORT_TYPE, RowChanged, RowsPage},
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

pub(crate) async fn export(target: Target, request: HttpRequest) -> Result<HttpResponse, Failure> {
    let query = web::Query::<Vec<(String, String)>>::from_query(request.query_string()).ok();
    let query = query.filter(|pairs| pairs.iter().all(|(name, _)| name == "table"));
    let query = query.ok_or_else(|| ApiError::new(ErrorKind::Invalid, "the query may only have `table`"))?;
    let names: Vec<String> = query.into_inner().into_iter().map(|(_, table)| table).collect();
    let lines = tables(&target).await?.export(names.clone()).await?;
    tracing::info!(tables = ?names, caller = operator_of(&request), "an operator reads whole tables");
    Ok(HttpResponse::Ok().content_type(EXPORT_TYPE).streaming(lines.map(Ok::<_, Infallible>)))
}

pub(crate) async fn check(target: Target, body: web::Payload) -> Answer<BatchChecked> {
    let tables: &dyn Tables = tables(&target).await?;
    Ok(web::Json(tables.check(corrections(tables, body).await?).await?))
}

pub(crate) async fn correct(target: Target, request: HttpRequest, body: web::Payload) -> Answer<RowChanged> {
    let tables: &dyn Tables = tables(&target).await?;
    Ok(web::Json(tables.correct(corrections(tables, body).await?, operator_of(&request)).await?))
}

/// The text of a row can be much larger than the command that has written it.
async fn corrections<T: DeserializeOwned>(tables: &dyn Tables, body: web::Payload) -> Result<T, Failure> {
    let message: &str = "the rows are too large; send fewer, or raise `command_bytes_max` on every node";
    let body = body.to_bytes_limited(tables.body_bytes_max()).await;
    let body = body.map_err(|_| ApiError::new(ErrorKind::TooLarge, message))?;
    required(&body.map_err(|error| ApiError::new(ErrorKind::Invalid, error.to_string()))?)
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

fn required<T: DeserializeOwned>(body: &Bytes) -> Result<T, Failure> {
    let missing = || ApiError::new(ErrorKind::Invalid, "the request needs a body");
    Ok(parse::<Option<T>>(body)?.ok_or_else(missing)?)
}
