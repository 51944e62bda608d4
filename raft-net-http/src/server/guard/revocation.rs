//! Ends a request whose token is revoked while it is in progress.

use std::{
    error::Error,
    pin::Pin,
    task::{Context, Poll},
};

use actix_web::{
    HttpMessage, ResponseError,
    body::{BodySize, BoxBody, EitherBody, MessageBody},
    dev::{Payload, ServiceRequest, ServiceResponse},
    error::{InternalError, PayloadError},
};
use bytes::Bytes;
use futures_util::{StreamExt, future::LocalBoxFuture, stream};
use raft_actor_protocol::{ApiError, error::ErrorKind};

use crate::common::{close_after::close_after, failure::Failure};

const REVOKED: &str = "the token of this request was revoked";

/// Makes the request body fail after the revocation. The application may read it in another task, which the
/// end of the response does not reach while the client refuses to read.
pub(super) fn guard_body(request: &mut ServiceRequest, revoked: LocalBoxFuture<'static, ()>) {
    let mut payload: Payload = request.take_payload();
    if matches!(payload, Payload::None) {
        return;
    }
    let mut revoked = Some(revoked);
    let pieces = stream::poll_fn(move |task| match revoked.as_mut().map(|it| it.as_mut().poll(task)) {
        Some(Poll::Pending) => payload.poll_next_unpin(task),
        Some(Poll::Ready(())) => {
            revoked = None;
            Poll::Ready(Some(Err(PayloadError::Incomplete(None))))
        }
        None => Poll::Ready(None),
    });
    request.set_payload(Payload::Stream { payload: Box::pin(pieces) });
}

/// Drops the handler or the response body after the revocation, as if the client had disconnected.
pub(super) async fn guard_response<B: MessageBody + 'static>(
    response: impl Future<Output = Result<ServiceResponse<EitherBody<B>>, actix_web::Error>>,
    request_body: impl Unpin + 'static,
    mut revoked: LocalBoxFuture<'static, ()>,
) -> Result<ServiceResponse<EitherBody<B>>, actix_web::Error> {
    let response: ServiceResponse<EitherBody<B>> = tokio::select! {
        biased;
        response = response => response?,
        () = &mut revoked => {
            // Status 401 would claim that nothing was done, but the handler may have submitted a write.
            let failure: Failure = Failure(ApiError::new(ErrorKind::Unknown, REVOKED));
            let response = failure.error_response().map_body(|_, body| close_after(body, request_body));
            return Err(InternalError::from_response(REVOKED, response).into());
        }
    };
    Ok(response.map_body(|_, body| {
        EitherBody::right(BoxBody::new(Revocable { body: body.boxed(), revoked: Some(revoked) }))
    }))
}

struct Revocable {
    body: BoxBody,
    /// `None` after the revocation.
    revoked: Option<LocalBoxFuture<'static, ()>>,
}

impl MessageBody for Revocable {
    type Error = Box<dyn Error>;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let this: &mut Revocable = self.get_mut();
        if this.revoked.as_mut().is_some_and(|revoked| revoked.as_mut().poll(task).is_pending()) {
            return Pin::new(&mut this.body).poll_next(task);
        }
        this.revoked = None;
        // An error closes the connection, so a truncated backup does not look complete.
        Poll::Ready(Some(Err(REVOKED.into())))
    }
}
