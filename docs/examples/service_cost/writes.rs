//! `writes`: sends puts to the leader of three processes with default settings.

use std::{
    env,
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::{Failure, SERVER_VARIABLE};

const ROUNDS: usize = 11;
const CONNECTIONS: u64 = 64;
const KEYS: u64 = 10_000;
const WARM_UP: Duration = Duration::from_secs(1);
const DURATION: Duration = Duration::from_secs(4);

/// Kills its process when it is dropped.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(crate) fn run(directory: &Path) -> Result<(), Failure> {
    println!("durable writes of 128 bytes per second, {CONNECTIONS} connections, three processes");
    let mut ratios: Vec<f64> = Vec::new();
    for round in 1..=ROUNDS {
        // The disk is still busy after a run, so each program goes first in every other round.
        let first: Option<f64> = (round % 2 == 0).then(|| measure(directory, "service")).transpose()?;
        let composed: f64 = measure(directory, "composed")?;
        let service: f64 = first.map_or_else(|| measure(directory, "service"), Ok)?;
        println!(
            "round {round}: composed {composed:.0}, service {service:.0}, ratio {:.2}",
            service / composed
        );
        ratios.push(service / composed);
    }
    ratios.sort_by(f64::total_cmp);
    println!("median ratio {:.2} ({:.2} to {:.2})", ratios[ROUNDS / 2], ratios[0], ratios[ROUNDS - 1]);
    Ok(())
}

fn measure(directory: &Path, kind: &str) -> Result<f64, Failure> {
    let data = tempfile::tempdir_in(directory)?;
    let free: Vec<TcpListener> =
        (0..3).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<_>>()?;
    let addresses: Vec<SocketAddr> =
        free.into_iter().map(|port| port.local_addr()).collect::<io::Result<_>>()?;
    let members: Vec<String> = (1..).zip(&addresses).map(|(id, address)| format!("{id}={address}")).collect();
    let start = |(id, address): (u64, &SocketAddr)| {
        let mut command = Command::new(env::current_exe()?);
        command.args(["--node-id", &id.to_string(), "--address", &address.to_string()]);
        command.args(["--members", &members.join(","), "--data"]).arg(data.path().join(id.to_string()));
        command.env(SERVER_VARIABLE, kind).stderr(Stdio::null()).spawn().map(Server)
    };
    let _servers: Vec<Server> = (1..).zip(&addresses).map(start).collect::<io::Result<_>>()?;
    let leader: SocketAddr = find_leader(&addresses)?;
    load(leader, WARM_UP)?;
    Ok(load(leader, DURATION)? as f64 / DURATION.as_secs_f64())
}

fn find_leader(addresses: &[SocketAddr]) -> Result<SocketAddr, Failure> {
    let ask = || {
        let mut stream = BufReader::new(TcpStream::connect(addresses[0]).ok()?);
        let status: Value =
            serde_json::from_slice(&request(&mut stream, "GET /raft/v1/status", "").ok()?).ok()?;
        addresses.get(status["leader"].as_u64()? as usize - 1).copied()
    };
    let leader: Option<SocketAddr> = (0..100).find_map(|_| {
        thread::sleep(Duration::from_millis(200));
        ask()
    });
    Ok(leader.ok_or("the nodes have elected no leader within 20 s")?)
}

/// Returns the number of writes. Fails if one of them fails.
fn load(leader: SocketAddr, duration: Duration) -> Result<u64, Failure> {
    let until: Instant = Instant::now() + duration;
    let client = move |number: u64| -> io::Result<u64> {
        let (mut stream, value) = (BufReader::new(TcpStream::connect(leader)?), "v".repeat(128));
        let mut writes: u64 = 0;
        while Instant::now() < until {
            request(&mut stream, &format!("POST /put/{}", (writes * CONNECTIONS + number) % KEYS), &value)?;
            writes += 1;
        }
        Ok(writes)
    };
    let clients: Vec<_> = (0..CONNECTIONS).map(|number| thread::spawn(move || client(number))).collect();
    clients.into_iter().map(|client| Ok(client.join().map_err(|_| "a client has panicked")??)).sum()
}

/// A full HTTP client would take CPU time from the nodes, and hide their difference.
fn request(stream: &mut BufReader<TcpStream>, line: &str, body: &str) -> io::Result<Vec<u8>> {
    let request =
        format!("{line} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.get_mut().write_all(request.as_bytes())?;
    let mut head = String::new();
    while stream.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let Some(length) = length.filter(|_| head.starts_with("HTTP/1.1 200")) else {
        return Err(io::Error::other(format!("a request has failed: {head:?}")));
    };
    let mut body: Vec<u8> = vec![0; length];
    stream.read_exact(&mut body).map(|()| body)
}
