//! Keeps connections free for peers and probes, however many clients connect.
//!
//! Only its request shows who has opened a connection, so the server never stops accepting. Once all client
//! slots are taken, a new connection is a *spare* one. Peers and probes may use it. A client gets status 503,
//! and the connection is closed. If spare connections without a request pile up, the oldest ones are closed.
//!
//! Clients can cause requests between nodes, and some of those last. So each [`Purpose`] has its own limit.
//!
//! Requests for public routes can't take the last quarter of the client slots, so that the load of an
//! application leaves room for operators. Its visitors also send other requests, such as one for an icon. So
//! a server with public routes keeps no idle connection in that quarter.

use std::{
    cell::Cell,
    collections::BTreeMap,
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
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
use parking_lot::{Mutex, MutexGuard};
use raft_actor_protocol::{ApiError, error::ErrorKind};
use rustix::net::{Shutdown, shutdown};
use tokio::time::{Instant, sleep};

use super::guard::PublicPaths;
use crate::{
    common::{client_count::ClientCount, close_after::close_after, failure::Failure},
    peer::handshake::{LINK_PATH, REQUEST_PATH, STREAM_HEADER},
};

/// The routes of orchestrators and load balancers.
const PROBES: [&str; 2] = ["/livez", "/readyz"];

/// The routes that show whether and why a node is overloaded. Their responses are short.
const REPORTS: [&str; 5] = ["/health", "/metrics", "/raft/v1/status", "/raft/v1/cluster", "/raft/v1/groups"];

/// How long a spare connection stays open in any case, so that its worker can read the request.
const GRACE_PERIOD: Duration = Duration::from_millis(20);

/// The same once a TLS handshake has begun, which takes several round trips.
#[cfg(feature = "tls")]
const HANDSHAKE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// How often to log that the node refuses clients.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The connections of one server. Its workers share this value.
#[derive(Debug)]
pub(crate) struct Admission {
    clients_max: usize,
    spare_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    clients: usize,
    /// The spare connections that serve a request, for each [`Purpose`].
    requests: [usize; 3],
    /// The spare connections without a request, oldest first. Each has the end of its grace period, and a
    /// copy of its socket to close it.
    waiting: BTreeMap<u64, (Instant, OwnedFd)>,
    next_number: u64,
    warned: Option<Instant>,
    refused: Option<Instant>,
    has_public_routes: bool,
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
    Request(Purpose),
    /// The endpoint limits the number of links.
    Link,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Probe,
    /// A report, or a request of a peer that has few answers.
    Short,
    /// A request of a peer that stays open, such as one for events.
    Stream,
}

impl Admission {
    /// A server that is only for peers has no client slots.
    pub(super) fn new(clients_max: usize, spare_max: usize) -> Arc<Admission> {
        Arc::new(Admission { clients_max, spare_max, state: Mutex::default() })
    }

    /// Registers a new connection. Call this on its worker.
    pub(super) fn enter(self: &Arc<Admission>, stream: &TcpStream) -> Ticket {
        let ticket = |place: Place| Ticket { admission: self.clone(), place: Cell::new(place) };
        let mut state: MutexGuard<'_, State> = self.state.lock();
        if state.clients < self.clients_max {
            state.clients += 1;
            return ticket(Place::Client);
        }
        let number: u64 = state.next_number;
        state.next_number += 1;
        // Without a copy, the connection stays open until the server's timeout for the request.
        if let Ok(socket) = stream.as_fd().try_clone_to_owned() {
            state.waiting.insert(number, (Instant::now() + GRACE_PERIOD, socket));
        }
        self.close_surplus_after(GRACE_PERIOD, &state);
        ticket(Place::Waiting(number))
    }

    /// A public request is refused once other connections have this many client slots.
    fn public_max(&self) -> usize {
        self.clients_max - self.clients_max / 4
    }

    /// Waiting connections get a quarter of the spare ones.
    fn waiting_max(&self) -> usize {
        self.spare_max / 4
    }

    /// Requests get five eighths of the spare connections. The last eighth is for links.
    fn requests_max(&self, purpose: Purpose) -> usize {
        self.spare_max / if purpose == Purpose::Probe { 8 } else { 4 }
    }

    fn close_surplus_after(self: &Arc<Admission>, delay: Duration, state: &State) {
        if state.waiting.len() <= self.waiting_max() {
            return;
        }
        let admission: Arc<Admission> = self.clone();
        tokio::spawn(async move {
            sleep(delay).await;
            let (mut state, now): (MutexGuard<'_, State>, Instant) = (admission.state.lock(), Instant::now());
            let surplus: usize = state.waiting.len().saturating_sub(admission.waiting_max());
            for (_, (_, socket)) in state.waiting.extract_if(.., |_, (end, _)| *end <= now).take(surplus) {
                // An error means that the client has already closed the connection.
                let _ = shutdown(socket, Shutdown::Both);
            }
        });
    }

    fn refusal(&self, request: &ServiceRequest) -> Failure {
        let message: String = match self.clients_max {
            0 => "too many requests are in progress on the port for peers".to_owned(),
            _ if PublicPaths::of(request.request()).is_some() => {
                let clients: usize = self.public_max();
                format!("this node has reached its limit of {clients} client connections for public routes")
            }
            clients => format!("this node has reached its limit of {clients} client connections"),
        };
        let mut state: MutexGuard<'_, State> = self.state.lock();
        state.refused = Some(Instant::now());
        if state.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            state.warned = Some(Instant::now());
            drop(state);
            tracing::warn!("{message}; close some, or raise the limit on open files");
        }
        Failure(ApiError::new(ErrorKind::Unavailable, format!("{message}; retry later, or use another node")))
    }
}

impl ClientCount for Admission {
    fn count(&self) -> (u64, u64) {
        let state: MutexGuard<'_, State> = self.state.lock();
        let limit: usize = if state.has_public_routes { self.public_max() } else { self.clients_max };
        (state.clients as u64, limit as u64)
    }

    fn notice(&self) -> Option<String> {
        let (clients, limit): (u64, u64) = self.count();
        // The request for this notice has a connection, too.
        let is_full: bool =
            clients > limit || self.state.lock().refused.is_some_and(|at| at.elapsed() < WARN_EVERY);
        is_full.then(|| {
            format!(
                "The node has reached its limit of {limit} client connections in the last minute. Further \
                 clients get status 503. Raise its limit on open files, or add nodes for the clients."
            )
        })
    }
}

impl State {
    fn release(&mut self, place: Place) {
        match place {
            Place::Client => self.clients -= 1,
            Place::Waiting(number) => drop(self.waiting.remove(&number)),
            Place::Request(purpose) => self.requests[purpose as usize] -= 1,
            Place::Link => {}
        }
    }
}

impl Ticket {
    /// Waits for the first bytes of a TLS handshake, and then gives a spare connection time to complete it.
    #[cfg(feature = "tls")]
    pub(super) async fn await_handshake(&self, stream: &TcpStream) {
        let Place::Waiting(number) = self.place.get() else { return };
        if let Ok(Ok(1..)) = tokio::time::timeout(HANDSHAKE_GRACE_PERIOD, stream.peek(&mut [0])).await {
            let mut state: MutexGuard<'_, State> = self.admission.state.lock();
            state.waiting.entry(number).and_modify(|(end, _)| *end = Instant::now() + HANDSHAKE_GRACE_PERIOD);
            self.admission.close_surplus_after(HANDSHAKE_GRACE_PERIOD, &state);
        }
    }

    /// Returns whether a connection with a client slot may stay open after its response.
    fn may_idle(&self, request: &ServiceRequest) -> bool {
        if request.app_data::<PublicPaths>().is_none() {
            return true;
        }
        let mut state: MutexGuard<'_, State> = self.admission.state.lock();
        state.has_public_routes = true;
        state.clients <= self.admission.public_max()
    }

    /// Moves a spare connection to the place for its request. Returns that place, if there is one.
    fn place_for(&self, request: &ServiceRequest) -> Option<Place> {
        let is_public: bool = PublicPaths::of(request.request()).is_some();
        let has_slot: bool = self.place.get() == Place::Client;
        if is_public
            && self.admission.state.lock().clients - usize::from(has_slot) >= self.admission.public_max()
        {
            return None;
        }
        if has_slot {
            return Some(Place::Client);
        }
        let (path, clients_max): (&str, usize) = (request.path(), self.admission.clients_max);
        let purpose: Option<Purpose> = match path {
            REQUEST_PATH if request.headers().contains_key(STREAM_HEADER) => Some(Purpose::Stream),
            _ if PROBES.contains(&path) => Some(Purpose::Probe),
            // An anonymous caller could keep a handler of the application busy.
            _ if is_public => None,
            // The server for peers has no other routes, and responds to any other path at once.
            _ => (path == REQUEST_PATH || REPORTS.contains(&path) || clients_max == 0)
                .then_some(Purpose::Short),
        };
        let mut state: MutexGuard<'_, State> = self.admission.state.lock();
        let place: Place = if state.clients < clients_max {
            state.clients += 1;
            Place::Client
        } else if path == LINK_PATH {
            Place::Link
        } else if let Some(purpose) = purpose
            && state.requests[purpose as usize] < self.admission.requests_max(purpose)
        {
            state.requests[purpose as usize] += 1;
            Place::Request(purpose)
        } else {
            return None;
        };
        state.release(self.place.replace(place));
        Some(place)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.admission.state.lock().release(self.place.get());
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
    let responding: LocalBoxFuture<'static, _> = match ticket.place_for(&request) {
        Some(Place::Client) if ticket.may_idle(&request) => return Either::Left(service.call(request)),
        Some(_) => Box::pin(service.call(request)),
        None => {
            let mut refusal = ticket.admission.refusal(&request).error_response();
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use actix_web::test::TestRequest;

    use super::{Admission, Place, PublicPaths, Ticket};

    #[test]
    fn public_requests_leave_a_quarter_of_the_client_slots_free() {
        let mut paths = PublicPaths::default();
        paths.add("/api");
        let is_admitted = |others: usize, place: Place, path: &str| {
            let ticket = Ticket { admission: Admission::new(8, 8), place: Cell::new(place) };
            ticket.admission.state.lock().clients = others + usize::from(place == Place::Client);
            let request = TestRequest::with_uri(path).app_data(paths.clone()).to_srv_request();
            ticket.place_for(&request).is_some()
        };
        for place in [Place::Client, Place::Waiting(0)] {
            assert!(is_admitted(5, place, "/api/feed"));
            assert!(!is_admitted(6, place, "/api/feed"));
            assert!(is_admitted(7, place, "/raft/v1/members"));
        }
    }
}
