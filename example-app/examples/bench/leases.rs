//! `bench leases`: kills the leader while a key has a lease, and measures when the key disappears.

use std::{
    thread,
    time::{Duration, Instant},
};

use clap::ArgMatches;
use serde_json::json;

use crate::{
    Failure,
    failover::{ETCD, OURS},
    nodes::{Cluster, Stage, System},
    report::{Report, Sample},
    watch::{WATCHED, Watch},
    writers::Writers,
};

const TTL: Duration = Duration::from_secs(2);

/// Kills the leader of a new cluster several times, for each system. Fails if a lease expires early.
pub(crate) fn round(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    for system in stage.systems(round) {
        let mut cluster = stage.start(system, 3, if system == System::Ours { &OURS } else { &ETCD })?;
        for (point, is_busy) in [("no other writes", false), ("10 writes per second", true)] {
            for _ in 0..flags.get_one::<u64>("times").copied().unwrap_or(1) {
                let figures = vec![("ms late".to_owned(), once(&mut cluster, is_busy)?.as_secs_f64() * 1e3)];
                report.add(Sample { point: point.to_owned(), system, round, figures });
            }
        }
    }
    Ok(())
}

/// Returns how late the lease expires, apart from the time without a leader.
fn once(cluster: &mut Cluster, is_busy: bool) -> Result<Duration, Failure> {
    (0..cluster.len()).try_for_each(|node| cluster.wait_until_caught_up(node))?;
    let leader = cluster.wait_for_leader()?;
    let survivor = cluster.address((leader + 1) % cluster.len());
    let mut watch = Watch::open(&survivor, 0)?;
    let writers = is_busy.then(|| Writers::every(Duration::from_millis(100), vec![survivor]));
    let granted = Instant::now();
    let lease = cluster.ask(leader, "/v3/lease/grant", &json!({ "TTL": TTL.as_secs() }));
    cluster.put(leader, &json!({ "key": WATCHED, "lease": lease.ok_or("cannot create a lease")?["ID"] }))?;
    thread::sleep(Duration::from_millis(fastrand::u64(..1_000)));
    let killed = Instant::now();
    cluster.kill(leader);
    cluster.wait("a leader", || cluster.leader().is_some())?;
    let without_leader = killed.elapsed();
    watch.wait_for("\"DELETE\"")?;
    let late = granted.elapsed().checked_sub(TTL).ok_or("a lease has expired early")?;
    writers.map(Writers::stop);
    cluster.start(leader)?;
    Ok(late.saturating_sub(without_leader))
}
