//! Runs a node and its HTTP servers until the process is asked to stop, or until the node fails.

use std::{
    error::Error, future::pending, io, net::TcpListener, path::PathBuf, process::ExitCode, time::Duration,
};

use actix_web::{
    App, HttpServer,
    body::MessageBody,
    dev::{Server, ServerHandle, ServiceFactory, ServiceRequest, ServiceResponse},
    rt, web,
};
use raft_actor::{
    Groups,
    error::StartError,
    node::{Node, ShutdownOutcome},
    state_machine::BatchStateMachine,
    storage::StorageError,
    types::NodeId,
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
    time::timeout,
};
use tracing::level_filters::LevelFilter;

use crate::{Endpoint, RequestGuard, Tls, connections};

/// The exit code if the node could not start, for example because of its configuration, its address or its
/// data directory. If the process starts again, the same happens.
pub const EXIT_REFUSED: u8 = 1;
/// The exit code after a permanent error, such as a failing disk or a corrupt file.
pub const EXIT_FAILED: u8 = 70;
/// The exit code if the node did not shut down in time, or if the process received a second signal.
pub const EXIT_FORCED: u8 = 75;

/// If this environment variable is set, [`run()`] also stops the node when standard input closes. A
/// supervisor sets it, so that no node keeps running if the supervisor is killed.
pub const EXIT_WITH_PARENT: &str = "RAFT_EXIT_WITH_PARENT";

/// How long the HTTP servers wait for open requests during a shutdown.
const SERVERS_TIMEOUT: Duration = Duration::from_secs(5);

/// The addresses and the limits of the HTTP servers that [`run()`] starts.
#[derive(Clone)]
pub struct Listen {
    address: String,
    peer_address: Option<String>,
    workers: usize,
    body_bytes_max: usize,
    guard: RequestGuard,
    tls: Option<Tls>,
    is_insecure: bool,
    data: Option<PathBuf>,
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
            body_bytes_max: 2 << 20,
            guard,
            tls: None,
            is_insecure: false,
            data: None,
        }
    }

    /// Encrypts all connections, and identifies nodes and clients by their certificates. Also pass the value
    /// to [`HttpTransport::with_tls`](crate::HttpTransport::with_tls).
    pub fn with_tls(mut self, tls: Tls) -> Listen {
        self.tls = Some(tls);
        self
    }

    /// Allows addresses that other machines can reach, although there is no TLS. Everyone who can reach the
    /// port can then read and change all data. Without this, [`run()`] returns an error.
    pub fn insecure(mut self) -> Listen {
        self.is_insecure = true;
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

    /// Sets the maximum size of a request body, in bytes. Default: 2 MiB.
    pub fn with_body_bytes_max(mut self, bytes: usize) -> Listen {
        self.body_bytes_max = bytes;
        self
    }

    /// Replaces the guard, which by default accepts requests to IP addresses, to `localhost`, and to the host
    /// name in the address.
    pub fn with_guard(mut self, guard: RequestGuard) -> Listen {
        self.guard = guard;
        self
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

/// Why [`run()`] could not start the servers.
#[derive(Debug, thiserror::Error)]
enum ListenError {
    #[error(
        "cannot listen on {address}: {source}; stop the program that uses the port, or choose another address"
    )]
    Address { address: String, source: io::Error },
    #[error(
        "other machines can reach {address}, but this node has no certificate, so everyone there could read \
         and change all data; set `certs`, listen on 127.0.0.1, or set `insecure` if you trust the network"
    )]
    Insecure { address: String },
    #[error("cannot receive signals: {0}")]
    Signals(#[source] io::Error),
}

/// What [`run()`] serves: a [`Node`], or all [`Groups`] of the process.
#[allow(missing_docs, reason = "both types document these methods")]
pub trait Served: Clone + Send + Sync + 'static {
    fn id(&self) -> NodeId;
    fn accepts_peer(&self, peer: NodeId) -> bool;
    fn stopped(&self) -> impl Future<Output = Option<String>>;
    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome>;
}

impl<S: BatchStateMachine> Served for Node<S> {
    fn id(&self) -> NodeId {
        Node::id(self)
    }

    fn accepts_peer(&self, peer: NodeId) -> bool {
        Node::accepts_peer(self, peer)
    }

    fn stopped(&self) -> impl Future<Output = Option<String>> {
        Node::stopped(self)
    }

    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome> {
        Node::shutdown(self)
    }
}

