//! Binds the addresses of a node, and starts its HTTP servers.

use std::{io, net::TcpListener, path::PathBuf, rc::Rc, sync::Arc};

use actix_web::{
    App, HttpServer,
    body::MessageBody,
    dev::{Server, ServerHandle, ServiceFactory, ServiceRequest, ServiceResponse},
    middleware::from_fn,
    rt::net::TcpStream,
    web,
};
use futures_util::future::poll_immediate;
use parking_lot::Mutex;
use raft_actor::{
    config::Config,
    internal::backups::{Backups, Schedule},
    internal::{Problem, ProblemKind, host::Host},
    runtime::{BoxFuture, use_batch_scheduling},
    transport::Transport,
    types::NodeId,
};
use tokio::sync::oneshot;

use super::{
    admission::{Admission, admit},
    bind::{ListenError, bind, bind_both},
    connections,
    drain::Drain,
    exit::report,
    guard::{
        BodyBytesMax,
        login_layers::{add_cors_headers, enter, require_login},
    },
    hangup::Credentials,
    other_server::Running,
    panics::catch_panics,
    timeouts::Timeouts,
    unchunked::avoid_chunks,
    usual_forms,
};
use crate::{
    Endpoint, FrameLimits, RequestGuard, Tls,
    backups::{init::InitSettings, place::start_backups},
    common::{file_budget::FileBudget, next_start::NextStart},
    nodes::Served,
    peer::{http_addresses::HttpSettings, join::Join},
};

/// The addresses and the limits of the HTTP servers that [`run()`](crate::run()) starts.
#[derive(Clone)]
pub struct Listen {
    address: String,
    pub(super) peer_address: Option<String>,
    workers: usize,
    pub(super) body_bytes_max: usize,
    pub(super) guard: RequestGuard,
    pub(super) tls: Option<Tls>,
    pub(super) is_insecure: bool,
    trusts_loopback: bool,
    data: Option<PathBuf>,
    timeouts: Timeouts,
    frame_bytes_min: usize,
    backups: Option<(Schedule, String)>,
    self_repair: bool,
    /// Set if the node may ask to join.
    pub(crate) join: Option<Join>,
    /// Whether the node would restore a backup if it were empty.
    pub(crate) restores: bool,
    /// Set if the node is a drill that can't read its backup.
    pub(crate) drill_alarm: Option<Problem>,
    /// Set if the node has `Settings`.
    pub(crate) init: Option<InitSettings>,
    pub(crate) http: Option<HttpSettings>,
    pub(crate) next_start: Option<Arc<dyn NextStart>>,
    skips_panics: bool,
    notifies_systemd: bool,
    /// Set if a server of the application listens on `address`.
    pub(super) mounted: Option<Arc<Drain>>,
}

impl Listen {
    /// Listens for clients and for other nodes on this address, which has the form `host:port`.
    pub fn on(address: impl Into<String>) -> Listen {
        let address = address.into();
        let guard = RequestGuard::new([&address], "address");
        Listen {
            address,
            peer_address: None,
            workers: 1,
            body_bytes_max: BodyBytesMax::DEFAULT.0,
            guard,
            tls: None,
            is_insecure: false,
            trusts_loopback: false,
            data: None,
            timeouts: Timeouts::default(),
            frame_bytes_min: 0,
            backups: None,
            self_repair: false,
            join: None,
            restores: false,
            drill_alarm: None,
            init: None,
            http: None,
            next_start: None,
            skips_panics: false,
            notifies_systemd: true,
            mounted: None,
        }
    }

    /// Encrypts all connections, and identifies nodes and clients by their certificates. Also pass the value
    /// to [`HttpTransport::with_tls`](crate::HttpTransport::with_tls).
    pub fn with_tls(mut self, tls: Tls) -> Listen {
        self.tls = Some(tls);
        self
    }

    /// Allows addresses that other machines can reach, although there is no TLS. Everyone who can reach the
    /// port can then read and change all data. Without this, [`run()`](crate::run()) returns an error.
    pub fn insecure(mut self) -> Listen {
        self.is_insecure = true;
        self
    }

    /// Declares that no proxy on this machine forwards `/raft/`, so that a node on a loopback address needs
    /// neither TLS nor tokens. Without this, [`run()`](crate::run()) returns an error.
    pub fn trust_loopback(mut self) -> Listen {
        self.trusts_loopback = true;
        self
    }

    /// Listens for other nodes on an address of its own.
    pub fn with_peer_address(mut self, address: impl Into<String>) -> Listen {
        self.peer_address = Some(address.into());
        self
    }

