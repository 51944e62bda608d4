//! Keeps connections free for peers and probes, however many clients connect.
//!
//! Only its request shows who has opened a connection, so the server never stops accepting. Once all client
//! slots are taken, a new connection is a *spare* one. Peers and probes may use it. A client gets status 503,
//! and the connection is closed. If spare connections without a request pile up, the oldest ones are closed.

use std::{
    cell::Cell,
    collections::BTreeMap,
    os::fd::{AsFd, OwnedFd},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use actix_web::{
    Error, HttpMessage, ResponseError,
    body::EitherBody,
    dev::{Service, ServiceRequest, ServiceResponse},
    http::{
        ConnectionType, StatusCode,
        header::{HeaderValue, RETRY_AFTER},
    },
    rt::net::TcpStream,
};
use futures_util::future::{Either, LocalBoxFuture, ready};
use raft_actor_protocol::{ApiError, error::ErrorKind};
use rustix::net::{Shutdown, shutdown};
use tokio::time::{Instant, sleep};

use crate::{
    common::{close_after::close_after, failure::Failure},
    peer::handshake::{LINK_PATH, REQUEST_PATH},
};

const LOG_TARGET: &str = "raft_net_http::connections";

/// The routes that show whether and why a node is overloaded. Their responses are short.
const PROBES: [&str; 7] =
    ["/livez", "/readyz", "/health", "/metrics", "/raft/v1/status", "/raft/v1/cluster", "/raft/v1/groups"];

/// How long a spare connection stays open in any case, so that its worker can read the request.
const GRACE_PERIOD: Duration = Duration::from_millis(20);

/// How often to log that the node refuses clients.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The connections of one server. Its workers share this value.
pub(crate) struct Admission {
    clients_max: usize,
    spare_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    clients: usize,
    /// The spare connections that serve a probe or a request of a peer.
    requests: usize,
    /// The spare connections that may be closed, oldest first. Each has a copy of its socket for that.
    waiting: BTreeMap<u64, (Instant, OwnedFd)>,
    next_number: u64,
    warned: Option<Instant>,
}

/// The place of a connection. It is part of the connection's data, so it is dropped with the connection.
pub(crate) struct Ticket {
    admission: Arc<Admission>,
    place: Cell<Place>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Client,
    Waiting(u64),
    Request,
    /// The endpoint limits the number of links.
    Link,
}

impl Admission {
    /// A server that is only for peers has no client slots.
    pub(super) fn new(clients_max: usize, spare_max: usize) -> Arc<Admission> {
        Arc::new(Admission { clients_max, spare_max, state: Mutex::default() })
    }

    /// Registers a new connection. Call this on its worker.
    pub(super) fn enter(self: &Arc<Admission>, stream: &TcpStream) -> Ticket {
        let ticket = |place: Place| Ticket { admission: self.clone(), place: Cell::new(place) };
        let mut state: MutexGuard<'_, State> = self.lock();
        if state.clients < self.clients_max {
            state.clients += 1;
            return ticket(Place::Client);
        }
        let number: u64 = state.next_number;
        state.next_number += 1;
        // Without a copy, the connection stays open until the server's timeout for the request.
        if let Ok(socket) = stream.as_fd().try_clone_to_owned() {
            state.waiting.insert(number, (Instant::now(), socket));
        }
        if state.waiting.len() > self.waiting_max() {
            let admission: Arc<Admission> = self.clone();
            tokio::spawn(async move {
                sleep(GRACE_PERIOD).await;
                admission.close_oldest();
            });
        }
        ticket(Place::Waiting(number))
    }

    /// Waiting connections get a quarter of the spare ones, and requests get half. The rest is for links.
    fn waiting_max(&self) -> usize {
        self.spare_max / 4
    }

    fn close_oldest(&self) {
        let mut state: MutexGuard<'_, State> = self.lock();
        while state.waiting.len() > self.waiting_max()
            && let Some(oldest) = state.waiting.first_entry()
            && oldest.get().0.elapsed() >= GRACE_PERIOD
        {
            // An error means that the client has already closed the connection.
            let _ = shutdown(oldest.remove().1, Shutdown::Both);
        }
    }

    fn refusal(&self) -> Failure {
        let message: String = match self.clients_max {
            0 => "too many requests are in progress on the port for peers".to_owned(),
            clients => format!("this node has reached its limit of {clients} client connections"),
        };
        let mut state: MutexGuard<'_, State> = self.lock();
        if state.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            state.warned = Some(Instant::now());
            drop(state);
            tracing::warn!(target: LOG_TARGET, "{message}; close some, or raise the limit on open files");
        }
        Failure(ApiError::new(ErrorKind::Unavailable, format!("{message}; retry later, or use another node")))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it holds this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn release(&mut self, place: Place) {
        match place {
            Place::Client => self.clients -= 1,
            Place::Waiting(number) => drop(self.waiting.remove(&number)),
            Place::Request => self.requests -= 1,
            Place::Link => {}
        }
    }
}

impl Ticket {
    /// Moves a spare connection to the place for its request. Returns that place, if there is one.
    fn place_for(&self, path: &str) -> Option<Place> {
        if self.place.get() == Place::Client {
            return Some(Place::Client);
        }
        let Admission { clients_max, spare_max, .. } = *self.admission;
        // The server for peers has no other routes, and responds to any other path at once.
        let is_short: bool = path == REQUEST_PATH || PROBES.contains(&path) || clients_max == 0;
        let mut state: MutexGuard<'_, State> = self.admission.lock();
        let place: Place = if state.clients < clients_max {
            state.clients += 1;
            Place::Client
        } else if path == LINK_PATH {
            Place::Link
        } else if is_short && state.requests < spare_max / 2 {
            state.requests += 1;
            Place::Request
        } else {
            return None;
        };
        state.release(self.place.replace(place));
        Some(place)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.admission.lock().release(self.place.get());
    }
}

type Response<B> = ServiceResponse<EitherBody<B>>;

/// The middleware that applies the [`Ticket`] of a connection.
pub(super) fn admit<S, B>(
    mut request: ServiceRequest,
    service: &S,
) -> Either<S::Future, LocalBoxFuture<'static, Result<Response<B>, Error>>>
where
    S: Service<ServiceRequest, Response = Response<B>, Error = Error>,
    S::Future: 'static,
    B: 'static,
{
    let Some(ticket) = request.conn_data::<Ticket>() else { return Either::Left(service.call(request)) };
    let responding: LocalBoxFuture<'static, _> = match ticket.place_for(request.path()) {
        Some(Place::Client) => return Either::Left(service.call(request)),
        Some(_) => Box::pin(service.call(request)),
        None => {
            let mut refusal = ticket.admission.refusal().error_response();
            refusal.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            let body = request.take_payload();
            let refusal = refusal.map_body(|_, text| EitherBody::right(close_after(text, body)));
            Box::pin(ready(Ok(request.into_response(refusal))))
        }
    };
    Either::Right(Box::pin(async {
        let mut response: Response<B> = responding.await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
        }
        Ok(response)
    }))
}
