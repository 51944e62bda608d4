//! Streams a response to a client of HTTP/1.0, such as nginx by default. actix-web would send chunks, which
//! that version lacks.

use actix_web::{
    Error,
    body::{BodySize, MessageBody},
    dev::{Service, ServiceRequest, ServiceResponse},
    http::{ConnectionType, Version},
};
use futures_util::TryFutureExt;

/// The middleware. The end of the connection then marks the end of the body.
pub(super) fn avoid_chunks<S, B>(
    request: ServiceRequest,
    service: &S,
) -> impl Future<Output = Result<S::Response, Error>> + use<S, B>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error>,
    B: MessageBody,
{
    let is_old = request.version() == Version::HTTP_10;
    service.call(request).map_ok(move |mut response| {
        if is_old && response.response().body().size() == BodySize::Stream {
            let head = response.response_mut().head_mut();
            head.no_chunking(true);
            head.set_connection_type(ConnectionType::Close);
        }
        response
    })
}
