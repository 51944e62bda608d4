//! Ports for servers that start later, restart, or never start. The tests of several packages include this
//! file.

use std::{
    mem,
    net::{SocketAddr, TcpListener, UdpSocket},
};

/// Returns a free loopback address that no other test gets while this process runs.
///
/// The port is below the ephemeral range, so the system never assigns it to another socket. A UDP socket with
/// the same port is the lock, for threads and processes alike.
pub(crate) fn reserve() -> SocketAddr {
    for port in 10_000..32_000 {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        if let Ok(lock) = UdpSocket::bind(address)
            && TcpListener::bind(address).is_ok()
        {
            mem::forget(lock);
            return address;
        }
    }
    panic!("cannot bind any port from 10000 to 31999");
}
