//! Reserves ports for servers that start later, or restart.

use std::{
    net::{SocketAddr, UdpSocket},
    sync::atomic::{AtomicUsize, Ordering},
};

use tokio::net::TcpSocket;

/// The ports are below the ephemeral range, so the system never assigns one of them to another socket.
const FIRST: usize = 10_000;
const COUNT: usize = 22_000;

/// Returns a free loopback address and its lock: a UDP socket with the same port, which keeps out the tests
/// of all threads and processes.
pub(super) fn reserve() -> (SocketAddr, UdpSocket) {
    // Each search continues the last one, so a late request to a stopped node reaches no other test.
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let attempt = |_| {
        let port = (FIRST + NEXT.fetch_add(1, Ordering::Relaxed) % COUNT) as u16;
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        Some((address, UdpSocket::bind(address).ok().filter(|_| is_free(address))?))
    };
    (0..COUNT).find_map(attempt).expect("cannot bind any loopback port from 10000 to 31999")
}

/// The probe must not listen. A child process can inherit it, which would block the port.
pub(super) fn is_free(address: SocketAddr) -> bool {
    TcpSocket::new_v4().and_then(|probe| probe.set_reuseaddr(true).and_then(|()| probe.bind(address))).is_ok()
}
