//! An HTTP server with TLS. The one of actix-web would also offer HTTP/2, which links can't use.

use std::{cell::Cell, io, net::TcpListener, rc::Rc, sync::Arc, time::Duration};

use actix_http::HttpService;
use actix_service::{IntoServiceFactory, ServiceFactoryExt, map_config};
use actix_web::{
    App, Error,
    body::MessageBody,
    dev::{AppConfig, Extensions, Server, ServiceFactory, ServiceRequest, ServiceResponse, fn_service},
    rt::net::TcpStream,
};
use tokio_rustls::server::TlsStream;

use super::{
    admission::{Admission, Ticket},
    connections::close_when_stalled,
    timeouts::Timeouts,
};
use crate::auth::tls::Tls;

impl Tls {
    /// Starts a server that accepts only connections with TLS, like [`run()`](crate::run()). Pass the
    /// same value to [`Endpoint::use_tls`](crate::Endpoint::use_tls). All routes of the application need a
    /// [`RequestGuard`](crate::RequestGuard), which checks the certificates of the callers.
    ///
    /// The server closes an idle connection after 5 s. When it stops, open requests get 2 s to finish.
    ///
    /// # Errors
    ///
    /// The system rejects the listener.
    pub fn serve<T, B>(
        &self,
        listener: TcpListener,
        workers: usize,
        connections_max: usize,
        app: impl Fn() -> App<T> + Clone + Send + 'static,
    ) -> io::Result<Server>
    where
        T: ServiceFactory<
                ServiceRequest,
                Config = (),
                Response = ServiceResponse<B>,
                Error = Error,
                InitError = (),
            > + 'static,
        B: MessageBody + 'static,
    {
        // Without admission control, a long keep-alive would let idle clients lock out the peers.
        let timeouts = Timeouts { idle: Duration::from_secs(5), shutdown_seconds: 2, ..Timeouts::default() };
        self.serve_with(listener, workers, connections_max, None, timeouts, app)
    }

    pub(super) fn serve_with<T, B>(
        &self,
        listener: TcpListener,
        workers: usize,
        connections_max: usize,
        admission: Option<Arc<Admission>>,
        timeouts: Timeouts,
        app: impl Fn() -> App<T> + Clone + Send + 'static,
    ) -> io::Result<Server>
    where
        T: ServiceFactory<
                ServiceRequest,
                Config = (),
                Response = ServiceResponse<B>,
                Error = Error,
                InitError = (),
            > + 'static,
        B: MessageBody + 'static,
    {
        let (tls, address) = (self.clone(), listener.local_addr()?);
        let server = Server::build()
            .workers(workers)
            .max_concurrent_connections(connections_max)
            .disable_signals()
            .shutdown_timeout(timeouts.shutdown_seconds);
        let stopping = server.graceful_shutdown_signal();
        let server = server.listen("https", listener, move || {
            let (accepting, identifying) = (tls.clone(), tls.clone());
            // A connection needs its ticket before the handshake. `and_then` calls the HTTP service in the
            // poll that ends the handshake, so no other connection can take the ticket from this cell.
            let handed: Rc<Cell<Option<Ticket>>> = Rc::default();
            let (admission, received) = (admission.clone(), handed.clone());
            let app = app().into_factory().map_err(|error: Error| error.error_response());
            let config = move |()| AppConfig::new(address).with_secure(true);
            let stopping = stopping.clone();
            let stop_requested = move || {
                let stopping = stopping.clone();
                async move { stopping.notified().await }
            };
            let http = HttpService::build()
                // actix-http hides this method, but has no other way to close idle connections at a stop.
                .graceful_shutdown_signal(stop_requested.clone())
                .keep_alive(timeouts.idle)
                .local_addr(address)
                .client_disconnect_timeout(Duration::from_secs(1))
                .h1_allow_half_closed(false)
                .on_connect_ext(move |stream: &TlsStream<TcpStream>, data: &mut Extensions| {
                    data.insert(identifying.caller(stream));
                    if let Some(ticket) = received.take() {
                        data.insert(ticket);
                    }
                })
                .h1(map_config(app, config));
            let accept = fn_service(move |stream: TcpStream| {
                let (tls, handed, stop) = (accepting.clone(), handed.clone(), stop_requested());
                let ticket: Option<Ticket> = admission.as_ref().map(|admission| admission.enter(&stream));
                async move {
                    close_when_stalled(&stream, &mut Extensions::new());
                    // Replies to pings must not be delayed.
                    let (address, _) = (stream.peer_addr().ok(), stream.set_nodelay(true));
                    if let Some(ticket) = &ticket {
                        ticket.await_handshake(&stream).await;
                    }
                    let stream: TlsStream<TcpStream> = tokio::select! {
                        accepted = tls.accept(stream) => accepted?,
                        () = stop => return Err(()),
                    };
                    handed.set(ticket);
                    Ok::<_, ()>((stream, address))
                }
            });
            accept.and_then(http.map_err(|_| ()))
        })?;
        Ok(server.run())
    }
}
