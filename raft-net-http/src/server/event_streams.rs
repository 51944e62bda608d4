//! Ends server-sent events at a shutdown. Most have no end of their own, and their clients reconnect.

use std::{pin::Pin, task::Poll, time::Duration};

use actix_web::{
    body::{BodySize, BodyStream, BoxBody, EitherBody, MessageBody},
    dev::ServiceResponse,
    http::header::CONTENT_TYPE,
};
use futures_util::{FutureExt, stream};
use tokio::{sync::watch::Sender, time::sleep};

/// How long a stream continues after the node has stopped, so that it can send its last events.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// A stream ends with this error. With a last chunk, a truncated stream would look complete to its client.
const INTERRUPTED: &str = "the node has stopped, so the server interrupts this event stream";

/// The responses of a server that have the type `text/event-stream`.
#[derive(Default)]
pub(super) struct EventStreams {
    has_stopped: Sender<bool>,
}

impl EventStreams {
    /// Ends the current streams and all later ones, after the grace period.
    pub(super) fn end(&self) {
        self.has_stopped.send_replace(true);
    }

    /// Returns any other response unchanged.
    pub(super) fn track<B: MessageBody + 'static>(
        &self,
        response: ServiceResponse<EitherBody<B>>,
    ) -> ServiceResponse<EitherBody<B>> {
        let has_events = || {
            let kind = response.headers().get(CONTENT_TYPE);
            kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
        };
        if response.response().body().size() != BodySize::Stream || !has_events() {
            return response;
        }
        response.map_body(|_, body| EitherBody::right(self.until_the_end(body.boxed())))
    }

    fn until_the_end(&self, mut body: BoxBody) -> BoxBody {
        let mut has_stopped = self.has_stopped.subscribe();
        let end = async move {
            // An error means that the server is gone.
            let _ = has_stopped.wait_for(|has_stopped| *has_stopped).await;
            sleep(GRACE_PERIOD).await;
        };
        let mut end = Box::pin(end.fuse());
        BoxBody::new(BodyStream::new(stream::poll_fn(move |task| match end.poll_unpin(task) {
            Poll::Ready(()) => Poll::Ready(Some(Err(INTERRUPTED.into()))),
            Poll::Pending => Pin::new(&mut body).poll_next(task),
        })))
    }
}
