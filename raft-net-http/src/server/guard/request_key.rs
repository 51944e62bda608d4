//! Runs a handler in the scope of its [`CurrentRequest`], so that its writes find the idempotency key.

use std::{rc::Rc, sync::atomic::Ordering};

use actix_web::{
    Error, HttpMessage, HttpRequest,
    dev::{Service, ServiceRequest, ServiceResponse},
    error::InternalError,
};
use raft_actor::internal::ProblemKind;
use raft_actor_protocol::requests::IDEMPOTENCY_KEY_HEADER;

use super::{open::OnlyOpen, public::PublicPaths};
use crate::{
    auth::{caller::is_reserved, logged_in::LoggedIn},
    common::current_request::{CurrentRequest, KeyOwner, RequestKey},
    peer::endpoint::Endpoint,
};

const IGNORED: &str = "A request with the header Idempotency-Key has succeeded without a write, while a task \
                       without a request has written. If the handler has spawned that task, a retry is \
                       applied again. Clone the `Service` itself before `spawn`, not an `Arc` around it.";

/// Call this after the login, and before the router.
pub(super) fn in_scope<S, B>(
    request: ServiceRequest,
    service: &S,
    endpoint: &Rc<Endpoint>,
) -> impl Future<Output = Result<ServiceResponse<B>, Error>> + use<S, B>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error>,
{
    let current = CurrentRequest::new(key_of(request.request()));
    let other_writes = |endpoint: &Endpoint| endpoint.writes_without_request.load(Ordering::Relaxed);
    let watched: Option<(Rc<Endpoint>, u64)> = (current.key.is_some() && !is_reserved(request.path()))
        .then(|| (endpoint.clone(), other_writes(endpoint)));
    let responding = service.call(request);
    CurrentRequest::scope(Some(current.clone()), async move {
        // actix-web would convert the error of a middleware outside of this scope.
        let response = responding.await.map_err(|error| match current.has_written() {
            true => {
                let response = error.error_response();
                InternalError::from_response(error, response).into()
            }
            false => error,
        })?;
        if let Some((endpoint, before)) = watched
            && !current.has_written()
            && response.status().is_success()
            && other_writes(&endpoint) != before
        {
            endpoint.warn(ProblemKind::KeyIsIgnored, IGNORED);
        }
        Ok(response)
    })
}

fn key_of(request: &HttpRequest) -> Option<RequestKey> {
    // `get_all` would parse and allocate the name for each request.
    let headers = request.headers().iter().filter(|(name, _)| *name == IDEMPOTENCY_KEY_HEADER);
    let mut values = headers.map(|(_, value)| value.clone());
    let values = [Some(values.next()?), values.next()];
    let user = request.extensions().get::<LoggedIn>().map(|it| it.id.clone());
    let is_open: bool = matches!(request.extensions().get(), Some(OnlyOpen(None)));
    let owner = match user {
        Some(id) => KeyOwner::User(id),
        None if is_open || PublicPaths::of(request).is_some() => KeyOwner::Nobody,
        None => KeyOwner::Trusted,
    };
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let (writes, extracted_after) = Default::default();
    Some(RequestKey { values, method, uri, owner, writes, extracted_after })
}
