//! Request bodies with a timeout and a common memory limit.

use std::{
    cell::RefCell,
    pin::Pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use actix_web::{
    HttpMessage, HttpResponse,
    body::{BodySize, EitherBody, MessageBody},
    dev::{Payload, ServiceRequest, ServiceResponse},
    error::PayloadError,
    http::StatusCode,
};
use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use raft_actor_protocol::{ApiError, error::ErrorKind};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::common::{body_hash::BodyHash, close_after::close_after};

/// The first bytes of each body do not count towards the limit, so that small requests always get through.
const FREE_BYTES: usize = 16 << 10;

/// The default limits are never lower than these.
const TIMEOUT_MIN: Duration = Duration::from_secs(10);
const BUDGET_MIN: usize = 64 << 20;

/// The default timeout begins again after each piece of this size, so that a slow link has enough time.
const PROGRESS_BYTES: usize = 64 << 10;

/// The maximum size of a body on this server. It is application data, so that the guards of single routes
/// find it, too. This type is public only for `raft-service`.
#[derive(Clone, Copy, Debug)]
pub struct BodyBytesMax(pub usize);

impl BodyBytesMax {
    pub(crate) const DEFAULT: BodyBytesMax = BodyBytesMax(2 << 20);
}

/// The limits of a guard. A limit that is `None` follows [`BodyBytesMax`].
#[derive(Clone, Default)]
pub(super) struct Limits {
    pub(super) timeout: Option<Duration>,
    pub(super) bytes_max: Option<usize>,
    pub(super) used: Arc<AtomicUsize>,
}

/// Limits the total memory used by unfinished request bodies.
struct Budget {
    used: Arc<AtomicUsize>,
    max: usize,
}

impl Budget {
    /// Reserves some bytes. Returns false if there are not enough left.
    fn reserve(&self, bytes: usize) -> bool {
        let fits = self.used.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.max;
        if !fits {
            self.release(bytes);
        }
        fits
    }

    fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// A request body that the application may still be reading.
pub(super) struct Body {
    payload: Payload,
    timeout: Duration,
    deadline: Instant,
    /// Whether progress moves the deadline.
    is_renewable: bool,
    received: usize,
    /// How many bytes of the budget this body uses.
    charged: usize,
    budget: Budget,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unfinished,
    /// The application has accepted the request as a stream, so the limits no longer apply.
    Streaming,
    Finished,
    TimedOut,
    OverBudget,
    /// This body alone exceeds the budget, so a retry can't help.
    TooLarge,
}

impl Body {
    /// Replaces the body of a request with a limited one. Returns `None` if the request has no body.
    pub(super) fn guard(request: &mut ServiceRequest, limits: &Limits) -> Option<Rc<RefCell<Body>>> {
        let mut payload = request.take_payload();
        // The client API hashes its bodies itself.
        let is_own = request.path().starts_with("/raft/v1/");
        let hash = if is_own { None } else { BodyHash::watch(request.request(), &mut payload) };
        if matches!(payload, Payload::None) {
            hash.inspect(|hash| hash.set(&[]));
            return None;
        }
        let largest: usize = request.app_data::<BodyBytesMax>().map_or(0, |bytes| bytes.0);
        let timeout = limits.timeout.unwrap_or(TIMEOUT_MIN.max(Duration::from_secs(largest as u64 >> 20)));
        let max = limits.bytes_max.unwrap_or(BUDGET_MIN.max(largest.saturating_mul(2)));
        let body = Rc::new(RefCell::new(Body {
            payload,
            timeout,
            deadline: Instant::now() + timeout,
            is_renewable: limits.timeout.is_none(),
            received: 0,
            charged: 0,
            budget: Budget { used: limits.used.clone(), max },
            state: State::Unfinished,
        }));
        let pieces = Reader { body: body.clone(), timer: None };
        request.set_payload(Payload::Stream { payload: Box::pin(pieces.fuse()) });
        Some(body)
    }

    /// Completes the response to a request.
    pub(super) fn finish<B: MessageBody + 'static>(
        body: Rc<RefCell<Body>>,
        answer: ServiceResponse<B>,
    ) -> ServiceResponse<EitherBody<B>> {
        let Body { state, timeout, budget: Budget { max, .. }, .. } = *body.borrow();
        let (status, kind, reason) = match state {
            State::Finished => return answer.map_into_left_body(),
            State::Unfinished | State::Streaming => {
                // The response decides, because every client can claim an upgrade in its request.
                if is_stream(&answer) {
                    let mut body = body.borrow_mut();
                    body.state = State::Streaming;
                    body.release();
                }
                return answer.map_body(|_, answer| EitherBody::right(close_after(answer, body)));
            }
            State::TimedOut => (
                StatusCode::REQUEST_TIMEOUT,
                ErrorKind::Invalid,
                format!("the request body was not complete after {timeout:?}\n"),
            ),
            State::OverBudget => (
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorKind::Unavailable,
                "too many large requests are being received; try again later\n".to_owned(),
            ),
            State::TooLarge => (
                StatusCode::PAYLOAD_TOO_LARGE,
                ErrorKind::TooLarge,
                format!(
                    "the request body is larger than {max} bytes; send less, or raise the node's limit\n"
                ),
            ),
        };
        // Without `done`, a client assumes that a write may have been applied.
        let refusal = HttpResponse::build(status).json(ApiError::new(kind, reason.trim_end()).body());
        answer.into_response(refusal.map_body(|_, answer| EitherBody::right(close_after(answer, body))))
    }

    fn receive(&mut self, piece: Option<Result<Bytes, PayloadError>>) -> Option<Result<Bytes, PayloadError>> {
        let Some(Ok(bytes)) = &piece else {
            self.state = State::Finished;
            self.release();
            return piece;
        };
        if self.state == State::Streaming {
            return piece;
        }
        if self.is_renewable && self.received % PROGRESS_BYTES + bytes.len() >= PROGRESS_BYTES {
            self.deadline = Instant::now() + self.timeout;
        }
        self.received += bytes.len();
        let due = self.received.saturating_sub(FREE_BYTES) - self.charged;
        if !self.budget.reserve(due) {
            let fits_alone: bool = self.charged + due <= self.budget.max;
            return self.fail(if fits_alone { State::OverBudget } else { State::TooLarge });
        }
        self.charged += due;
        piece
    }

    fn fail(&mut self, state: State) -> Option<Result<Bytes, PayloadError>> {
        self.state = state;
        self.release();
        Some(Err(PayloadError::Incomplete(None)))
    }

    fn release(&mut self) {
        self.budget.release(std::mem::take(&mut self.charged));
    }
}

/// Returns whether a response accepts a WebSocket, or is a successful one of unknown length.
fn is_stream(response: &ServiceResponse<impl MessageBody>) -> bool {
    response.status() == StatusCode::SWITCHING_PROTOCOLS
        || response.status().is_success() && response.response().body().size() == BodySize::Stream
}

/// The body as the application reads it. When the application drops it, its bytes no longer count.
struct Reader {
    body: Rc<RefCell<Body>>,
    /// Most bodies arrive with their headers, and need no timer.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Stream for Reader {
    type Item = Result<Bytes, PayloadError>;

    fn poll_next(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Reader { body, timer } = self.get_mut();
        let mut body = body.borrow_mut();
        match body.payload.poll_next_unpin(task) {
            Poll::Ready(piece) => Poll::Ready(body.receive(piece)),
            Poll::Pending if body.state == State::Streaming => Poll::Pending,
            Poll::Pending => {
                let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(body.deadline)));
                if timer.deadline() != body.deadline {
                    timer.as_mut().reset(body.deadline);
                }
                ready!(timer.poll_unpin(task));
                Poll::Ready(body.fail(State::TimedOut))
            }
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.body.borrow_mut().release();
    }
}
