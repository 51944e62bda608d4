//! `bench memory` and `bench large`: measure the memory of a node, and how long a write waits while a large
//! store is compacted or saved.

use std::{
    thread,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use clap::ArgMatches;
use serde_json::{Value, json};

use crate::{
    Failure, machine,
    nodes::{Cluster, Stage, System, agent, ask},
    report::{Report, Sample},
    wrk::{KEYS, key},
};

/// The number of connections that fill the store.
const WRITERS: usize = 32;

/// The number of keys that each transaction sets.
const BATCH: usize = 100;

/// Sets the same keys many times.
pub(crate) fn many_puts(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let puts = flags.get_one::<u64>("puts").copied().unwrap_or(1) as usize;
    for system in stage.systems(round) {
        let cluster = stage.start(system, 3, &[])?;
        send_all(&cluster, "/v3/kv/put", puts, &|number| put(number % KEYS))?;
        report.add(Sample { point: format!("{puts} puts"), system, round, figures: vec![memory(&cluster)] });
    }
    Ok(())
}

/// Sets many keys. Then sets them again, so that the compaction deletes a version of each key.
pub(crate) fn many_keys(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let keys = flags.get_one::<u64>("keys").copied().unwrap_or(1) as usize;
    let txn = |number: usize| {
        let puts = (number * BATCH..keys).take(BATCH).map(|key| json!({ "request_put": put(key) }));
        json!({ "success": puts.collect::<Vec<_>>() })
    };
    for system in stage.systems(round) {
        let cluster = stage.start(system, 3, &[])?;
        send_all(&cluster, "/v3/kv/txn", keys.div_ceil(BATCH), &txn)?;
        let mut add = |figure| {
            report.add(Sample { point: format!("{keys} keys"), system, round, figures: vec![figure] })
        };
        add(memory(&cluster));
        send_all(&cluster, "/v3/kv/txn", keys.div_ceil(BATCH), &txn)?;
        let compaction =
            json!({ "revision": cluster.revision(cluster.wait_for_leader()?), "physical": true });
        add((
            "ms of wait, compaction".to_owned(),
            longest_write(&cluster, "/v3/kv/compaction", &compaction)?,
        ));
        // etcd has its data on disk, so its snapshots copy nothing.
        if system == System::Ours {
            add((
                "ms of wait, snapshot".to_owned(),
                longest_write(&cluster, "/raft/v1/snapshot", &json!({}))?,
            ));
        }
    }
    Ok(())
}

fn put(number: usize) -> Value {
    json!({ "key": key(number), "value": STANDARD.encode([number as u8; 128]) })
}

fn memory(cluster: &Cluster) -> (String, f64) {
    let resident = cluster.processes().into_iter().map(|id| machine::mebibytes(id, "VmRSS"));
    ("MiB of the largest node".to_owned(), resident.fold(0.0, f64::max))
}

/// Sends `count` requests, and waits until all nodes have applied them. Tries each one up to three times.
fn send_all(
    cluster: &Cluster,
    path: &str,
    count: usize,
    body: &(impl Fn(usize) -> Value + Sync),
) -> Result<(), Failure> {
    let leader = cluster.wait_for_leader()?;
    let send = move |number| (0..3).any(|_| cluster.ask(leader, path, &body(number)).is_some());
    let has_succeeded = thread::scope(|scope| {
        let start = |first| scope.spawn(move || (first..count).step_by(WRITERS).all(send));
        let writers: Vec<_> = (0..WRITERS).map(start).collect();
        writers.into_iter().all(|writer| writer.join().unwrap_or(false))
    });
    if !has_succeeded {
        return Err(format!("a request to {path} has failed").into());
    }
    (0..cluster.len()).try_for_each(|node| cluster.wait_until_caught_up(node))
}

/// Sends one put after the other while a request runs. Returns the time of the slowest put, in milliseconds.
fn longest_write(cluster: &Cluster, path: &str, body: &Value) -> Result<f64, Failure> {
    let leader = cluster.wait_for_leader()?;
    thread::scope(|scope| {
        let request =
            scope.spawn(|| ask(&agent(Duration::from_secs(300)), &(cluster.url(leader) + path), body));
        let mut longest = Duration::ZERO;
        while !request.is_finished() {
            let began = Instant::now();
            cluster.wait("a put", || cluster.put(leader, &put(0)).is_ok())?;
            longest = longest.max(began.elapsed());
        }
        request.join().ok().flatten().ok_or(format!("the request to {path} has failed"))?;
        Ok(longest.as_secs_f64() * 1e3)
    })
}
