//! Finds out whether a node can listen on both of its addresses.

use std::{
    io::{self, ErrorKind},
    net::{SocketAddr, TcpListener, ToSocketAddrs},
};

use raft_actor_protocol::Address;

/// Another program can use the port of one trial by chance.
const TRIALS: usize = 3;

/// Returns whether the listener for clients would occupy the address for peers. Resolves the names only if
/// the ports are equal.
pub(super) fn collide(clients: &str, peers: &str) -> bool {
    let (Ok(one), Ok(other)) = (Address::parse(clients), Address::parse(peers)) else { return false };
    if one.port() != other.port() || one.port() == Some(0) {
        return false;
    }
    // A name that does not resolve yet proves nothing.
    let resolve = |address: &str| Vec::from_iter(address.to_socket_addrs().into_iter().flatten());
    let (clients, peers): (Vec<SocketAddr>, Vec<SocketAddr>) = (resolve(clients), resolve(peers));
    one.is_same(&other) || (0..TRIALS).all(|_| collide_on_a_free_port(&clients, &peers))
}

/// The operating system decides which addresses overlap, such as `[::]` and `0.0.0.0`. The trial uses another
/// port, because the node may be running. Like the node, it takes the first address of a name that works.
fn collide_on_a_free_port(clients: &[SocketAddr], peers: &[SocketAddr]) -> bool {
    let bind = |mut address: SocketAddr, port: u16| {
        address.set_port(port);
        TcpListener::bind(address)
    };
    let Some(listener) = clients.iter().find_map(|address| bind(*address, 0).ok()) else { return false };
    let Ok(taken) = listener.local_addr() else { return false };
    let errors: Option<Vec<io::Error>> = peers.iter().map(|peer| bind(*peer, taken.port()).err()).collect();
    errors.is_some_and(|errors| errors.iter().any(|error| error.kind() == ErrorKind::AddrInUse))
}
