//! Moves the clients away from a node that is about to stop, while it still serves them.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use actix_web::{
    Error, HttpMessage, HttpRequest, HttpResponse,
    body::{EitherBody, MessageBody},
    dev::{Service, ServiceRequest, ServiceResponse},
    error::InternalError,
    http::{ConnectionType, StatusCode},
};
use tokio::time::sleep;

use super::event_streams::EventStreams;

const CHECK_EVERY: Duration = Duration::from_millis(2);

/// The state that the servers share with the shutdown.
#[derive(Default)]
pub(super) struct Drain {
    has_begun: AtomicBool,
    /// New requests no longer count, so that steady load can't delay the shutdown.
    has_ended: AtomicBool,
    /// The number of requests whose handler has not returned.
    requests: AtomicUsize,
    pub(super) event_streams: EventStreams,
}

impl Drain {
    /// Makes `/readyz` fail, and closes each connection after its next response.
    pub(super) fn begin(&self) {
        self.has_begun.store(true, SeqCst);
    }

    /// Waits until each request that has arrived so far has its response.
    pub(super) async fn end(&self) {
        self.has_ended.store(true, SeqCst);
        while self.requests.load(SeqCst) > 0 {
            sleep(CHECK_EVERY).await;
        }
    }

    /// Counts a request until it is dropped, which happens when its response begins.
    pub(super) fn wait_for(self: &Arc<Self>, request: &HttpRequest) {
        request.extensions_mut().get_or_insert_with(|| Pending::new(self.clone()));
    }

    /// The middleware.
    pub(super) fn track<S, B>(
        self: Arc<Self>,
        request: ServiceRequest,
        service: &S,
    ) -> impl Future<Output = Result<ServiceResponse<EitherBody<B>>, Error>> + use<S, B>
    where
        S: Service<ServiceRequest, Response = ServiceResponse<EitherBody<B>>, Error = Error>,
        B: MessageBody + 'static,
    {
        let is_probe: bool = self.has_begun.load(SeqCst) && request.path() == "/readyz";
        let offers_upgrade: bool = offers_upgrade(&request);
        let pending: Pending = Pending::new(self);
        let responding = if is_probe { Err(request) } else { Ok(service.call(request)) };
        async move {
            // Otherwise, the next request on this connection could cross its close.
            let closes = || offers_upgrade || pending.drain.has_begun.load(SeqCst);
            let mut response = match responding {
                Ok(responding) => {
                    responding.await.map_err(|error| if closes() { closing(error) } else { error })?
                }
                Err(probe) => {
                    let refusal =
                        HttpResponse::ServiceUnavailable().body("not ready: this node is stopping\n");
                    probe.into_response(refusal).map_into_right_body()
                }
            };
            if closes() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
                response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
            }
            let unfinished = response.response_mut().extensions_mut().remove::<Unfinished>();
            let response = pending.drain.event_streams.track(response);
            if let Some(Unfinished(slot)) = unfinished {
                slot.set(Some(pending));
            }
            Ok(response)
        }
    }
}

/// actix-web closes the connection of such a request, but does not say so.
fn offers_upgrade(request: &ServiceRequest) -> bool {
    request.head().connection_type() == ConnectionType::Upgrade
}

fn closing(error: Error) -> Error {
    let mut response = error.error_response();
    response.head_mut().set_connection_type(ConnectionType::Close);
    InternalError::from_response(error, response).into()
}

/// An extension of a response whose body still needs the node. The request counts until the last clone
/// is dropped.
#[derive(Clone, Default)]
pub(crate) struct Unfinished(Rc<Cell<Option<Pending>>>);

/// A request whose handler has not returned.
struct Pending {
    drain: Arc<Drain>,
    is_counted: bool,
}

impl Pending {
    fn new(drain: Arc<Drain>) -> Pending {
        let is_counted: bool = !drain.has_ended.load(SeqCst);
        drain.requests.fetch_add(is_counted.into(), SeqCst);
        Pending { drain, is_counted }
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.drain.requests.fetch_sub(self.is_counted.into(), SeqCst);
    }
}
