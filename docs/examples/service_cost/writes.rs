//! `writes`: sends puts to the leader of three processes with default settings.

use std::{
    env, io,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use raft_harness::{Processes, http::Connection, poll};
use serde_json::Value;

use crate::{Failure, SERVER_VARIABLE};

const ROUNDS: usize = 11;
const CONNECTIONS: u64 = 64;
const KEYS: u64 = 10_000;
const WARM_UP: Duration = Duration::from_secs(1);
const DURATION: Duration = Duration::from_secs(4);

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
    let mut nodes: Processes = Processes::new_in(directory, 3)?;
    for node in nodes.nodes() {
        let mut command = Command::new(env::current_exe()?);
        command.args(nodes.node_flags(node, 3)).env(SERVER_VARIABLE, kind);
        nodes.spawn(node, command)?;
    }
    let leader: String = find_leader(&nodes)?;
    load(&leader, WARM_UP)?;
    Ok(load(&leader, DURATION)? as f64 / DURATION.as_secs_f64())
}

fn find_leader(nodes: &Processes) -> Result<String, Failure> {
    let ask = || {
        let status = Connection::open(&nodes.address(1)).ok()?.request("GET /raft/v1/status", "").ok()?;
        Some(nodes.address(serde_json::from_slice::<Value>(&status).ok()?["leader"].as_u64()? as usize))
    };
    let leader: Option<String> = poll(Duration::from_secs(20), Duration::from_millis(200), ask);
    Ok(leader.ok_or("the nodes have elected no leader within 20 s")?)
}

/// Returns the number of writes. Fails if one of them fails.
fn load(leader: &str, duration: Duration) -> Result<u64, Failure> {
    let until: Instant = Instant::now() + duration;
    let client = move |number: u64| -> io::Result<u64> {
        let (mut connection, value) = (Connection::open(leader)?, "v".repeat(128));
        let mut writes: u64 = 0;
        while Instant::now() < until {
            connection.request(&format!("POST /put/{}", (writes * CONNECTIONS + number) % KEYS), &value)?;
            writes += 1;
        }
        Ok(writes)
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CONNECTIONS).map(|number| scope.spawn(move || client(number))).collect();
        clients.into_iter().map(|client| Ok(client.join().map_err(|_| "a client has panicked")??)).sum()
    })
}
