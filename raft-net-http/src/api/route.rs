//! Mounts the routes of the client API.
//!
//! actix-web generates much code for each type of handler. All routes here have the same one, so an
//! application does not compile that code again.

use std::sync::Arc;

use actix_web::{
    HttpRequest, HttpResponse, Resource, Route,
    error::InternalError,
    guard,
    http::header::{HeaderName, HeaderValue},
    middleware::DefaultHeaders,
    web,
};
use futures_util::future::LocalBoxFuture;
use raft_actor::types::{ClusterId, NodeId};
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    internal::{IS_LEADER_PATH, QUERY_PATH, WRITE_PATH, batch::BATCHES_HEADER},
    requests::{FORWARDS_TO_HEADER, FROM_HEADER},
};

use super::{
    Answer, Body, Budget, Failure, Format, KeyHeader, batch,
    call::{Call, Operation},
    check_cluster, query_answer, unread_forms,
};
use crate::{RequestGuard, common::head::get_or_head};

pub(super) type Handler = Arc<dyn Fn(HttpRequest, Body) -> LocalBoxFuture<'static, Answer> + Send + Sync>;

/// Returns a handler that passes `shared` to each call of `handle`.
pub(super) fn handler<T: Clone + Send + Sync + 'static, F: Future<Output = Answer> + 'static>(
    shared: T,
    handle: impl Fn(T, HttpRequest, Body) -> F + Send + Sync + 'static,
) -> Handler {
    Arc::new(move |request, body| Box::pin(handle(shared.clone(), request, body)))
}

/// Returns the setting `client_batches` of the node that a request is for.
pub(super) type AllowsBatches = Arc<dyn Fn(&HttpRequest) -> Result<bool, Failure> + Send + Sync>;

/// Returns the leader of the group that a request is for. With shards, each reply names its own leader.
pub(super) type FindsLeader = Arc<dyn Fn(&HttpRequest) -> Result<Option<NodeId>, Failure> + Send + Sync>;

/// Adds routes whose responses name the node.
pub(super) struct Routes<'a> {
    pub(super) config: &'a mut web::ServiceConfig,
    pub(super) node: NodeId,
}

impl Routes<'_> {
    /// Adds the routes for writes and queries. Each accepts single requests and batches.
    pub(super) fn calls(
        &mut self,
        cluster: ClusterId,
        callers: &RequestGuard,
        allows_batches: AllowsBatches,
        leader: Option<FindsLeader>,
        write: Operation,
        query: Operation,
    ) {
        let node = self.node;
        if let Some(leader) = leader.clone() {
            let is_leader = move |leader: FindsLeader, request: HttpRequest, _| async move {
                check_cluster(&request, cluster, node)?;
                query_answer(Format::Json, Ok(leader(&request)? == Some(node)))
            };
            self.get(IS_LEADER_PATH, callers, handler(leader, is_leader));
        }
        for (path, limits, operation, leader) in
            [(WRITE_PATH, batch::WRITES, write, leader), (QUERY_PATH, batch::QUERIES, query, None)]
        {
            let allows_batches = allows_batches.clone();
            let handle = move |request: HttpRequest, body: Body| {
                let (operation, allows_batches) = (operation.clone(), allows_batches(&request));
                let leader = leader.as_ref().and_then(|find| find(&request).ok()?).filter(|it| *it != node);
                async move {
                    let announces = !matches!(allows_batches, Ok(false));
                    let answer = match check_cluster(&request, cluster, node) {
                        Ok(()) => serve(&operation, limits, allows_batches, request, body).await,
                        Err(failure) => Err(failure),
                    };
                    let mut response = answer.unwrap_or_else(HttpResponse::from_error);
                    if announces {
                        let name = const { HeaderName::from_static(BATCHES_HEADER) };
                        response.headers_mut().insert(name, HeaderValue::from_static("1"));
                    }
                    if let Some(NodeId(leader)) = leader {
                        let name = const { HeaderName::from_static(FORWARDS_TO_HEADER) };
                        response.headers_mut().insert(name, leader.into());
                    }
                    response
                }
            };
            self.add(web::resource(path).post(handle), callers);
        }
    }

    pub(super) fn post(&mut self, path: &str, callers: &RequestGuard, handler: Handler) {
        let handle = move |request: HttpRequest, body: Body| handler(request, body);
        self.add(web::resource(path).post(handle), callers);
    }

    /// The handler gets an empty body, and does not wait for the real one.
    pub(super) fn post_without_body(&mut self, path: &str, callers: &RequestGuard, handler: Handler) {
        self.add(web::resource(path).route(without_body(web::post(), handler)), callers);
    }

    /// Leaves POST requests to a later route with the same path.
    pub(super) fn get(&mut self, path: &str, callers: &RequestGuard, handler: Handler) {
        let resource = web::resource(path).guard(guard::Not(guard::Post()));
        self.add(resource.route(without_body(get_or_head(), handler)), callers);
    }

    fn add(&mut self, resource: Resource, callers: &RequestGuard) {
        let headers = DefaultHeaders::new().add((FROM_HEADER, self.node.to_string()));
        self.config.service(resource.wrap(headers).wrap(callers.clone()));
    }
}

async fn serve(
    operation: &Operation,
    limits: batch::Limits,
    allows_batches: Result<bool, Failure>,
    request: HttpRequest,
    body: Body,
) -> Answer {
    let format = match Format::of(&request) {
        Ok(format) => format,
        Err(unknown) => {
            let format = batch::format_of(&request).ok_or(unknown)?;
            if !allows_batches? {
                let message = "the setting `client_batches` is off; send each item as a single request";
                return Err(ApiError::new(ErrorKind::ContentType, message).into());
            }
            return Box::pin(batch::serve(operation, limits, format, request, body)).await;
        }
    };
    let bytes = body.as_ref().cloned().unwrap_or_default();
    let (budget, key) = (Budget::reserved_for(&request, bytes.len()).await?, KeyHeader::of(&request));
    let call = Call { request: request.clone(), format, item: None, budget, key };
    let refusal = match operation(call, body).await {
        Ok(reply) => return Ok(reply.into_response(format)),
        Err(refusal) => refusal,
    };
    if refusal.is_undecodable {
        unread_forms::check(&request, format.is_json(), &bytes)?;
    }
    // Middleware can log the error that a response has.
    let response = refusal.clone().into_response();
    Ok(match refusal.reason {
        None => {
            let mut logged = HttpResponse::from_error(Failure(refusal.error));
            *logged.headers_mut() = response.headers().clone();
            logged
        }
        Some(_) => HttpResponse::from_error(InternalError::from_response(refusal.error, response)),
    })
}

fn without_body(route: Route, handler: Handler) -> Route {
    route.to(move |request: HttpRequest| handler(request, Ok(web::Bytes::new())))
}