    /// Names the data directory, so that the [resources](Endpoint::resources) include its free space.
    pub fn with_data_directory(mut self, directory: impl Into<PathBuf>) -> Listen {
        self.data = Some(directory.into());
        self
    }

    /// Sets the number of threads that serve clients. Default: 1.
    pub fn with_workers(mut self, workers: usize) -> Listen {
        self.workers = workers;
        self
    }

    /// Sets the maximum size of a request body, in bytes. Its decoded values may need 64 times as much
    /// memory. Default: 2 MiB.
    pub fn with_body_bytes_max(mut self, bytes: usize) -> Listen {
        self.body_bytes_max = bytes;
        self
    }

    /// Takes `drain_period`, `idle_timeout`, `request_timeout` and `shutdown_timeout` from the configuration
    /// of the node. Also accepts frames from peers that are large enough for its commands, saves the backups
    /// that `backup_to` asks for, lets nodes join with `self_repair`, and follows `notify_systemd`. Default:
    /// [`Config::default`].
    pub fn with_config(mut self, config: &Config) -> Listen {
        self.timeouts = Timeouts::of(config);
        self.frame_bytes_min = FrameLimits::bytes_beyond_default(config).unwrap_or(0);
        self.backups = Schedule::of(config).zip(config.backup_to.clone());
        self.self_repair = config.self_repair && !config.drill;
        self.skips_panics = config.skip_panics == Some(true);
        self.notifies_systemd = config.notify_systemd;
        self
    }

    /// Replaces the guard, which by default accepts requests to IP addresses, to `localhost`, and to the host
    /// name in the address.
    pub fn with_guard(mut self, guard: RequestGuard) -> Listen {
        self.guard = guard;
        self
    }

    pub(super) fn reload_on_sighup(&self) -> Arc<Credentials> {
        Credentials::reload_on_sighup(self.tls.clone(), self.guard.tokens())
    }

    /// Returns the endpoint with these settings.
    pub(super) fn endpoint_for(&self, node: &impl Served, endpoint: &Endpoint) -> Endpoint {
        // Once the node knows the members, only they can connect.
        let member = node.clone();
        let endpoint = endpoint.clone().with_peer_filter(move |peer| member.accepts_peer(peer));
        self.configure(endpoint, node.host())
    }

    fn configure(&self, mut endpoint: Endpoint, host: Option<Host>) -> Endpoint {
        endpoint.joinable = host.filter(|_| self.self_repair).map(Arc::new);
        endpoint.limits.frame_bytes_max = endpoint.limits.frame_bytes_max.max(self.frame_bytes_min);
        if let Some(tls) = &self.tls {
            endpoint.use_tls(tls.clone());
        }
        if self.restores {
            let message = "`restore` is set. A node that has data keeps it, but a quorum of empty nodes \
                           would form a second cluster. Remove the setting once the restored cluster is \
                           healthy.";
            endpoint.warn(ProblemKind::RestoreIsSet, message);
        }
        if self.skips_panics && cfg!(panic = "abort") {
            let message = "This build has `panic = \"abort\"`, so `skip_panics` can't work: a command that \
                           panics stops every node, also after a restart. Remove that line from Cargo.toml.";
            endpoint.warn(ProblemKind::PanicsAbort, message);
        }
        let tokens = self.guard.tokens().map(|tokens| Arc::new(tokens) as Arc<dyn NextStart>);
        endpoint.next_start.get_or_init(|| tokens.into_iter().chain(self.next_start.clone()).collect());
        if let Some(alarm) = &self.drill_alarm {
            endpoint.problems.raise(alarm.clone());
        }
        if let Some(init) = &self.init {
            endpoint.init.get_or_init(|| init.clone());
        }
        if let Some(data) = &self.data {
            endpoint.data.get_or_init(|| data.clone());
        }
        endpoint
    }

    /// Strangers reach loopback through a proxy. No header proves that a caller is direct, and tokens don't
    /// protect the routes of the nodes.
    pub(crate) fn check_proxies(&self) -> Result<(), ListenError> {
        let has_tokens: bool = self.guard.tokens().is_some();
        let is_closed: bool = self.tls.is_some() || (has_tokens && self.peer_address.is_some());
        if is_closed || self.is_insecure || self.trusts_loopback {
            Ok(())
        } else {
            Err(ListenError::OpenToProxies)
        }
    }

