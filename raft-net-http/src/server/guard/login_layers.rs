//! The middleware of a server with a login.

use std::{rc::Rc, sync::Arc, time::Duration};

use actix_web::{
    Error, HttpMessage, HttpRequest,
    body::{EitherBody, MessageBody},
    dev::{Service, ServiceRequest, ServiceResponse},
    error::InternalError,
    http::{
        StatusCode,
        header::{HeaderValue, WWW_AUTHENTICATE},
    },
    middleware::Next,
};
use futures_util::FutureExt;
use raft_actor_protocol::CallerRole;
use tokio::time::sleep;

use super::{
    cors,
    login::LoginGate,
    open::{OnlyOpen, steer},
    public::PublicPaths,
    request_key::in_scope,
    revocation,
    routes::declared_role,
};
use crate::{
    common::{close_after::close_after, failure::Refusal},
    peer::endpoint::Endpoint,
};

/// How often a request in progress passes the login again.
const RECHECK_EVERY: Duration = Duration::from_secs(60);

/// Returns the login that a request must pass. Call this before the router runs.
fn gate_of(request: &HttpRequest) -> Option<&Arc<LoginGate>> {
    PublicPaths::of(request)?.login.as_ref()
}

pub(crate) async fn require_login<B: MessageBody + 'static>(
    mut request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<EitherBody<B>>, Error> {
    let Some(gate) = gate_of(request.request()).cloned() else {
        return Ok(next.call(request).await?.map_into_left_body());
    };
    let decision = match cors::preflight(&gate.origins, request.request()) {
        Some(response) => Err(response),
        None => gate.admit(request.request()).await.map_err(Refusal::into_response),
    };
    let caller = match decision {
        Ok(Some(caller)) => caller,
        Ok(None) => {
            request.extensions_mut().insert(OnlyOpen(None));
            return Ok(next.call(request).await?.map_into_left_body());
        }
        Err(mut response) => {
            if response.status() == StatusCode::UNAUTHORIZED {
                response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            let body = request.take_payload();
            let response = response.map_body(|_, text| EitherBody::right(close_after(text, body)));
            return Ok(request.into_response(response));
        }
    };
    let (id, headers) = (caller.id.clone(), request.headers().clone());
    request.extensions_mut().insert(caller);
    let expired = async move {
        sleep(RECHECK_EVERY).await;
        while gate.identify(headers.clone()).await.is_ok_and(|caller| caller.id == id) {
            sleep(RECHECK_EVERY).await;
        }
    };
    let expired = expired.boxed_local().shared();
    revocation::guard_body(&mut request, expired.clone().boxed_local());
    let response = async { Ok(next.call(request).await?.map_into_left_body()) };
    revocation::guard_response(response, (), expired.boxed_local()).await
}

/// The last step before the router, on every server.
pub(crate) fn enter<S, B>(
    request: ServiceRequest,
    service: &S,
    endpoint: &Rc<Endpoint>,
) -> impl Future<Output = Result<ServiceResponse<B>, Error>> + use<S, B>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error>,
{
    let checked: &HttpRequest = request.request();
    steer(checked, || declared_role(checked, CallerRole::Client) != Some(CallerRole::Client));
    in_scope(request, service, endpoint)
}

/// This is outside all other middleware, so that a page can also read their refusals.
pub(crate) fn add_cors_headers<S, B>(
    request: ServiceRequest,
    service: &S,
) -> impl Future<Output = Result<ServiceResponse<B>, Error>> + use<S, B>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error>,
{
    let gate = gate_of(request.request()).filter(|gate| !gate.origins.is_empty());
    let origin = gate.map(|gate| cors::listed(&gate.origins, request.request()).cloned());
    let responding = service.call(request);
    async move {
        match (responding.await, origin) {
            (result, None) => result,
            (Ok(mut response), Some(origin)) => {
                cors::add_to(response.headers_mut(), origin);
                Ok(response)
            }
            (Err(error), Some(origin)) => {
                let mut response = error.error_response();
                cors::add_to(response.headers_mut(), origin);
                Err(InternalError::from_response(error, response).into())
            }
        }
    }
}
