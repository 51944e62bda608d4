//! The health checks of load balancers and monitors.

use std::{io::Write, net::TcpStream};

use raft_harness::http::read_until;

use super::{TIMEOUT, certificates, cluster, wait_for_write};
use crate::health::{get, raftctl};

#[test]
fn each_get_route_responds_to_head_and_keeps_the_connection_usable() {
    let mut cluster = cluster(1);
    cluster.start(1);
    wait_for_write(&cluster, 1);
    let mut stream = TcpStream::connect(cluster.address(1)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let routes = include_str!("../interface/routes.txt").lines();
    let paths = routes.filter_map(|line| line.strip_prefix("serve ")?.strip_suffix(" GET"));
    // These paths redirect, or open a WebSocket.
    for path in
        paths.filter(|path| !["/raft", "/link", "/request", "/watch"].iter().any(|end| path.ends_with(end)))
    {
        write!(stream, "HEAD {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        let head = read_until(&mut stream, "\r\n\r\n");
        let is_like_get = || head.starts_with(&format!("HTTP/1.1 {}", get(&cluster, 1, path).0));
        assert!(head.starts_with("HTTP/1.1 200") || is_like_get(), "{path}: {head}");
    }
    assert!(!get(&cluster, 1, "/metrics").1.contains("\nraft_backup_timestamp_seconds"));
}

#[test]
fn a_check_that_ends_with_a_reset_is_not_logged() {
    let mut cluster = cluster(1);
    let certs = certificates(&cluster, "certs");
    cluster.flags.push(format!("--certs={}/node-1", certs.display()));
    cluster.start(1);
    assert_eq!(raftctl(&cluster, 1, &format!("--certs {}/viewer health --wait 1m", certs.display())).0, 0);
    let check = TcpStream::connect(cluster.address(1)).unwrap();
    rustix::net::sockopt::set_socket_linger(check, Some(std::time::Duration::ZERO)).unwrap();
    let mut plain = TcpStream::connect(cluster.address(1)).unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    cluster.wait_for_log(1, "the caller does not use TLS");
    assert_eq!(cluster.log(1).matches("rejected a connection").count(), 1);
}
