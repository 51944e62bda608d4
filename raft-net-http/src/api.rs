//! The routes with which clients in other processes use the state machine.
//!
//! [`Api`] works for every state machine that implements [`Queries`] and is wrapped in [`Sessions`].
//! [`raft_actor_protocol::requests`] describes the requests. `raft_actor_client::connect` returns a client
//! for them, and `curl` can send them, too. [`ShardApi`] has the same routes for a sharded application.

mod batch;
mod budget;
mod call;
pub(crate) mod check;
pub(crate) mod format;
mod json_fields;
pub(crate) mod key;
pub(crate) mod requests;
mod route;
mod session;
mod shard_write;
mod shards;
mod unread_forms;
pub(crate) mod uploads;
mod whole_floats;

use std::{borrow::Cow, mem, sync::Arc};

use actix_web::{
    HttpRequest, HttpResponse,
    web::{self, Bytes},
};
use raft_actor::{
    Encoding, Groups, ReadError, WriteError,
    client::Connection,
    node::Node,
    sessions::{SessionLimits, SessionOutput, Sessions},
    state_machine::{BatchStateMachine, Queries, check_command},
    types::{ClusterId, GroupId, NodeId},
};
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    internal::SESSION_PATH,
    requests::{CLUSTER_HEADER, GROUP_HEADER, OpenSession, OpenedSession},
};
use serde::Serialize;

use self::{
    budget::Budget,
    call::{Call, Operation, Replied, Reply, operation},
    check::CommandCheck,
    format::Format,
    key::{KeyHeader, submit_keyed, submit_keyed_to_shard},
    route::{AllowsBatches, FindsLeader, Routes, handler},
    session::{LimitsMax, header},
};
pub use self::{
    session::SessionHeaders,
    shard_write::{ShardHeader, submit_sharded},
    shards::ShardApi,
};
pub use crate::common::failure::Failure;
use crate::{Endpoint, RequestGuard, common::failure::Refusal, nodes::Nodes};

/// The routes for clients; see the [module](self).
pub struct Api<S: BatchStateMachine> {
    shared: Arc<Shared<S>>,
    guard: RequestGuard,
    limits_max: LimitsMax,
    command_check: CommandCheck,
    query_route: fn(Arc<Shared<S>>) -> Operation,
}

struct Shared<S: BatchStateMachine> {
    nodes: Nodes<Sessions<S>>,
    node_id: NodeId,
    cluster_id: ClusterId,
}

/// The body of a request. The error is known only when the handler runs, so that the answer can be JSON.
type Body = Result<Bytes, actix_web::Error>;

type Selected<'a, S> = Cow<'a, Node<Sessions<S>>>;

type Answer = Result<HttpResponse, Failure>;

impl<S: Queries> Api<S> {
    /// Creates the routes of a node, which belongs to the cluster of `endpoint`.
    ///
    /// By default, the routes accept only loopback requests. See [`Api::with_guard`].
    pub fn new(node: &Node<Sessions<S>>, endpoint: &Endpoint) -> Api<S> {
        Api::for_nodes(Nodes::single(node), endpoint)
    }

    /// Creates the routes of every group whose state machine is `Sessions<S>`, including groups that start or
    /// restart later. Each request must name its group in the header [`GROUP_HEADER`].
    pub fn for_all_groups(groups: &Groups, endpoint: &Endpoint) -> Api<S> {
        Api::for_nodes(Nodes::running_in(groups.clone()), endpoint)
    }

    /// Creates the routes of exactly these nodes. Each request must name its group in the header
    /// [`GROUP_HEADER`]. If groups start or restart later, use [`Api::for_all_groups`].
    pub fn for_groups(groups: impl IntoIterator<Item = Node<Sessions<S>>>, endpoint: &Endpoint) -> Api<S> {
        Api::for_nodes(Nodes::listed(endpoint.node, groups), endpoint)
    }

    fn for_nodes(nodes: Nodes<Sessions<S>>, endpoint: &Endpoint) -> Api<S> {
        Api::with_query_route(nodes, endpoint, |shared| operation(shared, query::<S>))
    }
}

impl<S: BatchStateMachine> Api<S> {
    /// Does the same as [`Api::new`] for a state machine without [`Queries`]. Clients can open sessions and
    /// write. A query gets an error.
    pub fn without_queries(node: &Node<Sessions<S>>, endpoint: &Endpoint) -> Api<S> {
        Api::with_query_route(Nodes::single(node), endpoint, |_| refuse_queries())
    }

    fn with_query_route(
        nodes: Nodes<Sessions<S>>,
        endpoint: &Endpoint,
        query_route: fn(Arc<Shared<S>>) -> Operation,
    ) -> Api<S> {
        let shared = Shared { nodes, node_id: endpoint.node, cluster_id: endpoint.cluster_id() };
        Api {
            shared: Arc::new(shared),
            guard: RequestGuard::local(),
            limits_max: LimitsMax::default(),
            command_check: CommandCheck::default(),
            query_route,
        }
    }

