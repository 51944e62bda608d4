//! The middleware of a server with a login.

use std::{sync::Arc, time::Duration};

use actix_web::{
    Error, HttpMessage, HttpRequest, ResponseError,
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
use raft_actor_protocol::{
    ApiError,
    error::{Done, ErrorKind},
};
use tokio::time::sleep;

use super::{cors, login::LoginGate, public::PublicPaths, revocation};
use crate::common::{
    close_after::close_after,
    failure::{Failure, Refusal},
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
            request.extensions_mut().insert(IsAnonymous(gate));
            let response = next.call(request).await?;
            let Err(error) = confirm_route(response.request()) else {
                return Ok(response.map_into_left_body());
            };
            let refusal = Failure(ApiError { done: Done::Maybe, ..error }).error_response();
            return Ok(response.into_response(refusal).map_into_right_body());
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

/// An extension of a request that has skipped the login.
struct IsAnonymous(Arc<LoginGate>);

/// Fails if a request has skipped the login, but has reached a route that needs it. Before its router runs,
/// actix-web names the first route that matches the path, even one for another method. This function is
/// public only for `raft-service`.
pub fn confirm_route(request: &HttpRequest) -> Result<(), ApiError> {
    let gate = request.extensions().get::<IsAnonymous>().map(|it| it.0.clone());
    match gate.and_then(|gate| request.match_pattern().filter(|route| !gate.opens(request, route))) {
        Some(route) => {
            let message =
                format!("an anonymous pattern hides the route {route}; the program must add it earlier");
            Err(ApiError::new(ErrorKind::Unsupported, message))
        }
        None => Ok(()),
    }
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
