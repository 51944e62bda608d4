//! Each function measures one variant of a part, on a new cluster.

use std::{
    fs,
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use raft_service::{
    ConnectOptions,
    raft_actor_client::Operator,
    tokio::{self, sync::Notify, task::JoinSet, time},
};

use crate::{
    Options, Result, TIMEOUT,
    load::{KEYS, Load, Requests, VALUE_BYTES},
    nodes::{Nodes, Setup},
    table::Figures,
};

pub async fn writes(system: &str, options: &Options) -> Result<Figures> {
    let nodes = match system {
        "etcd" => Nodes::etcd(options.grpc_connections, "")?,
        _ => Nodes::map("plain", Setup::Plain, "")?,
    };
    throughput(&nodes, nodes.writes(nodes.leader()?).await?, &options.in_flight, options).await
}

pub async fn tls(variant: &str, options: &Options) -> Result<Figures> {
    let nodes = Nodes::map("plain", if variant == "TLS" { Setup::Tls } else { Setup::Plain }, "")?;
    throughput(&nodes, nodes.writes(nodes.leader()?).await?, &[options.writers], options).await
}

pub async fn groups(count: usize, options: &Options) -> Result<Figures> {
    let nodes = Nodes::map("sharded", Setup::Groups(count), "")?;
    let operator = Operator::new(nodes.processes.addresses(), TIMEOUT);
    nodes.wait("all groups", || {
        operator.groups().ok()?.filter(|all| all.is_healthy && all.group_count > count)
    })?;
    let client =
        raft_service::connect_sharded(nodes.processes.addresses(), ConnectOptions::default()).await?;
    throughput(&nodes, Load::new(Requests::Sharded(client)), &[options.writers], options).await
}

async fn throughput(nodes: &Nodes, load: Arc<Load>, points: &[u32], options: &Options) -> Result<Figures> {
    // This opens the connections and the sessions.
    load.run(options.writers, Duration::from_millis(300)).await?;
    let mut figures = Vec::new();
    for in_flight in points {
        let result = load.run(*in_flight, Duration::from_secs(options.seconds.into())).await?;
        figures.push((format!("{in_flight} in flight: writes per second"), result.per_second));
        figures.push((format!("{in_flight} in flight: p99, ms"), result.p99_ms));
        figures.push((format!("{in_flight} in flight: RssAnon, MiB"), nodes.memory()?));
    }
    nodes.check_applied(&load).await?;
    Ok(figures)
}

/// Sends one JSON request per write with wrk, without sessions.
pub fn json(program: &str, options: &Options) -> Result<Figures> {
    let nodes = Nodes::map(program, Setup::Plain, "")?;
    let script = nodes.processes.path("write.lua");
    let lua = format!(
        r#"local all = {{}}
        wrk.headers["content-type"] = "application/json"
        function init() for key = 1, {KEYS} do
          local body = ('[["key-%09d","%s"]]'):format(key, ("v"):rep({VALUE_BYTES}))
          all[key] = wrk.format("POST", nil, nil, body)
        end end
        function request() return all[math.random({KEYS})] end
        function done(it)
          for _, count in pairs(it.errors) do if count > 0 then return end end
          if it.requests > 0 then print(it.requests / it.duration * 1e6) end
        end"#
    );
    fs::write(&script, lua)?;
    let url = format!("http://{}/raft/v1/write", nodes.processes.address(nodes.leader()?));
    let run = |seconds: u32| -> Result<f64> {
        let mut wrk = Command::new("wrk");
        wrk.args(["-t1", "-c64", &format!("-d{seconds}"), "-s"]).arg(&script).arg(&url);
        let output = wrk.output().map_err(|error| format!("cannot run wrk: {error}"))?;
        let text = String::from_utf8([output.stderr, output.stdout].concat())?;
        let rate = text.lines().last().and_then(|line| line.parse().ok());
        Ok(rate.ok_or(format!("requests of wrk have failed:\n{text}"))?)
    };
    run(1)?;
    Ok(vec![("64 connections: writes per second".to_owned(), run(options.seconds)?)])
}

/// The timeouts are those of `docs/src/reference/configuration.md`.
pub async fn delay(timeouts: &str, options: &Options) -> Result<Figures> {
    let flags = match timeouts {
        "zones" => {
            "--heartbeat-interval-ms 100 --election-timeout-min-ms 1000 --election-timeout-max-ms 2000"
        }
        "continents" => {
            "--heartbeat-interval-ms 500 --election-timeout-min-ms 3000 --election-timeout-max-ms 6000 \
             --request-timeout-ms 15000"
        }
        _ => "",
    };
    let round_trip = Duration::from_millis(options.round_trip_ms.into());
    let nodes = Nodes::map("plain", Setup::Delayed(round_trip), flags)?;
    let leader = nodes.leader()?;
    let (writes, mut figures) = (nodes.writes(leader).await?, Vec::new());
    let reads = async |node: usize| nodes.client(&[node]).await.map(Requests::Read).map(Load::new);
    for (name, load, in_flight) in [
        ("write", &writes, 1),
        ("write", &writes, 64),
        ("read on the leader", &reads(leader).await?, 64),
        ("read on a follower", &reads(leader % 3 + 1).await?, 64),
    ] {
        let median = load.run(in_flight, round_trip * 15).await?.median_ms / f64::from(options.round_trip_ms);
        figures
            .push((format!("{in_flight} in flight: median {name}, round trips of {round_trip:?}"), median));
    }
    if nodes.leader()? != leader {
        return Err("the leader has changed during the measurement".into());
    }
    Ok(figures)
}

/// etcd gets the default timeouts of raft-actor, which are shorter than its own.
pub async fn failover(system: &str) -> Result<Figures> {
    let nodes = match system {
        "etcd" => Nodes::etcd(1, "--heartbeat-interval 50 --election-timeout 300")?,
        _ => Nodes::map("plain", Setup::Plain, "")?,
    };
    let mut figures = Vec::new();
    for signal in ["STOP", "KILL"] {
        let leader = nodes.leader()?;
        let survivors = [nodes.writes(leader % 3 + 1).await?, nodes.writes((leader + 1) % 3 + 1).await?];
        // The random duration spreads the failures between two heartbeats.
        survivors[0].run(1, Duration::from_millis(fastrand::u64(500..600))).await?;
        if nodes.leader()? != leader {
            return Err("the leader has changed before its failure".into());
        }
        let start = Instant::now();
        nodes.processes.send_signal(leader, signal);
        time::timeout(TIMEOUT, first_write(&survivors)).await?;
        figures.push((format!("No writes after SIG{signal}, ms"), start.elapsed().as_secs_f64() * 1e3));
        if signal == "STOP" {
            nodes.processes.thaw(leader);
        }
    }
    Ok(figures)
}

/// Starts a write every 5 ms until one succeeds, so that the result does not depend on a client's backoff.
async fn first_write(survivors: &[Arc<Load>]) {
    let (success, mut writes) = (Arc::new(Notify::new()), JoinSet::new());
    while writes.is_empty() || time::timeout(Duration::from_millis(5), success.notified()).await.is_err() {
        let (load, success) = (survivors[writes.len() % survivors.len()].clone(), success.clone());
        writes.spawn(async move { load.send(0).await.map(|()| success.notify_one()) });
    }
}

/// Kills the leader under load. Every write must succeed, and be applied once.
pub async fn crash(options: &Options) -> Result<Figures> {
    let nodes = Nodes::map("plain", Setup::Plain, "")?;
    let leader = nodes.leader()?;
    let load =
        Load::new(Requests::Write(nodes.client(&[leader, leader % 3 + 1, (leader + 1) % 3 + 1]).await?));
    let kill = async {
        time::sleep(Duration::from_millis(500)).await;
        nodes.processes.send_signal(leader, "KILL");
    };
    tokio::join!(load.run(options.writers, Duration::from_millis(800)), kill).0?;
    Ok(vec![("Writes acknowledged, and applied".to_owned(), nodes.check_applied(&load).await? as f64)])
}
