//! Turns the panic of a handler into an error response. Otherwise, the client would see only a closed
//! connection, as if the node had died.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use actix_web::{
    Error, HttpResponse, ResponseError,
    dev::{Service, ServiceRequest},
    error::InternalError,
    http::{ConnectionType, Method},
};
use futures_util::FutureExt;
use raft_actor::internal::panic_message;
use raft_actor_protocol::{ApiError, error::ErrorKind};

use crate::common::{failure::Failure, log_writer::PANIC_CHARS_MAX};

/// The text of a panic can contain secrets, so only the log has it.
const PANICKED: &str = "the handler of this request has panicked; see the log of the node";

/// The middleware.
pub(super) fn catch_panics<S: Service<ServiceRequest, Error = Error>>(
    request: ServiceRequest,
    service: &S,
) -> impl Future<Output = Result<S::Response, Error>> + use<S> {
    // The router panics if the request itself has a clone.
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let responding = catch_unwind(AssertUnwindSafe(|| service.call(request)));
    async move {
        let response = match responding {
            Ok(responding) => AssertUnwindSafe(responding).catch_unwind().await,
            Err(panic) => Err(panic),
        };
        response.unwrap_or_else(|panic| Err(report(&method, uri.path(), &*panic)))
    }
}

/// Logs a panic, and returns the error for the client.
pub(crate) fn report_panic(method: &Method, path: &str, panic: &(dyn Any + Send)) -> Failure {
    let text = format!("{:.PANIC_CHARS_MAX$}", panic_message(panic));
    tracing::error!(%method, path, panic = text, "a handler has panicked");
    // The handler may have submitted a write.
    Failure(ApiError::new(ErrorKind::Unknown, PANICKED))
}

fn report(method: &Method, path: &str, panic: &(dyn Any + Send)) -> Error {
    let mut response: HttpResponse = report_panic(method, path, panic).error_response();
    response.head_mut().set_connection_type(ConnectionType::Close);
    InternalError::from_response(PANICKED, response).into()
}