impl Served for Groups {
    fn id(&self) -> NodeId {
        Groups::id(self)
    }

    fn accepts_peer(&self, peer: NodeId) -> bool {
        Groups::accepts_peer(self, peer)
    }

    fn stopped(&self) -> impl Future<Output = Option<String>> {
        Groups::stopped(self)
    }

    fn shutdown(&self) -> impl Future<Output = ShutdownOutcome> {
        Groups::shutdown(self)
    }
}

/// Serves a node over HTTP until the process receives SIGINT or SIGTERM, or until the node fails. Returns the
/// exit code for the process: 0 after a clean shutdown, [`EXIT_REFUSED`] or [`EXIT_FAILED`].
///
/// `routes` adds the routes of the application. The routes for other nodes and a [`RequestGuard`] are added
/// automatically, and the limits in [`connections`] apply.
///
/// On a signal, the node completes the requests in progress, transfers leadership, and closes its files. Only
/// then do the servers stop. If this takes too long, or after a second signal, the process exits at once,
/// with [`EXIT_FORCED`]. No acknowledged write is lost.
///
/// Messages go to the log. If the program has not installed a logger for `tracing`, they go to standard
/// error.
pub async fn run(
    node: &impl Served,
    endpoint: &Endpoint,
    listen: impl Into<Listen>,
    routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
) -> ExitCode {
    let started = async {
        let signals = StopSignals::new().map_err(ListenError::Signals)?;
        Ok::<_, ListenError>((signals, start_servers(node, endpoint, listen.into(), routes)?))
    };
    let (mut signals, servers) = match started.await {
        Ok(started) => started,
        Err(error) => {
            node.shutdown().await;
            return cannot_start(error);
        }
    };
    tokio::select! {
        biased;
        reason = node.stopped() => {
            let reason = reason.unwrap_or_else(|| "the program has shut it down".to_owned());
            report_error(&format!(
                "stopped after an error: {reason}. Solve the problem, then start the node again. The other \
                 nodes continue as long as they are a majority"
            ));
            return ExitCode::from(EXIT_FAILED);
        }
        signal = signals.next() => report(&format!("{signal}: shutting down")),
    }
    // Standard input often ends after the first signal. So from now on, wait only for another signal.
    signals.parent = None;
    let outcome = tokio::select! {
        outcome = shut_down(node, &servers) => outcome,
        signal = signals.next() => {
            ShutdownOutcome::TimedOut { reason: format!("{signal} again: exiting without waiting") }
        }
    };
    match outcome {
        ShutdownOutcome::Clean => {
            report("stopped");
            ExitCode::SUCCESS
        }
        ShutdownOutcome::Failed { reason } => {
            report_error(&format!("stopped after an error: {reason}"));
            ExitCode::from(EXIT_FAILED)
        }
        outcome => {
            report_error(&format!("the shutdown did not finish: {outcome:?}"));
            // Exit without cleaning up, because a part of the process may hang forever. All acknowledged
            // writes are already on disk.
            std::process::exit(EXIT_FORCED.into());
        }
    }
}

/// Reports why a node could not start, and returns the exit code for the process: [`EXIT_FAILED`] for a
/// failing disk or a corrupt file, and [`EXIT_REFUSED`] for everything else.
pub fn cannot_start(error: impl Into<Box<dyn Error>>) -> ExitCode {
    let error = error.into();
    report_error(&format!("cannot start: {error}"));
    let storage = match error.downcast_ref() {
        Some(StartError::Storage(storage)) => Some(storage),
        _ => error.downcast_ref(),
    };
    match storage {
        Some(StorageError::Io { .. } | StorageError::Corrupt { .. }) => ExitCode::from(EXIT_FAILED),
        _ => ExitCode::from(EXIT_REFUSED),
    }
}

fn report(message: &str) {
    match LevelFilter::current() {
        LevelFilter::OFF => eprintln!("{message}"),
        _ => tracing::info!("{message}"),
    }
}

fn report_error(message: &str) {
    match LevelFilter::current() {
        LevelFilter::OFF => eprintln!("{message}"),
        _ => tracing::error!("{message}"),
    }
}

