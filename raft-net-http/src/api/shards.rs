//! The routes of a sharded application.

use std::{mem, sync::Arc};

use actix_web::{HttpMessage, HttpRequest, http::header::HeaderName, web};
use raft_actor::{
    ClusterId, GroupId, ReadError, ShardId, Sharded, ShardedNode,
    sessions::SessionLimits,
    shards::{MapChange, MapError, ShardMap, shard_of_command, shard_of_query},
};
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    internal::{
        FIND_SHARD_PATH, GIVE_UP_PATH, INSTALL_SHARD_PATH, IS_LEADER_PATH, OPEN_SHARD_PATH, SESSION_PATH,
        SHARD_COUNT_PATH, SHARDS_PATH,
    },
    requests::{CLUSTER_HEADER, LEADER_HEADER, SHARD_HEADER},
};
use serde::Deserialize;

use super::{
    Answer, Body, Call, CommandCheck, Failure, Format, LimitsMax, Replied, Reply, Routes, check,
    check_cluster, checked, encode_answer, encode_output, handler, header, invalid, open_request, operation,
    output_of, query_answer, session_answer, submit_keyed_to_shard,
};
use crate::{Endpoint, RequestGuard};

/// The routes of a [`ShardedNode`]: those of [`Api`](super::Api) for clients, and those that `raftctl shard`
/// uses. `raft_actor_client::connect_sharded` returns a client for them.
pub struct ShardApi<S: Sharded> {
    shared: Data<S>,
    guard: RequestGuard,
    limits_max: LimitsMax,
    command_check: CommandCheck,
}

struct Shared<S: Sharded> {
    node: ShardedNode<S>,
    cluster_id: ClusterId,
}

type Data<S> = Arc<Shared<S>>;

impl<S: Sharded> ShardApi<S> {
    /// Creates the routes of a node, which belongs to the cluster of `endpoint`.
    ///
    /// By default, the routes accept only loopback requests. See [`ShardApi::with_guard`].
    pub fn new(node: &ShardedNode<S>, endpoint: &Endpoint) -> ShardApi<S> {
        let shared = Shared { node: node.clone(), cluster_id: endpoint.cluster_id() };
        ShardApi {
            shared: Arc::new(shared),
            guard: RequestGuard::local(),
            limits_max: LimitsMax::default(),
            command_check: CommandCheck::default(),
        }
    }

    /// Replaces the guard, like [`Api::with_guard`](super::Api::with_guard). If callers have certificates or
    /// tokens, only operators can change the shard map.
    pub fn with_guard(self, guard: RequestGuard) -> ShardApi<S> {
        ShardApi { guard, ..self }
    }

    /// Does the same as [`Api::with_command_check`](super::Api::with_command_check).
    pub fn with_command_check(
        mut self,
        check: impl Fn(&HttpRequest, &S::Command) -> Result<(), Failure> + Send + Sync + 'static,
    ) -> ShardApi<S> {
        self.command_check.add::<_, false>(move |request, command| Ok(check(request, command)?));
        self
    }

    /// Does the same as [`Api::with_session_limits_max`](super::Api::with_session_limits_max). A client has
    /// a session in each shard, so each of them gets an equal share of `answer_bytes_max`.
    pub fn with_session_limits_max(self, limits: SessionLimits) -> ShardApi<S> {
        ShardApi { limits_max: LimitsMax(limits), ..self }
    }

    /// Returns the routes for an actix-web application: `App::new().configure(api.routes())`.
    pub fn routes(&self) -> impl FnOnce(&mut web::ServiceConfig) + Clone + use<S> {
        let ShardApi { shared, guard: clients, limits_max, command_check } = self.clone();
        let (map_routes, batches) = (self.map_routes(), shared.node.config().client_batches);
        move |config| {
            command_check.install(config);
            let mut routes = Routes { config, node: shared.node.id() };
            let write = operation(shared.clone(), write::<S>);
            let query = operation(shared.clone(), query::<S>);
            routes.calls(shared.cluster_id, &clients, Arc::new(move |_| Ok(batches)), None, write, query);
            routes.get(IS_LEADER_PATH, &clients, handler(shared.clone(), led_shards::<S>));
            routes.post(SESSION_PATH, &clients, handler((shared, limits_max), open_session::<S>));
            map_routes(config);
        }
    }

    /// Returns only the routes of `raftctl shard`. This method is public only for `raft-service`.
    #[doc(hidden)]
    pub fn map_routes(&self) -> impl FnOnce(&mut web::ServiceConfig) + Clone + use<S> {
        let ShardApi { shared, guard: clients, .. } = self.clone();
        move |config| {
            let (mut routes, operators) =
                (Routes { config, node: shared.node.id() }, clients.clone().for_operators());
            routes.post_without_body(SHARD_COUNT_PATH, &clients, handler(shared.clone(), count::<S>));
            routes.post(FIND_SHARD_PATH, &clients, handler(shared.clone(), find::<S>));
            routes.get(SHARDS_PATH, &clients, handler(shared.clone(), map::<S>));
            routes.post(SHARDS_PATH, &operators, handler(shared.clone(), change::<S>));
            routes.post(GIVE_UP_PATH, &operators, handler(shared.clone(), give_up::<S>));
            routes.post(INSTALL_SHARD_PATH, &operators, handler(shared.clone(), install::<S>));
            routes.post(OPEN_SHARD_PATH, &operators, handler(shared, open::<S>));
        }
    }
}

