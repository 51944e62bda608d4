//! Binds an address of this node, and waits if the network does not have it yet.

use std::{
    io::{self, ErrorKind},
    net::{SocketAddr, TcpListener},
    pin::pin,
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};

use super::exit::report_warning;
use crate::common::resolver::resolve;

const RETRY_EVERY: Duration = Duration::from_millis(250);

/// How long the port for clients stays open while the address for peers is missing.
const LATE_AFTER: Duration = Duration::from_secs(2);

/// How often to repeat the log line while the node waits.
const REPORT_EVERY: Duration = Duration::from_secs(30);

/// Why [`run()`](crate::run()) could not start the servers.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    #[error("cannot listen on {address}: {source}; {}", advice(.source))]
    Address { address: String, source: io::Error },
    #[error(
        "other machines can reach {address}, but this node has no certificate, so everyone there could read \
         and change all data; set `certs`, listen on 127.0.0.1, or set `insecure` if you trust the network"
    )]
    Insecure { address: String },
    #[error(
        "a proxy on this machine would let everyone reach the routes of operators or nodes, and so all \
         data; set `certs`, or both `tokens` and `peer_address`; if no proxy forwards /raft/, set \
         `trust_loopback`; `insecure` also allows this, and every address"
    )]
    OpenToProxies,
    #[error("cannot start the threads of the HTTP server: {0}")]
    Threads(#[source] io::Error),
    #[error("cannot receive signals: {0}")]
    Signals(#[source] io::Error),
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::AddrInUse => "stop the program that uses the port, or choose another address",
        _ => "choose another address",
    }
}

/// Listens on the address for clients, and then on that for peers. If the second one is late, the first port
/// closes meanwhile, so that clients try another node.
pub(super) async fn bind_both(
    clients: &str,
    peers: Option<&str>,
    is_loopback_only: bool,
) -> Result<(TcpListener, Option<TcpListener>), ListenError> {
    let for_clients: TcpListener = bind(clients, is_loopback_only).await?;
    let Some(peers) = peers else { return Ok((for_clients, None)) };
    let mut binding = pin!(bind(peers, is_loopback_only));
    if let Ok(for_peers) = timeout(LATE_AFTER, &mut binding).await {
        return Ok((for_clients, Some(for_peers?)));
    }
    drop(for_clients);
    let for_peers: TcpListener = binding.await?;
    Ok((bind(clients, is_loopback_only).await?, Some(for_peers)))
}

/// Listens on `address`. Waits without limit while its name does not resolve, or while no interface has it.
pub(super) async fn bind(address: &str, is_loopback_only: bool) -> Result<TcpListener, ListenError> {
    let failed = |source: io::Error| ListenError::Address { address: address.to_owned(), source };
    let insecure = || ListenError::Insecure { address: address.to_owned() };
    let is_allowed = |own: &SocketAddr| !is_loopback_only || own.ip().to_canonical().is_loopback();
    let mut reported: Option<Instant> = None;
    let mut report = |reason: &str| {
        if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            reported = Some(Instant::now());
            report_warning(&format!("waiting to listen on {address}: {reason}"));
        }
    };
    loop {
        let reason: String = match resolve(address).await {
            Ok(candidates) if !candidates.iter().any(is_allowed) => return Err(insecure()),
            Ok(candidates) => match bind_first(&candidates) {
                Ok(listener) if !is_allowed(&listener.local_addr().map_err(failed)?) => {
                    return Err(insecure());
                }
                Ok(listener) => return Ok(listener),
                Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
                    format!("no network interface has this address: {error}")
                }
                Err(error) => return Err(failed(error)),
            },
            Err(error) if error.kind() == ErrorKind::InvalidInput => return Err(failed(error)),
            Err(error) => error.to_string(),
        };
        report(&format!("{reason}; if this lasts, correct the address"));
        sleep(RETRY_EVERY).await;
    }
}

/// Listens on the first address that works.
fn bind_first(candidates: &[SocketAddr]) -> io::Result<TcpListener> {
    let mut errors: Vec<io::Error> = Vec::new();
    for candidate in candidates {
        match TcpListener::bind(candidate) {
            Ok(listener) => {
                // The standard library lets only a few new connections wait.
                rustix::net::listen(&listener, 4096)?;
                return Ok(listener);
            }
            Err(error) => errors.push(error),
        }
    }
    // A name often has an IPv6 address that this machine lacks. That must not hide a busy or forbidden port.
    let telling: Option<io::Error> = errors.into_iter().min_by_key(|error| match error.kind() {
        ErrorKind::AddrInUse | ErrorKind::PermissionDenied => 0,
        ErrorKind::AddrNotAvailable => 1,
        _ => 2,
    });
    Err(telling.unwrap_or_else(|| ErrorKind::AddrNotAvailable.into()))
}
