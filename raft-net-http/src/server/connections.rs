//! Limits for client connections. Without them, clients could use up the file descriptors and the memory that
//! a node needs for its log.

use std::any::Any;
#[cfg(target_os = "linux")]
use std::time::Duration;

use actix_web::{dev::Extensions, rt::net::TcpStream};
#[cfg(target_os = "linux")]
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// How long a client may stop reading a response before its connection is closed.
#[cfg(target_os = "linux")]
const STALLED_AFTER_MS: u32 = 10_000;

/// After this time without data, the system checks whether the client still exists.
#[cfg(target_os = "linux")]
const IDLE_MAX: Duration = Duration::from_secs(30);

/// Raises the limit on open files as far as the system allows, and returns the new limit. Call this before
/// the node starts, because the usual limit of 1,024 is too low for a server.
pub fn raise_open_files_limit() -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |limit: Option<u64>| setrlimit(Resource::Nofile, Rlimit { current: limit, maximum }).is_ok();
    // macOS reports no maximum, and then rejects a value above its `OPEN_MAX`.
    if current != maximum && !set(maximum) && !set(current.max(Some(10_240))) {
        tracing::warn!(limit = current, "cannot raise the limit on open files");
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Makes the system close a connection if the client does not read its response for 10 s, or if its machine
/// has disappeared while the connection was idle. The server itself would wait forever. Pass this function to
/// [`HttpServer::on_connect`](actix_web::HttpServer::on_connect).
///
/// This works only on Linux. On other systems, such a connection stays open until the client closes it.
pub(crate) fn close_when_stalled(connection: &dyn Any, _: &mut Extensions) {
    #[cfg(target_os = "linux")]
    if let Some(stream) = connection.downcast_ref::<TcpStream>()
        && let Err(error) = sockopt::set_tcp_user_timeout(stream, STALLED_AFTER_MS)
            .and_then(|()| sockopt::set_tcp_keepidle(stream, IDLE_MAX))
            .and_then(|()| sockopt::set_socket_keepalive(stream, true))
    {
        tracing::debug!("cannot limit how long a client may stall: {error}");
    }
    #[cfg(not(target_os = "linux"))]
    let _ = connection.downcast_ref::<TcpStream>();
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use actix_web::{dev::Extensions, rt::net::TcpStream};
    use rustix::net::sockopt::{socket_keepalive, tcp_user_timeout};

    use super::{STALLED_AFTER_MS, close_when_stalled};

    #[actix_web::test]
    async fn the_system_closes_stalled_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        assert_eq!(tcp_user_timeout(&client).unwrap(), 0);
        close_when_stalled(&client, &mut Extensions::new());
        assert_eq!(tcp_user_timeout(&client).unwrap(), STALLED_AFTER_MS);
        assert!(socket_keepalive(&client).unwrap());
    }
}
