//! `bench failover`: measures the time from the failure of a leader to the next successful write.

use std::{
    thread,
    time::{Duration, Instant},
};

use clap::ArgMatches;

use crate::{
    Failure,
    nodes::{Cluster, Stage, System},
    report::{Report, Sample},
    writers::Writers,
};

/// Both systems use the default timeouts of this service. etcd chooses its election timeouts randomly between
/// one and two times the configured value.
pub(crate) const OURS: [&str; 6] =
    ["--heartbeat-interval-ms", "50", "--election-timeout-min-ms", "300", "--election-timeout-max-ms", "600"];
pub(crate) const ETCD: [&str; 4] = ["--heartbeat-interval", "50", "--election-timeout", "300"];

/// The time between two writes, which is also the precision of the measurement.
const PAUSE: Duration = Duration::from_millis(5);

/// The maximum time without writes. After that, the benchmark fails.
const GAP_MAX: Duration = Duration::from_secs(30);

/// The way in which the leader fails.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// The process is killed, so its connections are closed.
    Kill,
    /// The process is paused. Its connections stay open, but it does not respond.
    Freeze,
}

/// Lets the leader of a new cluster fail several times in each way, for each system.
pub(crate) fn round(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let times = flags.get_one::<u64>("times").copied().unwrap_or(4);
    for system in stage.systems(round) {
        let flags: &[&str] = if system == System::Ours { &OURS } else { &ETCD };
        let mut cluster = stage.start(system, 3, flags)?;
        for kind in [Kind::Kill, Kind::Freeze] {
            for _ in 0..times {
                let gap = once(&mut cluster, kind)?;
                let point = if kind == Kind::Kill { "the leader is killed" } else { "the leader freezes" };
                report.add(Sample {
                    point: point.to_owned(),
                    system,
                    round,
                    figures: vec![("ms without writes".to_owned(), gap.as_secs_f64() * 1e3)],
                });
            }
        }
    }
    Ok(())
}

fn once(cluster: &mut Cluster, kind: Kind) -> Result<Duration, Failure> {
    let leader = cluster.wait_for_leader()?;
    for node in 0..cluster.len() {
        cluster.wait_until_caught_up(node)?;
    }
    let survivors = (0..cluster.len()).filter(|node| *node != leader).map(|node| cluster.address(node));
    let writers = Writers::every(PAUSE, survivors.collect());
    // Wait for a random time, so that the failures happen at different times between two heartbeats.
    thread::sleep(Duration::from_millis(700 + fastrand::u64(..100)));
    let process = cluster.process(leader).ok_or("the leader is not running")?;
    let killed = Instant::now();
    let moment = match kind {
        Kind::Kill => {
            cluster.kill(leader);
            killed
        }
        // Writes that are sent before the signal arrives may still succeed, so start measuring after it.
        Kind::Freeze => {
            cluster.signal(leader, "STOP");
            Instant::now()
        }
    };
    let gap = writers.first_answer_after(moment, GAP_MAX);
    match kind {
        Kind::Kill => cluster.start(leader)?,
        Kind::Freeze => cluster.signal(leader, "CONT"),
    }
    writers.stop();
    gap.ok_or_else(|| {
        format!("no write has succeeded within {GAP_MAX:?} after the failure of process {process}").into()
    })
}