    /// Returns the listeners for clients and for peers.
    async fn bind(&self) -> Result<(Option<TcpListener>, Option<TcpListener>), ListenError> {
        self.check_proxies()?;
        let is_loopback_only: bool = self.tls.is_none() && !self.is_insecure;
        Ok(match (&self.mounted, self.peer_address.as_deref()) {
            (Some(_), None) => (None, None),
            (Some(_), Some(peers)) => (None, Some(bind(peers, is_loopback_only).await?)),
            (None, peers) => {
                let (for_clients, for_peers) = bind_both(&self.address, peers, is_loopback_only).await?;
                (Some(for_clients), for_peers)
            }
        })
    }
}

impl From<&str> for Listen {
    fn from(address: &str) -> Listen {
        Listen::on(address)
    }
}

impl From<String> for Listen {
    fn from(address: String) -> Listen {
        Listen::on(address)
    }
}

/// Starts the server for clients and for the other nodes, or two servers if nodes have a separate address.
///
/// The arguments lose their types here, so that an application does not compile the servers again.
pub(super) fn start_servers(
    node: &impl Served,
    endpoint: &Endpoint,
    listen: Listen,
    routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
) -> Starting {
    let endpoint: Endpoint = listen.endpoint_for(node, endpoint);
    if let Some(backups) = &listen.backups {
        let (data, transport) = (endpoint.data.get().cloned(), endpoint.transport_for_requests());
        // Only the admin routes respond to requests for the settings.
        let peers = endpoint.responder.get().map(|_| Arc::new(transport) as Arc<dyn Transport>);
        endpoint.backups.get_or_init(|| start_backups(backups, node.host(), endpoint.cluster, data, peers));
    }
    let routes = Mutex::new(routes);
    let routes = move |config: &mut web::ServiceConfig| {
        let own = routes.lock().clone();
        own(config);
    };
    start_boxed((node.id(), node.host()), endpoint, listen, Arc::new(routes))
}

pub(super) type Routes = Arc<dyn Fn(&mut web::ServiceConfig) + Send + Sync>;

pub(super) type Starting = BoxFuture<'static, Result<Servers, ListenError>>;

pub(super) struct Servers {
    pub(super) handles: Vec<ServerHandle>,
    pub(super) drain: Arc<Drain>,
    pub(super) backups: Option<Backups>,
    pub(super) timeouts: Timeouts,
    pub(super) other: Option<Running>,
    pub(super) notifies_systemd: bool,
}

fn start_boxed(node: (NodeId, Option<Host>), endpoint: Endpoint, listen: Listen, routes: Routes) -> Starting {
    Box::pin(bind_and_start(node, endpoint, listen, routes))
}

/// Starts the tasks that send requests to the peers.
fn contact_peers(host: Option<Host>, endpoint: &Endpoint, listen: &Listen) {
    if let Some((settings, node)) =
        listen.http.clone().zip(host.and_then(|it| it.nodes().into_values().next()))
    {
        let (http, links) = (endpoint.transport_for_requests(), endpoint.clone());
        tokio::spawn(endpoint.discovery.clone().run(settings, http, node, move || links.has_had_link()));
    }
    if let Some((join, host)) = listen.join.clone().zip(endpoint.joinable.clone()) {
        tokio::spawn(join.ask(endpoint.clone(), host));
    }
}

