//! The routes of a sharded application.

use actix_web::{
    HttpMessage, HttpRequest, HttpResponse, Resource, guard,
    http::header::{HeaderName, HeaderValue},
    middleware::DefaultHeaders,
    web,
};
use raft_actor::{
    ClusterId, ShardId, Sharded, ShardedNode,
    sessions::SessionLimits,
    shards::{MapError, shard_of_command, shard_of_query},
};
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    requests::{
        FIND_SHARD_PATH, FROM_HEADER, GIVE_UP_PATH, INSTALL_SHARD_PATH, LEADER_HEADER, OPEN_SHARD_PATH,
        QUERY_PATH, SESSION_PATH, SHARD_COUNT_PATH, SHARD_HEADER, SHARDS_PATH, WRITE_PATH,
    },
};
use serde::Deserialize;

use super::{
    Answer, Body, Failure, Format, LimitsMax, SessionHeaders, check, checked, consistency, header, invalid,
    output_of, query_answer, session_answer, write_answer,
};
use crate::{Endpoint, RequestGuard};

/// The routes of a [`ShardedNode`]: those of [`Api`](super::Api) for clients, and those that `raftctl shard`
/// uses. `raft_actor_client::connect_sharded` returns a client for them.
pub struct ShardApi<S: Sharded> {
    shared: Data<S>,
    guard: RequestGuard,
    limits_max: LimitsMax,
}

struct Shared<S: Sharded> {
    node: ShardedNode<S>,
    cluster_id: ClusterId,
}

type Data<S> = web::Data<Shared<S>>;

impl<S: Sharded> ShardApi<S> {
    /// Creates the routes of a node, which belongs to the cluster of `endpoint`.
    ///
    /// By default, the routes accept only loopback requests. See [`ShardApi::with_guard`].
    pub fn new(node: &ShardedNode<S>, endpoint: &Endpoint) -> ShardApi<S> {
        let shared = Shared { node: node.clone(), cluster_id: endpoint.cluster_id() };
        ShardApi {
            shared: web::Data::new(shared),
            guard: RequestGuard::local(),
            limits_max: LimitsMax::default(),
        }
    }

    /// Replaces the guard, like [`Api::with_guard`](super::Api::with_guard). If callers have certificates or
    /// tokens, only operators can change the shard map.
    pub fn with_guard(self, guard: RequestGuard) -> ShardApi<S> {
        ShardApi { guard, ..self }
    }

    /// Does the same as [`Api::with_session_limits_max`](super::Api::with_session_limits_max). A client has
    /// a session in each shard, so each of them gets an equal share of `answer_bytes_max`.
    pub fn with_session_limits_max(self, limits: SessionLimits) -> ShardApi<S> {
        ShardApi { limits_max: LimitsMax(limits), ..self }
    }

    /// Returns the routes for an actix-web application: `App::new().configure(api.routes())`.
    pub fn routes(&self) -> impl FnOnce(&mut web::ServiceConfig) + Clone + use<S> {
        let ShardApi { shared, guard: clients, limits_max } = self.clone();
        move |config| {
            let (id, operators) = (shared.node.id().to_string(), clients.clone().for_operators());
            let mut add = |callers: &RequestGuard, resource: Resource| {
                let headers = DefaultHeaders::new().add((FROM_HEADER, id.as_str()));
                config.service(resource.app_data(shared.clone()).wrap(headers).wrap(callers.clone()));
            };
            add(&clients, web::resource(WRITE_PATH).post(write::<S>));
            add(&clients, web::resource(QUERY_PATH).post(query::<S>));
            add(
                &clients,
                web::resource(SESSION_PATH).app_data(web::ThinData(limits_max)).post(open_session::<S>),
            );
            add(&clients, web::resource(SHARD_COUNT_PATH).post(count::<S>));
            add(&clients, web::resource(FIND_SHARD_PATH).post(find::<S>));
            add(&clients, web::resource(SHARDS_PATH).guard(guard::Not(guard::Post())).get(map::<S>));
            add(&operators, web::resource(SHARDS_PATH).post(change::<S>));
            add(&operators, web::resource(GIVE_UP_PATH).post(give_up::<S>));
            add(&operators, web::resource(INSTALL_SHARD_PATH).post(install::<S>));
            add(&operators, web::resource(OPEN_SHARD_PATH).post(open::<S>));
        }
    }
}