impl<S: Sharded> Clone for ShardApi<S> {
    fn clone(&self) -> ShardApi<S> {
        ShardApi {
            shared: self.shared.clone(),
            guard: self.guard.clone(),
            limits_max: self.limits_max,
            command_check: self.command_check.clone(),
        }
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
}

async fn write<S: Sharded>(shared: Data<S>, call: Call, body: Body) -> Replied {
    let (shard, session) = (call.shard()?, call.session()?);
    let (keyed, command, mut received) = call.write::<S>(body)?;
    let command = checked::<S>(command)?;
    if let Some(request) = keyed {
        let own = shared.shard_of(&command).await?;
        if let Some(named) = shard.filter(|it| *it != own) {
            return Err(invalid(format!("the command belongs to shard {own}, not to shard {named}")).into());
        }
        let output = Box::pin(submit_keyed_to_shard(&shared.node, request, command)).await?;
        return Ok(Reply { body: encode_output(call.format, &output)?, leader: shared.node.leader_of(own) });
    }
    let shard = match shard {
        None if !session.is_in_session() => shared.shard_of(&command).await?,
        _ => shard.ok_or_else(ApiError::shard_required)?,
    };
    let send = |write| shared.node.write_received(shard, write, mem::take(&mut received));
    let output = session.write_with::<S, _>(command, send).await?;
    let body = encode_output(call.format, &output_of(output)?)?;
    Ok(Reply { body, leader: shared.node.leader_of(shard) })
}

async fn query<S: Sharded>(shared: Data<S>, call: Call, body: Body) -> Replied {
    let (shard, consistency) = (call.shard()?, call.consistency()?);
    let query = call.query::<S>(body)?;
    let shards = shared.node.shard_count().await?;
    let shard = shard.map_or_else(|| shard_of_query::<S>(&query, shards), Ok)?;
    let answer = shared.node.query_in(shard, consistency, query).await;
    Ok(Reply { body: encode_answer(call.format, answer)?, leader: shared.node.leader_of(shard) })
}

async fn open_session<S: Sharded>(
    (shared, limits_max): (Data<S>, LimitsMax),
    request: HttpRequest,
    body: Body,
) -> Answer {
    let (format, shard) = shared.check(&request)?;
    let (shard, open) = (shard.ok_or_else(ApiError::shard_required)?, open_request(format, &request, body)?);
    let open = limits_max.per_shard(shared.node.shard_count().await?).open_command(open).map_err(invalid)?;
    let mut response = session_answer(format, shared.cluster_id, shared.node.write_to(shard, open).await)?;
    // So the writes that wait for this session need no forwarding.
    if let Some(leader) = shared.node.leader_of(shard) {
        response.headers_mut().insert(HeaderName::from_static(LEADER_HEADER), leader.0.into());
    }
    Ok(response)
}

async fn count<S: Sharded>(shared: Data<S>, request: HttpRequest, _: Body) -> Answer {
    let mut response = query_answer(shared.check(&request)?.0, shared.node.shard_count().await)?;
    // A sharded client opens its sessions later, so it learns its cluster here.
    response.headers_mut().insert(HeaderName::from_static(CLUSTER_HEADER), shared.cluster_id.0.into());
    Ok(response)
}

async fn led_shards<S: Sharded>(shared: Data<S>, request: HttpRequest, _: Body) -> Answer {
    check_cluster(&request, shared.cluster_id, shared.node.id())?;
    shards_answer(shared.node.led_shards())
}

async fn find<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, _) = shared.check(&request)?;
    query_answer(format, Ok(shared.shard_of(&format.decode(&request, body)?).await?))
}

async fn map<S: Sharded>(shared: Data<S>, _: HttpRequest, _: Body) -> Answer {
    map_answer(shared.node.map().await)
}

async fn change<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, _) = shared.check(&request)?;
    changed(format, shared.node.change(decode_change(format, &request, body)?).await)
}

async fn give_up<S: Sharded>(shared: Data<S>, request: HttpRequest, body: Body) -> Answer {
    let (format, _) = shared.check(&request)?;
    changed(format, shared.node.give_up_group(decode_group(format, &request, body)?).await)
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
    let (shard, version, checksum): (ShardId, u32, u32) = decode_opening(format, &request, body)?;
    changed(format, shared.node.open_shard(shard, version, checksum).await)
}

// These functions have no type parameter, so an application does not compile their serde code again.

fn decode_change(format: Format, request: &HttpRequest, body: Body) -> Result<MapChange, Failure> {
    format.decode(request, body)
}

fn decode_group(format: Format, request: &HttpRequest, body: Body) -> Result<GroupId, Failure> {
    format.decode(request, body)
}

fn decode_opening(format: Format, request: &HttpRequest, body: Body) -> Result<(ShardId, u32, u32), Failure> {
    format.decode(request, body)
}

fn shards_answer(shards: Vec<ShardId>) -> Answer {
    query_answer(Format::Json, Ok(shards))
}

fn map_answer(map: Result<ShardMap, ReadError>) -> Answer {
    query_answer(Format::Json, map)
}

fn changed(format: Format, result: Result<(), MapError>) -> Answer {
    result.map_err(|error| match error {
        MapError::Write(error) => ApiError::from(error),
        refused => ApiError::new(ErrorKind::Conflict, refused.to_string()),
    })?;
    query_answer(format, Ok(()))
}
