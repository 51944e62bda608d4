//! `leases`: kills the leader while a key has a lease, and measures when the key disappears.

use std::{
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use serde_json::json;

use crate::{
    Result,
    cluster::Cluster,
    http::Http,
    json_api::{self, ETCD_QUOTA, WATCHED, Watch},
    positive,
    program::{ETCD_TIMEOUTS, Example, Program, Systems},
    rounds::Rounds,
    table::{Figures, percentile},
};

const TTL: Duration = Duration::from_secs(2);

#[derive(Args)]
pub struct Leases {
    /// Number of kills per round, each with and without other writes
    #[arg(long, value_parser = positive(), default_value_t = 5)]
    times: u32,
    #[command(flatten)]
    systems: Systems,
    #[command(flatten)]
    example: Example,
}

impl Leases {
    pub fn run(&self, rounds: Rounds) -> Result {
        let programs = self.systems.etcd_and(self.example.with_one_group())?;
        rounds.compare(&programs, async |program| self.measure(program))
    }

    fn measure(&self, program: &Program) -> Result<Figures> {
        let etcd_flags = format!("{ETCD_TIMEOUTS} {ETCD_QUOTA}");
        let mut cluster =
            Cluster::started(program, if *program == Program::Etcd { &etcd_flags } else { "" })?;
        let mut figures = Vec::new();
        for (load, is_busy) in [("No other writes", false), ("10 writes per second", true)] {
            let delays = (0..self.times).map(|_| delay_of_expiry(&mut cluster, is_busy));
            let mut delays = delays.collect::<Result<Vec<_>>>()?;
            figures.push((format!("{load}: median delay, ms"), percentile(&mut delays, 50)));
            figures.push((format!("{load}: longest delay, ms"), percentile(&mut delays, 100)));
        }
        Ok(figures)
    }
}

/// Returns how late a lease expires, excluding the time without a leader. Fails if it expires early.
fn delay_of_expiry(cluster: &mut Cluster, is_busy: bool) -> Result<Duration> {
    json_api::wait_until_caught_up(cluster)?;
    let (leader, _) = json_api::wait_for_write(cluster)?;
    let (node, survivor) = (cluster.http(leader), cluster.http(cluster.others(leader)[0]));
    let mut watch = Watch::open(&survivor.address, 0)?;
    let writer = is_busy.then(|| write_in_background(survivor));

    let granted = Instant::now();
    let lease = node.post_json("/v3/lease/grant", &json!({ "TTL": TTL.as_secs() }))?;
    json_api::put(&node, &json!({ "key": WATCHED, "lease": lease["ID"] }))?;
    thread::sleep(Duration::from_millis(fastrand::u64(..1_000)));
    let killed = Instant::now();
    cluster.processes.kill(leader);
    json_api::wait_for_election(cluster)?;
    let without_leader = killed.elapsed();
    watch.wait_for("\"DELETE\"")?;
    let late = granted.elapsed().checked_sub(TTL).ok_or("a lease has expired early")?;

    drop(writer);
    cluster.start(leader)?;
    Ok(late.saturating_sub(without_leader))
}

/// Starts a write every 100 ms, without waiting for earlier ones, until the caller drops the result.
fn write_in_background(node: Http) -> Sender<()> {
    let (sender, stop) = mpsc::channel();
    thread::spawn(move || {
        for key in (0..1_000).cycle() {
            let node = node.clone();
            // A write can fail while there is no leader.
            thread::spawn(move || json_api::put(&node, &json_api::put_body(key, &[7; 96])));
            if stop.recv_timeout(Duration::from_millis(100)) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    });
    sender
}
