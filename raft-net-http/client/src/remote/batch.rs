//! Sends one batch, and passes each result to its caller when it arrives.

use std::{future::poll_fn, mem, pin::pin, task::Poll, time::Duration};

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::{StatusCode, body::Incoming};
use raft_actor::Encoding;
use raft_actor_protocol::{
    ApiError,
    error::{Done, ErrorKind},
    internal::{
        QUERY_PATH,
        batch::{MESSAGE_PACK_BATCH, POSTCARD_BATCH, ResultHead, read_frame},
    },
};
use tokio::{sync::oneshot, time::timeout};

use super::{Failure, RemoteNode, failure_in, is_success};

/// How long the end of a response may take after its last result. Only then is the connection reusable.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// What a caller learns about its item. If it learns nothing, the outcome is unknown.
#[derive(Clone)]
pub(super) enum Delivery {
    Success {
        body: Bytes,
        leader: Option<u64>,
    },
    Failure(Failure),
    /// The item had no effect, and may succeed as a single request.
    SendAlone,
}

/// A call that waits for its delivery. It gets its request back, because a clone would allocate.
pub(super) struct Caller {
    pub(super) request: Bytes,
    pub(super) sender: oneshot::Sender<(Delivery, Bytes)>,
}

impl Caller {
    pub(super) fn deliver(self, delivery: Delivery) {
        let _ = self.sender.send((delivery, self.request));
    }
}

/// Why a node or a proxy has refused a whole batch.
pub(super) enum Refusal {
    TooLarge,
    Other,
}

pub(super) struct Batch {
    pub(super) encoding: Encoding,
    pub(super) body: Vec<u8>,
    /// `None` once the caller has its result.
    pub(super) callers: Vec<Option<Caller>>,
}

fn content_type(encoding: Encoding) -> &'static str {
    if encoding == Encoding::MessagePack { MESSAGE_PACK_BATCH } else { POSTCARD_BATCH }
}

/// Sends an empty batch, so that a refusal leaves no write with an unknown outcome.
pub(super) async fn accepts_batches(node: &RemoteNode, path: &str, encoding: Encoding) -> bool {
    let response = node.post(path, node.headers(), content_type(encoding), Bytes::new()).await;
    response.is_ok_and(|response| is_success(&response, content_type(encoding)))
}

impl Batch {
    /// Calls `answered` when the response begins, or the request fails.
    ///
    /// Calls `refused` before the callers learn of a refusal, so that their retries avoid the next one.
    pub(super) async fn send(
        mut self,
        node: &RemoteNode,
        path: &str,
        answered: impl FnOnce(),
        refused: impl Fn(Refusal),
    ) {
        let Some(delivery) = self.exchange(node, path, answered, refused).await else { return };
        for caller in self.callers.into_iter().flatten() {
            caller.deliver(delivery.clone());
        }
    }

    /// Returns the delivery for all callers if the request fails as a whole.
    async fn exchange(
        &mut self,
        node: &RemoteNode,
        path: &str,
        answered: impl FnOnce(),
        refused: impl Fn(Refusal),
    ) -> Option<Delivery> {
        let format = content_type(self.encoding);
        let request = node.post(path, node.headers(), format, mem::take(&mut self.body).into());
        let response = self.while_awaited(request).await;
        answered();
        let response = match response? {
            Ok(response) => response,
            Err(failure) => {
                // A proxy can also refuse a request by closing the connection.
                if matches!(failure, Failure::Broken) {
                    refused(Refusal::Other);
                }
                return Some(Delivery::Failure(failure));
            }
        };
        if is_success(&response, format) {
            self.deliver(path, response.into_body(), refused).await;
            return None;
        }
        let status = response.status();
        let body = self.while_awaited(response.into_body().collect()).await?;
        let delivery = match failure_in(path, status, &body.unwrap_or_default().to_bytes()) {
            // Single requests would only add to the load.
            busy @ Failure::Answer(ApiError {
                error: ErrorKind::Overloaded | ErrorKind::Unavailable, ..
            }) => return Some(Delivery::Failure(busy)),
            _ if matches!(status.as_u16(), 408 | 429 | 502..=504) => {
                return Some(Delivery::Failure(Failure::Broken));
            }
            Failure::Answer(ApiError { done: Done::No, .. }) => Delivery::SendAlone,
            _ if path == QUERY_PATH => Delivery::SendAlone,
            // A proxy may have passed the writes on, so the client must count this attempt.
            _ => Delivery::Failure(Failure::NoNode(status)),
        };
        refused(if status == StatusCode::PAYLOAD_TOO_LARGE { Refusal::TooLarge } else { Refusal::Other });
        Some(delivery)
    }

    /// Returns `None` if the response breaks off, is malformed, or has no caller left.
    async fn deliver(&mut self, path: &str, mut response: Incoming, refused: impl Fn(Refusal)) -> Option<()> {
        let mut received = BytesMut::new();
        while self.callers.iter().any(Option::is_some) {
            received.extend_from_slice(self.while_awaited(response.frame()).await??.ok()?.data_ref()?);
            while let Some((ResultHead { index, is_error, leader }, content)) = read_frame(&received).ok()? {
                let body = received.split_to(content.end).freeze().slice(content);
                let delivery = match is_error {
                    true => match failure_in(path, StatusCode::INTERNAL_SERVER_ERROR, &body) {
                        Failure::Answer(ApiError { error: ErrorKind::TooLarge, .. })
                            if path == QUERY_PATH =>
                        {
                            // The node would compute every later large result twice, too.
                            refused(Refusal::Other);
                            Delivery::SendAlone
                        }
                        failure => Delivery::Failure(failure),
                    },
                    false => Delivery::Success { body, leader },
                };
                self.callers.get_mut(index)?.take()?.deliver(delivery);
            }
        }
        timeout(END_TIMEOUT, response.frame()).await.ok().map(drop)
    }

    /// Returns `None` once all callers have given up. So their timeouts also end the request.
    async fn while_awaited<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        poll_fn(|task| {
            if let Poll::Ready(output) = future.as_mut().poll(task) {
                return Poll::Ready(Some(output));
            }
            // `poll_closed` alone would use up tokio's budget before it reaches the last caller.
            let mut waiting = self.callers.iter_mut().flatten().filter(|caller| !caller.sender.is_closed());
            if waiting.any(|it| it.sender.poll_closed(task).is_pending()) {
                Poll::Pending
            } else {
                Poll::Ready(None)
            }
        })
        .await
    }
}
