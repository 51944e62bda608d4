//! Closes a connection whose request body is unfinished.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use actix_web::body::{BodySize, BoxBody, MessageBody};
use bytes::Bytes;

/// Makes the server close the connection after this response if the request body is not complete.
///
/// This works only if the request body is not dropped before the response has been sent. Otherwise, the
/// server reads and discards a chunked body to its end, which may never come.
pub(crate) fn close_after(answer: impl MessageBody + 'static, request_body: impl Unpin + 'static) -> BoxBody {
    BoxBody::new(Answer { body: answer.boxed(), _request_body: request_body })
}

struct Answer<R> {
    body: BoxBody,
    _request_body: R,
}

impl<R: Unpin + 'static> MessageBody for Answer<R> {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        match self.body.size() {
            // If the response has no body, the server drops this value, and the request body in it, before
            // the response is sent. An empty body prevents this.
            BodySize::None => BodySize::Sized(0),
            size => size,
        }
    }

    fn poll_next(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.get_mut().body).poll_next(task)
    }
}
