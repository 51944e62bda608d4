//! Clients open more connections than a node has file descriptors.

use std::{
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    path::PathBuf,
    process::Command,
    time::Duration,
};

use raft_harness::process::Process;

use super::{TIMEOUT, certificates, cluster};
use crate::harness::{Cluster, wait_until};

/// Two nodes, of which node 1 may open 200 files.
struct Pair {
    cluster: Cluster,
    certificates: Option<PathBuf>,
    peer_addresses: Option<[String; 2]>,
    watches: Vec<Process>,
}

impl Pair {
    fn start(&mut self, node: usize) {
        let flags = &mut self.cluster.flags;
        if let Some(directory) = &self.certificates {
            flags.push(format!("--certs={}/node-{node}", directory.display()));
        }
        if let Some(addresses) = &self.peer_addresses {
            flags.push(format!("--members=1={},2={}", addresses[0], addresses[1]));
            flags.push(format!("--peer-address={}", addresses[node - 1]));
        }
        self.cluster.start(node);
    }

    fn curl(&self, node: usize, path: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*"]);
        if let Some(client) = self.certificates.as_ref().map(|directory| directory.join("operator")) {
            for (flag, file) in [("--cacert", "ca.pem"), ("--cert", "cert.pem"), ("--key", "key.pem")] {
                curl.arg(flag).arg(client.join(file));
            }
        }
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        curl.arg(format!("{scheme}://{}{path}", self.cluster.address(node)));
        curl
    }

    /// Repeats a request until the response contains `words`. It posts a key, unless it is a probe.
    fn wait_for(&self, node: usize, path: &str, words: &str) {
        let body: &[&str] = if path.starts_with("/v3/") { &["--data", r#"{"key":"YQ=="}"#] } else { &[] };
        wait_until(TIMEOUT, &format!("{words:?} from {path} of node {node}"), || {
            let output = self.curl(node, path).args(["--include", "--max-time", "10"]).args(body).output();
            String::from_utf8_lossy(&output.unwrap().stdout).contains(words)
        });
    }

    /// Opens watches on node 1 until it refuses one. It opens one at a time, because a busy machine can't
    /// finish many TLS handshakes at once before the node closes their connections.
    fn watch(&mut self) {
        for number in self.watches.len()..200 {
            let file = self.cluster.data(1).with_file_name(format!("watch-{number}"));
            let mut curl = self.curl(1, "/v3/watch");
            curl.args(["--no-buffer", "--show-error", "--data", r#"{"create_request":{"key":"cXVpZXQ="}}"#]);
            let mut watch = Process::spawn(curl.stdout(File::create(&file).unwrap())).unwrap();
            let has = |words: &str| fs::read_to_string(&file).unwrap().contains(words);
            wait_until(TIMEOUT, "a watch to begin or to end", || {
                has("\"created\"") || watch.exit_within(Duration::ZERO).is_some()
            });
            self.watches.push(watch);
            if has("has reached its limit of") {
                return;
            }
        }
        panic!("node 1 has refused none of 200 watches");
    }
}

fn peers_and_probes_get_through(with_tls: bool, with_peer_port: bool) {
    raft_net_http::internal::raise_open_files_limit();
    let mut cluster = cluster(2);
    cluster.under.insert(1, ["sh", "-c", "ulimit -n 200; exec \"$@\"", "sh"].map(str::to_owned).to_vec());
    let certificates = with_tls.then(|| certificates(&cluster, "certs"));
    let peer_addresses = with_peer_port.then(|| [(); 2].map(|()| crate::ports::reserve().to_string()));
    let mut pair = Pair { cluster, certificates, peer_addresses, watches: Vec::new() };
    (1..=2).for_each(|node| pair.start(node));
    pair.wait_for(1, "/v3/kv/put", "200 OK");

    pair.watch();
    pair.cluster.kill(2);
    let ports =
        [pair.cluster.address(1)].into_iter().chain(pair.peer_addresses.iter().map(|it| it[0].clone()));
    let silent = |address: String| (0..250).map(move |_| TcpStream::connect(&address).unwrap());
    let _silent: Vec<TcpStream> = ports.flat_map(silent).collect();
    pair.start(2);
    pair.wait_for(2, "/v3/kv/put", "200 OK");
    // The killed peer may have left a connection free for clients.
    pair.watch();
    for probe in ["/livez", "/readyz", "/metrics"] {
        pair.wait_for(1, probe, "200 OK");
    }

    pair.watches.clear();
    pair.wait_for(1, "/v3/kv/put", "200 OK");
    assert!(!pair.cluster.log(1).contains("Too many open files"), "{}", pair.cluster.log(1));
}

#[test]
fn listeners_for_events_do_not_crowd_out_the_health_check() {
    let mut cluster = cluster(2);
    cluster.under.insert(1, ["sh", "-c", "ulimit -n 200; exec \"$@\"", "sh"].map(str::to_owned).to_vec());
    let peer_addresses = Some([(); 2].map(|()| crate::ports::reserve().to_string()));
    let mut pair = Pair { cluster, certificates: None, peer_addresses, watches: Vec::new() };
    (1..=2).for_each(|node| pair.start(node));
    pair.wait_for(1, "/v3/kv/put", "200 OK");

    // Each listener makes its node open a stream to the other one.
    let listen = |node: usize| {
        let mut stream = TcpStream::connect(pair.cluster.address(node)).unwrap();
        stream.write_all(b"GET /raft/v1/events?status=false HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        stream.read_exact(&mut [0]).unwrap();
        stream
    };
    let _listeners: Vec<TcpStream> = (0..60).map(|number| listen(1 + number % 2)).collect();
    wait_until(TIMEOUT, "a refused stream", || pair.cluster.log(1).contains("too many requests"));
    for node in 1..=2 {
        pair.wait_for(node, "/raft/v1/cluster", r#""is_healthy":true"#);
    }
}

#[test]
fn clients_cannot_block_a_shared_port() {
    peers_and_probes_get_through(false, false);
}

#[test]
fn clients_cannot_block_a_shared_port_with_tls() {
    peers_and_probes_get_through(true, false);
}

#[test]
fn clients_cannot_block_two_ports() {
    peers_and_probes_get_through(false, true);
}

#[test]
fn clients_cannot_block_two_ports_with_tls() {
    peers_and_probes_get_through(true, true);
}
