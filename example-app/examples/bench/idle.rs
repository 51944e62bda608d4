//! Measures what idle groups cost a node, and how long the node needs to restart.

use std::{
    ops::Range,
    thread,
    time::{Duration, Instant},
};

use raft_actor_client::{Operator, groups::Overview};

use crate::{
    Failure, machine,
    nodes::{Cluster, Stage, System},
    report::Sample,
    shards::{elections, overview, sample},
};

pub(crate) const POINT: &str = "idle groups";

/// The pause between two checks. A check visits all groups, so frequent checks would slow the nodes down.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Leaves `groups` groups idle for `seconds`, and reports the largest figures of the three nodes.
pub(crate) fn measure(stage: &Stage, groups: u64, seconds: u64, round: u64) -> Result<Sample, Failure> {
    let mut cluster: Cluster = stage.cluster(System::Ours, 3, &["--groups", &groups.to_string()])?;
    cluster.subcommand = "serve-sharded";
    let first_start: f64 = restart(&mut cluster, 0..3)?;
    let operator: Operator = Operator::new((0..3).map(|node| cluster.address(node)), Duration::from_secs(10));
    let is_healthy = |all: Overview| all.is_healthy && all.group_count as u64 == groups + 1;
    cluster.wait("all groups", || overview(&operator).is_ok_and(is_healthy))?;

    let before: Overview = overview(&operator)?;
    let processes: Vec<u32> = cluster.processes();
    let clock: machine::Clock = machine::Clock::start(&processes);
    thread::sleep(Duration::from_secs(seconds));
    let cpu: f64 = clock.stop().seconds.into_iter().fold(0.0, f64::max) / seconds as f64;
    let largest = |figure: fn(u32) -> f64| processes.iter().copied().map(figure).fold(0.0, f64::max);
    let mut disk: u64 = 0;
    for node in 0..cluster.len() {
        disk = disk.max(machine::allocated_bytes(&cluster.data(node))?);
    }
    let figures: [(&str, f64); 8] = [
        ("Threads", largest(machine::threads)),
        ("Memory, MiB", largest(|process| machine::mebibytes(process, "VmRSS"))),
        ("Disk, MiB", disk as f64 / f64::from(1 << 20)),
        ("CPU time, % of a core", cpu * 100.0),
        ("Elections while idle", elections(&before, &overview(&operator)?)? as f64),
        ("First start, s", first_start),
        ("Restart of one node, s", restart(&mut cluster, 0..1)?),
        ("Restart of all nodes, s", restart(&mut cluster, 0..3)?),
    ];
    Ok(sample(format!("{groups} {POINT}"), round, &figures))
}

/// Kills and starts nodes. Returns the seconds from their start until each can serve a linearizable read in
/// every group.
pub(crate) fn restart(cluster: &mut Cluster, nodes: Range<usize>) -> Result<f64, Failure> {
    nodes.clone().for_each(|node| cluster.kill(node));
    let start: Instant = Instant::now();
    nodes.clone().try_for_each(|node| cluster.start(node))?;
    for node in nodes {
        cluster.wait("a node to be ready", || {
            let is_ready: bool = cluster.get(node, "/readyz").is_some();
            if !is_ready {
                thread::sleep(POLL_INTERVAL);
            }
            is_ready
        })?;
    }
    Ok(start.elapsed().as_secs_f64())
}