    /// Replaces the guard. The default is [`RequestGuard::local`].
    ///
    /// With [`RequestGuard::new`], the routes also answer other machines. Everyone who can reach the port can
    /// then read and write all data, so do this only in a private network.
    pub fn with_guard(mut self, guard: RequestGuard) -> Api<S> {
        self.guard = guard;
        self
    }

    /// Adds a check that sees each command of a remote client after it is decoded, in any encoding, alone
    /// or in a batch. If it returns an error, the client gets that error, and the command reaches no log.
    ///
    /// The check runs on a thread of the server, so it must not block. It does not see the commands that your
    /// own handlers submit. A rule that depends on the state belongs in `apply`.
    pub fn with_command_check(
        mut self,
        check: impl Fn(&HttpRequest, &S::Command) -> Result<(), Failure> + Send + Sync + 'static,
    ) -> Api<S> {
        self.command_check.add::<_, false>(move |request, command| Ok(check(request, command)?));
        self
    }

    /// Sets the highest limits that a client can choose for its session. The routes lower higher ones, except
    /// for `idle_max` and `answers_max` of a named session.
    ///
    /// Default: 100,000 sessions, each with 65,536 outputs and 64 MiB, and any `idle_max`. A client can't
    /// choose a `sessions_max` below its default, because that would evict the sessions of others.
    pub fn with_session_limits_max(mut self, limits: SessionLimits) -> Api<S> {
        self.limits_max = LimitsMax(limits);
        self
    }

    /// Returns the routes for an actix-web application: `App::new().configure(api.routes())`.
    pub fn routes(&self) -> impl FnOnce(&mut web::ServiceConfig) + Clone + use<S> {
        let Api { shared, guard, limits_max, command_check, query_route } = self.clone();
        move |config| {
            command_check.install(config);
            let mut routes = Routes { config, node: shared.node_id };
            let write = operation(shared.clone(), write::<S>);
            let nodes = shared.clone();
            let batches: AllowsBatches = Arc::new(move |it| Ok(nodes.select(it)?.config().client_batches));
            let nodes = shared.clone();
            let leader: FindsLeader = Arc::new(move |it| Ok(nodes.select(it)?.last_known_leader()));
            routes.calls(
                shared.cluster_id,
                &guard,
                batches,
                Some(leader),
                write,
                query_route(shared.clone()),
            );
            routes.post(SESSION_PATH, &guard, handler((shared, limits_max), open_session::<S>));
        }
    }
}

impl<S: BatchStateMachine> Clone for Api<S> {
    fn clone(&self) -> Api<S> {
        Api {
            shared: self.shared.clone(),
            guard: self.guard.clone(),
            limits_max: self.limits_max,
            command_check: self.command_check.clone(),
            query_route: self.query_route,
        }
    }
}

impl<S: BatchStateMachine> Shared<S> {
    /// Returns the node of the group that a request names.
    fn select(&self, request: &HttpRequest) -> Result<Selected<'_, S>, Failure> {
        let named = header(request.headers(), GROUP_HEADER).map_err(invalid)?.map(GroupId);
        Ok(self.nodes.select(named)?)
    }
}

/// Submits a command from a handler of your own, and returns its output. If the request has
/// [`SessionHeaders`], the command is applied only once, however often the client retries.
///
/// # Errors
///
/// The same JSON errors as the routes of [`Api`]. They say whether the command may have been applied.
pub async fn submit<S: BatchStateMachine>(
    node: &Node<Sessions<S>>,
    request: &HttpRequest,
    command: S::Command,
) -> Result<S::Output, Failure> {
    let session = SessionHeaders::read(request.headers()).map_err(invalid)?;
    output_of(write_in(node, session, command, Bytes::new()).await?)
}

/// Does the same as [`submit`] without a request of actix-web, for example for another web framework.
///
/// # Errors
///
/// The same as [`submit`].
pub async fn submit_in<S: BatchStateMachine>(
    node: &Node<Sessions<S>>,
    session: SessionHeaders,
    command: S::Command,
) -> Result<S::Output, Failure> {
    match write_in(node, session, command, Bytes::new()).await? {
        SessionOutput::Output(output) => Ok(output),
        other => Err(unexpected(other)),
    }
}

async fn write_in<S: BatchStateMachine>(
    node: &Node<Sessions<S>>,
    session: SessionHeaders,
    command: S::Command,
    mut received: Bytes,
) -> Result<SessionOutput<S::Output>, Failure> {
    let send = |write| node.write_received(write, mem::take(&mut received));
    let output = session.write_with::<S, _>(checked::<S>(command)?, send).await?;
    Ok(session.explain(node, output).await?)
}

