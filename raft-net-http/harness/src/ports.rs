//! Ports for servers that start later, restart, or never start.

use std::{
    mem,
    net::{SocketAddr, UdpSocket},
    sync::atomic::{AtomicUsize, Ordering},
};

use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt::set_socket_reuseaddr};

/// The ports are below the ephemeral range, so the system never assigns one of them to another socket.
const FIRST: usize = 10_000;
const COUNT: usize = 22_000;

/// Returns a free loopback address that no other test gets while this process runs.
pub fn reserve() -> SocketAddr {
    reserve_consecutive(1)
}

/// Does the same for `count` consecutive ports, and returns the first address.
pub fn reserve_consecutive(count: usize) -> SocketAddr {
    let (first, locks) = lock(count);
    mem::forget(locks);
    loopback(first)
}

/// Returns the first of `count` consecutive free ports, and their locks.
///
/// A UDP socket with the same port is the lock, for threads and processes alike.
pub(crate) fn lock(count: usize) -> (u16, Vec<UdpSocket>) {
    // Each search continues the last one, so a late request to a stopped node reaches no other test.
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let lock = |address| UdpSocket::bind(address).ok().filter(|_| is_free(address));
    let attempt = |_| {
        let first = (FIRST + NEXT.fetch_add(count, Ordering::Relaxed) % COUNT) as u16;
        Some((first, (first..).take(count).map(loopback).map(lock).collect::<Option<_>>()?))
    };
    (0..COUNT).find_map(attempt).expect("cannot bind enough ports from 10000 to 31999")
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// The probe must not listen. A child process can inherit it, which would block the port.
fn is_free(address: SocketAddr) -> bool {
    let probe = socket(AddressFamily::INET, SocketType::STREAM, None).expect("a socket can be created");
    set_socket_reuseaddr(&probe, true).expect("the socket has this option");
    bind(&probe, &address).is_ok()
}
