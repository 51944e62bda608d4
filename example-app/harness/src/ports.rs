//! Ports for servers that start later, restart, or never start.

// A dependency on `raft-service` would make the tests of every package build the whole framework.
#[path = "../../../raft-net-http/service/src/testing/ports.rs"]
mod locks;

use std::{mem, net::SocketAddr};

pub(crate) use self::locks::lock;
use self::locks::loopback;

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