async fn bind_and_start(
    (node, host): (NodeId, Option<Host>),
    endpoint: Endpoint,
    listen: Listen,
    routes: Routes,
) -> Result<Servers, ListenError> {
    connections::raise_open_files_limit();
    let (for_clients, for_peers) = listen.bind().await?;
    if let Some(listener) = for_peers.as_ref().or(for_clients.as_ref()) {
        report_peer_port(listen.peer_address.as_ref().unwrap_or(&listen.address), listener);
    }
    contact_peers(host, &endpoint, &listen);
    let (guard, body_bytes_max) = (listen.guard.clone().for_server(), listen.body_bytes_max);
    let drain: Arc<Drain> = listen.mounted.clone().unwrap_or_default();
    let (shared_drain, backups) = (drain.clone(), endpoint.backups.get().cloned().and_then(Result::ok));
    let clients = endpoint.clients.clone();
    let app = move |for_clients: bool, for_nodes: bool| {
        // Each worker calls this on its own thread.
        use_batch_scheduling();
        let (drain, own) = (shared_drain.clone(), Rc::new(endpoint.clone()));
        let app = App::new()
            .wrap_fn(|request, service| catch_panics(usual_forms::rewrite(request), service))
            .wrap_fn(avoid_chunks)
            .wrap_fn(move |request, service| enter(request, service, &own))
            .wrap(from_fn(require_login))
            .wrap(guard.clone())
            .wrap_fn(admit)
            .wrap_fn(move |request, service| drain.clone().track(request, service))
            .wrap_fn(add_cors_headers)
            .app_data(web::PayloadConfig::new(body_bytes_max))
            .app_data(BodyBytesMax(body_bytes_max));
        let app = if for_nodes { app.configure(endpoint.routes()) } else { app };
        if for_clients { app.configure(|config| routes(config)) } else { app }
    };

    let (address, workers, is_shared) = (&listen.address, listen.workers, listen.peer_address.is_none());
    let budget: FileBudget = FileBudget::of_this_process();
    let clients_max: usize = budget.client_connections(if is_shared { 1 } else { 2 });
    let failed = |address: &str, source| ListenError::Address { address: address.to_owned(), source };
    let mut servers: Vec<Server> = Vec::new();
    if let Some(listener) = for_clients {
        let app = app.clone();
        let server = start_server(&listen, listener, workers, clients_max, move || app(true, is_shared));
        let (server, admission) = server.map_err(|error| failed(address, error))?;
        clients.get_or_init(|| admission);
        servers.push(server);
    }
    if let Some((listener, address)) = for_peers.zip(listen.peer_address.as_ref()) {
        let server = start_server(&listen, listener, 1, 0, move || app(false, true));
        servers.push(server.map_err(|error| failed(address, error))?.0);
    }
    let handles = servers.iter().map(Server::handle).collect();
    for server in servers {
        spawn(server).await.map_err(ListenError::Threads)?;
    }
    let scheme = if listen.tls.is_some() { "https" } else { "http" };
    report(&format!("node {node} is ready at {scheme}://{address}"));
    Ok(Servers {
        backups,
        handles,
        drain,
        timeouts: listen.timeouts,
        other: None,
        notifies_systemd: listen.notifies_systemd,
    })
}

/// A name can resolve to an address that no other machine reaches. Debian maps a machine's own name to one.
fn report_peer_port(address: &str, listener: &TcpListener) {
    if let Some(bound) = listener.local_addr().ok().filter(|bound| bound.to_string() != address) {
        let reach: &str = if bound.ip().is_loopback() { ", which only this machine can reach" } else { "" };
        report(&format!("listening for other nodes on {address}, that is {bound}{reach}"));
    }
}

/// Runs a server in a task. Its first poll starts its threads, and can fail or panic.
async fn spawn(mut server: Server) -> io::Result<()> {
    let (reply, started) = oneshot::channel();
    // Unlike the `spawn` of actix, this also works on a plain tokio runtime.
    let task = tokio::spawn(async move {
        if let Some(ended) = poll_immediate(&mut server).await {
            return ended;
        }
        let _ = reply.send(());
        server.await
    });
    if started.await.is_ok() { Ok(()) } else { task.await? }
}

/// Starts one server, with or without TLS.
fn start_server<T, B>(
    listen: &Listen,
    listener: TcpListener,
    workers: usize,
    clients_max: usize,
    app: impl Fn() -> App<T> + Clone + Send + 'static,
) -> io::Result<(Server, Arc<Admission>)>
where
    T: ServiceFactory<
            ServiceRequest,
            Config = (),
            Response = ServiceResponse<B>,
            Error = actix_web::Error,
            InitError = (),
        > + 'static,
    B: MessageBody + 'static,
{
    let spare: usize = FileBudget::of_this_process().spare_connections();
    // actix stops accepting at a limit per worker. Its rounding must not cost spare connections.
    let connections_max: usize = ((clients_max + spare) / workers.max(1)).max(spare / workers.max(1) + 1);
    let clients_max: usize = (connections_max * workers).saturating_sub(spare).min(clients_max);
    let admission: Arc<Admission> = Admission::new(clients_max, spare);
    let shared: Arc<Admission> = admission.clone();
    #[cfg(feature = "tls")]
    if let Some(tls) = &listen.tls {
        return Ok((
            tls.serve_with(listener, workers, connections_max, Some(shared), listen.timeouts, app)?,
            admission,
        ));
    }
    let server = HttpServer::new(app)
        .on_connect(move |connection, data| {
            connections::close_when_stalled(connection, data);
            if let Some(stream) = connection.downcast_ref::<TcpStream>() {
                data.insert(shared.enter(stream));
            }
        })
        .max_connections(connections_max)
        .workers(workers)
        .tcp_nodelay(true)
        // Otherwise, an open stream such as a watch does not notice that its client has gone.
        .h1_allow_half_closed(false)
        .keep_alive(listen.timeouts.idle)
        .disable_signals()
        .shutdown_timeout(listen.timeouts.shutdown_seconds);
    Ok((server.listen(listener)?.run(), admission))
}
