//! Reserves ports for servers that start later, or restart. `raft-harness` compiles this file, too.

use std::{
    net::{SocketAddr, UdpSocket},
    process,
    sync::atomic::{AtomicUsize, Ordering},
};

use rustix::net::{AddressFamily, SocketType, bind, socket, sockopt::set_socket_reuseaddr};

/// The ports are below the ephemeral range, so the system never assigns one of them to another socket.
const FIRST: usize = 10_000;
const COUNT: usize = 22_000;

/// Returns the first of `count` consecutive free ports, and their locks.
///
/// A lock is a UDP socket with the same port. It keeps out the tests of all threads and processes.
pub(crate) fn lock(count: usize) -> (u16, Vec<UdpSocket>) {
    // Each process starts elsewhere, and each search continues the last one. So a late request to a stopped
    // node reaches no other test.
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let start = process::id() as usize % COUNT * 97;
    let lock = |address| UdpSocket::bind(address).ok().filter(|_| is_free(address));
    let attempt = |_| {
        let first = (FIRST + (start + NEXT.fetch_add(count, Ordering::Relaxed)) % COUNT) as u16;
        Some((first, (first..).take(count).map(loopback).map(lock).collect::<Option<_>>()?))
    };
    (0..COUNT).find_map(attempt).expect("cannot bind enough loopback ports from 10000 to 31999")
}

pub(crate) fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// The probe must not listen. A child process can inherit it, which would block the port.
pub(crate) fn is_free(address: SocketAddr) -> bool {
    let probe = socket(AddressFamily::INET, SocketType::STREAM, None);
    probe.and_then(|probe| set_socket_reuseaddr(&probe, true).and_then(|()| bind(&probe, &address))).is_ok()
}