/// Rejects a command that cannot be encoded and decoded. With postcard, a follower would reject it without
/// the reason.
fn checked<S: BatchStateMachine>(command: S::Command) -> Result<S::Command, ApiError> {
    if S::ENCODING == Encoding::Postcard {
        check_command::<S>(&command).map_err(|reason| invalid(reason.to_string()))?;
    }
    Ok(command)
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorKind::Invalid, message)
}

async fn write<S: BatchStateMachine>(shared: Arc<Shared<S>>, call: Call, body: Body) -> Replied {
    let node = shared.select(&call.request)?;
    let (keyed, command, received) = call.write::<S>(body)?;
    let output = match keyed {
        Some(request) => Box::pin(submit_keyed(&node, request, command)).await?,
        None => output_of(write_in(&node, call.session()?, command, received).await?)?,
    };
    Ok(Reply { body: encode_output(call.format, &output)?, leader: None })
}

async fn query<S: Queries>(shared: Arc<Shared<S>>, call: Call, body: Body) -> Replied {
    let node = shared.select(&call.request)?;
    let (consistency, query) = (call.consistency()?, call.query::<S>(body)?);
    let answer = Connection::<S>::query(&*node, consistency, query).await;
    Ok(Reply { body: encode_answer(call.format, answer)?, leader: None })
}

fn refuse_queries() -> Operation {
    let message = "this application serves no queries; implement `Queries`, and call `Service::with_queries`";
    operation(message, async |message, _, _| Err(invalid(message).into()))
}

async fn open_session<S: BatchStateMachine>(
    (shared, limits_max): (Arc<Shared<S>>, LimitsMax),
    request: HttpRequest,
    body: Body,
) -> Answer {
    let (format, node) = (check(&request, shared.cluster_id, shared.node_id)?, shared.select(&request)?);
    let open = limits_max.open_command(open_request(format, &request, body)?).map_err(invalid)?;
    // Unlike `Node::write`, the connection keeps new sessions from evicting each other.
    session_answer(format, shared.cluster_id, Connection::<S>::write(&*node, open).await)
}

/// Returns the format of a request. Fails if the request is meant for another cluster.
fn check(request: &HttpRequest, ours: ClusterId, node: NodeId) -> Result<Format, Failure> {
    check_cluster(request, ours, node)?;
    Format::of(request)
}

fn check_cluster(request: &HttpRequest, ours: ClusterId, node: NodeId) -> Result<(), Failure> {
    match header(request.headers(), CLUSTER_HEADER).map_err(invalid)? {
        Some(theirs) if ClusterId(theirs) != ours => {
            let message = format!(
                "the client uses cluster {theirs}, but node {node} belongs to cluster {ours}; check its \
                 address"
            );
            Err(ApiError::new(ErrorKind::WrongCluster, message).into())
        }
        _ => Ok(()),
    }
}

fn output_of<O>(output: SessionOutput<O>) -> Result<O, Failure> {
    match output {
        SessionOutput::Output(output) => Ok(output),
        other => Err(unexpected(other)),
    }
}

fn encode_output(format: Format, output: &impl Serialize) -> Result<Vec<u8>, Failure> {
    format.encode(output).map_err(|error| {
        let message = format!("the write was applied, but its output can't be written as {format}: {error}");
        ApiError::new(ErrorKind::AnswerGone, message).into()
    })
}

fn query_answer(format: Format, result: Result<impl Serialize, ReadError>) -> Answer {
    Ok(format.response(encode_answer(format, result)?))
}

fn encode_answer(format: Format, result: Result<impl Serialize, ReadError>) -> Result<Vec<u8>, Failure> {
    format.encode(&result?).map_err(|error| {
        let message = format!("the answer can't be written as {format}: {error}; use another encoding");
        ApiError::new(ErrorKind::Unsupported, message).into()
    })
}

fn session_answer<O>(
    format: Format,
    cluster_id: ClusterId,
    result: Result<SessionOutput<O>, WriteError>,
) -> Answer {
    let (session, is_resumed) = match result? {
        SessionOutput::Opened(session) => (session, false),
        SessionOutput::Resumed(session) => (session, true),
        other => return Err(unexpected(other)),
    };
    opened_answer(format, OpenedSession { session, is_resumed, cluster_id })
}

fn open_request(format: Format, request: &HttpRequest, body: Body) -> Result<OpenSession, Failure> {
    format.decode(request, body)
}

fn opened_answer(format: Format, opened: OpenedSession) -> Answer {
    Ok(format.response(format.encode(&opened).map_err(|error| ApiError::new(ErrorKind::Unknown, error))?))
}

/// Returns the error for a command that was refused. Every other output belongs to another kind of command,
/// and can't occur.
fn unexpected<O>(output: SessionOutput<O>) -> Failure {
    match output {
        SessionOutput::Refused(error) => ApiError::from(error).into(),
        _ => {
            ApiError::new(ErrorKind::Unknown, "the state machine has returned the output of another command")
                .into()
        }
    }
}
