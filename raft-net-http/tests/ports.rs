//! Ports for servers that start later, restart, or never start. The tests of several packages include this
//! file.

use std::{
    mem,
    net::{SocketAddr, UdpSocket},
};

use tokio::net::TcpSocket;

/// Returns a free loopback address that no other test gets while this process runs.
///
/// The port is below the ephemeral range, so the system never assigns it to another socket. A UDP socket with
/// the same port is the lock, for threads and processes alike.
pub(crate) fn reserve() -> SocketAddr {
    for port in 10_000..32_000 {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if let Ok(lock) = UdpSocket::bind(address)
            && is_free(address)
        {
            mem::forget(lock);
            return address;
        }
    }
    panic!("cannot bind any port from 10000 to 31999");
}

/// The probe must not listen. A child process holds a copy of it until `exec`, which would block the port.
fn is_free(address: SocketAddr) -> bool {
    let probe = TcpSocket::new_v4().expect("a socket can be created");
    probe.set_reuseaddr(true).expect("the socket has this option");
    probe.bind(address).is_ok()
}
