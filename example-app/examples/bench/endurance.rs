//! `bench endurance`: keeps the sharded store under full load, and checks that it loses no write.

use std::{
    thread,
    time::{Duration, Instant},
};

use clap::ArgMatches;
use raft_actor::NodeId;
use raft_actor_client::{Operator, cluster::NodeReport, groups::Overview};

use crate::{
    Failure,
    idle::restart,
    machine,
    nodes::{Cluster, Stage},
    report::{Report, Sample},
    shards::{Setup, elections, number, overview, percentile, sample, write_until},
};

pub(crate) fn endurance(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let (groups, writers, seconds) =
        (number(flags, "groups"), number(flags, "writers"), number(flags, "seconds"));
    report.add(endure(stage, groups, writers, seconds, round)?);
    Ok(())
}

/// Counts the elections under full load. Then kills a node while the load continues, and counts the writes.
/// Finally, kills all nodes, and counts the writes that they recover from their disks.
pub(crate) fn endure(
    stage: &Stage,
    groups: u64,
    writers: u64,
    seconds: u64,
    round: u64,
) -> Result<Sample, Failure> {
    let mut setup = Setup::start(stage, groups)?;
    let before = overview(&setup.operator)?;
    let mut times = setup.write(writers, seconds)?;
    let after = overview(&setup.operator)?;
    let peaks = setup.cluster.processes().into_iter().map(|id| machine::mebibytes(id, "VmHWM"));
    let memory: f64 = peaks.fold(0.0, f64::max);

    let (&victim, totals) = after.nodes.iter().max_by_key(|(_, node)| node.leads).ok_or("no nodes")?;
    let Setup { cluster, operator, client, system } = &mut setup;
    let (last_puts, leaderless) = thread::scope(|scope| {
        let failover = scope.spawn(|| failover(cluster, operator, victim).map_err(|error| error.to_string()));
        (system.block_on(write_until(client, writers, || failover.is_finished())), failover.join())
    });
    let acknowledged = (times.len() + last_puts?.len()) as u64;
    setup.check_applied(acknowledged)?;
    let restart_seconds: f64 = restart(&mut setup.cluster, 0..3)?;
    setup.check_applied(acknowledged)?;
    let has_snapshot = |node: &NodeReport| node.status.as_ref().is_some_and(|it| it.snapshot_index.is_some());
    let compacted: usize = after.groups.values().filter(|it| it.nodes.values().all(has_snapshot)).count();
    let figures = [
        ("puts, each applied once", acknowledged as f64),
        ("p99 ms", percentile(&mut times, 99)),
        ("slowest put ms", percentile(&mut times, 100)),
        ("elections", elections(&before, &after)? as f64),
        ("groups with a snapshot", compacted as f64),
        ("MiB of a node", memory),
        ("leaders killed", totals.leads as f64),
        ("ms until all replaced", leaderless.map_err(|_| "the failover has panicked")??.as_secs_f64() * 1e3),
        ("restart of all nodes, s", restart_seconds),
    ];
    Ok(sample(format!("{groups} groups for {seconds} s"), round, &figures))
}

/// Kills a node, and returns the time until every group has a leader again.
fn failover(cluster: &mut Cluster, operator: &Operator, victim: NodeId) -> Result<Duration, Failure> {
    thread::sleep(Duration::from_secs(1));
    let start = Instant::now();
    cluster.kill(victim.0 as usize - 1);
    let all_lead =
        |all: Overview| all.groups.values().all(|it| it.leader.is_some_and(|leader| leader != victim));
    cluster.wait("new leaders", || overview(operator).is_ok_and(all_lead))?;
    Ok(start.elapsed())
}