/// Starts the server for clients and for the other nodes, or two servers if nodes have a separate address.
fn start_servers(
    node: &impl Served,
    endpoint: &Endpoint,
    listen: Listen,
    routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
) -> Result<Vec<ServerHandle>, ListenError> {
    connections::raise_open_files_limit();
    if let Some(tls) = &listen.tls {
        endpoint.use_tls(tls.clone());
    }
    if let Some(data) = &listen.data {
        endpoint.data.get_or_init(|| data.clone());
    }
    // Once the node knows the members, only they can connect.
    let member = node.clone();
    let endpoint = endpoint.clone().with_peer_filter(move |peer| member.accepts_peer(peer));
    let (guard, body_bytes_max) = (listen.guard.clone(), listen.body_bytes_max);
    let app = move |for_clients: bool, for_nodes: bool| {
        let app = App::new().wrap(guard.clone()).app_data(web::PayloadConfig::new(body_bytes_max));
        let app = if for_nodes { app.configure(endpoint.routes()) } else { app };
        if for_clients { app.configure(|config| routes(config)) } else { app }
    };

    let (address, workers, is_shared) = (&listen.address, listen.workers, listen.peer_address.is_none());
    let clients_app = app.clone();
    let connections_max = connections::max_per_worker(workers);
    let mut servers =
        vec![start_server(&listen, address, workers, connections_max, move || clients_app(true, is_shared))?];
    if let Some(address) = &listen.peer_address {
        servers.push(start_server(&listen, address, 1, connections::PEERS_MAX, move || app(false, true))?);
    }
    let handles = servers.iter().map(Server::handle).collect();
    for server in servers {
        rt::spawn(server);
    }
    let scheme = if listen.tls.is_some() { "https" } else { "http" };
    report(&format!("node {} is ready at {scheme}://{address}", node.id()));
    Ok(handles)
}

/// Starts one server, with or without TLS.
fn start_server<T, B>(
    listen: &Listen,
    address: &str,
    workers: usize,
    connections_max: usize,
    app: impl Fn() -> App<T> + Clone + Send + 'static,
) -> Result<Server, ListenError>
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
    let failed = |source| ListenError::Address { address: address.to_owned(), source };
    let listener = TcpListener::bind(address).map_err(failed)?;
    let is_local = listener.local_addr().map_err(failed)?.ip().to_canonical().is_loopback();
    if listen.tls.is_none() && !is_local && !listen.is_insecure {
        return Err(ListenError::Insecure { address: address.to_owned() });
    }
    // The standard library lets only a few new connections wait.
    rustix::net::listen(&listener, 4096).map_err(|error| failed(error.into()))?;
    if let Some(tls) = &listen.tls {
        return tls.serve(listener, workers, connections_max, app).map_err(failed);
    }
    let server = HttpServer::new(app)
        .on_connect(connections::close_when_stalled)
        .max_connections(connections_max)
        .workers(workers)
        .tcp_nodelay(true)
        // Otherwise, an open stream such as a watch does not notice that its client has gone.
        .h1_allow_half_closed(false)
        .disable_signals()
        .shutdown_timeout(2);
    Ok(server.listen(listener).map_err(failed)?.run())
}

/// Shuts down the node, and then the servers. Until then, the servers answer the requests in progress.
async fn shut_down(node: &impl Served, servers: &[ServerHandle]) -> ShutdownOutcome {
    let outcome = node.shutdown().await;
    if outcome != ShutdownOutcome::Clean {
        return outcome;
    }
    let stopped = async {
        for server in servers {
            server.stop(true).await;
        }
    };
    match timeout(SERVERS_TIMEOUT, stopped).await {
        Ok(()) => ShutdownOutcome::Clean,
        Err(_) => {
            let reason = format!("HTTP requests are still in progress after {SERVERS_TIMEOUT:?}");
            ShutdownOutcome::TimedOut { reason }
        }
    }
}

/// The events that ask the process to stop.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// Resolves when the parent process has ended. `None` if that does not matter.
    parent: Option<oneshot::Receiver<()>>,
}

impl StopSignals {
    fn new() -> io::Result<StopSignals> {
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            parent: std::env::var_os(EXIT_WITH_PARENT).map(|_| parent_ended()),
        })
    }

    /// Waits for the next event, and describes it.
    async fn next(&mut self) -> &'static str {
        let parent = async {
            match &mut self.parent {
                Some(ended) => ended.await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
            _ = parent => "the parent process has ended",
        }
    }
}

/// Resolves when standard input ends. This happens when the process at the other end of the pipe exits, even
/// if it is killed.
fn parent_ended() -> oneshot::Receiver<()> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        // The content does not matter, and an error also means that the input has ended.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = sender.send(());
    });
    receiver
}