impl<S: Sharded> Clone for ShardApi<S> {
    fn clone(&self) -> ShardApi<S> {
        ShardApi { shared: self.shared.clone(), guard: self.guard.clone(), limits_max: self.limits_max }
    }
}

impl<S: Sharded> Shared<S> {
    /// Returns the format of a request, and the shard that its header names.
    fn check(&self, request: &HttpRequest) -> Result<(Format, Option<ShardId>), Failure> {
        let shard = header(request.headers(), SHARD_HEADER).map_err(invalid)?;
        Ok((check(request, self.cluster_id, self.node.id())?, shard.map(ShardId)))
    }

    async fn shard_of(&self, command: &S::Command) -> Result<ShardId, ApiError> {
        Ok(shard_of_command::<S>(command, self.node.shard_count().await?)?)
    }

    fn add_leader(&self, shard: ShardId, mut answer: HttpResponse) -> HttpResponse {
        if let Some(leader) = self.node.leader_of(shard) {
            answer.headers_mut().insert(HeaderName::from_static(LEADER_HEADER), HeaderValue::from(leader.0));
        }
        answer
    }
}

async fn write<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, shard) = shared.check(&request)?;
    let session = SessionHeaders::read(request.headers()).map_err(invalid)?;
    let command = checked::<S>(format.decode_for::<S, _>(body)?)?;
    let shard = match shard {
        None if !session.is_in_session() => shared.shard_of(&command).await?,
        _ => shard.ok_or_else(ApiError::shard_required)?,
    };
    let output = session.write_with::<S, _>(command, |write| shared.node.write_to(shard, write)).await?;
    let output = output_of(&request, output)?;
    Ok(shared.add_leader(shard, write_answer(format, &output)?))
}

async fn query<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, shard) = shared.check(&request)?;
    let (consistency, query) = (consistency(&request)?, format.decode_for::<S, _>(body)?);
    let shards = shared.node.shard_count().await?;
    let shard = shard.map_or_else(|| shard_of_query::<S>(&query, shards), Ok)?;
    let answer = shared.node.query_in(shard, consistency, query).await;
    Ok(shared.add_leader(shard, query_answer(format, answer)?))
}

async fn open_session<S: Sharded>(
    shared: Data<S>,
    limits_max: web::ThinData<LimitsMax>,
    request: HttpRequest,
    body: Body,
) -> Answer {
    let (format, shard) = shared.check(&request)?;
    let (shard, open) = (shard.ok_or_else(ApiError::shard_required)?, format.decode(body)?);
    let open = limits_max.per_shard(shared.node.shard_count().await?).open_command(open).map_err(invalid)?;
    session_answer(format, shared.cluster_id, shared.node.write_to(shard, open).await)
}

async fn count<S: Sharded>(shared: Data<S>, request: HttpRequest) -> Answer {
    query_answer(shared.check(&request)?.0, shared.node.shard_count().await)
}

async fn find<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, _) = shared.check(&request)?;
    query_answer(format, Ok(shared.shard_of(&format.decode(body)?).await?))
}

async fn map<S: Sharded>(shared: Data<S>) -> Answer {
    query_answer(Format::Json, shared.node.map().await)
}

async fn change<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, _) = shared.check(&request)?;
    changed(format, shared.node.change(format.decode(body)?).await)
}

async fn give_up<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, _) = shared.check(&request)?;
    changed(format, shared.node.give_up_group(format.decode(body)?).await)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Part {
    shard: ShardId,
    is_first: bool,
}

async fn install<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    // A browser sends this type to another site only with that site's permission.
    if request.content_type() != "application/octet-stream" {
        return Err(invalid("the content type must be application/octet-stream".to_owned()).into());
    }
    let part = web::Query::<Part>::from_query(request.query_string());
    let Part { shard, is_first } = part.map_err(|error| invalid(error.to_string()))?.into_inner();
    let body = body.map_err(|error| invalid(error.to_string()))?;
    changed(Format::Json, shared.node.install_shard(shard, is_first, body).await)
}

async fn open<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, _) = shared.check(&request)?;
    let (shard, version, checksum): (ShardId, u32, u32) = format.decode(body)?;
    changed(format, shared.node.open_shard(shard, version, checksum).await)
}

fn changed(format: Format, result: Result<(), MapError>) -> Answer {
    result.map_err(|error| match error {
        MapError::Write(error) => ApiError::from(error),
        refused => ApiError::new(ErrorKind::Conflict, refused.to_string()),
    })?;
    query_answer(format, Ok(()))
}
