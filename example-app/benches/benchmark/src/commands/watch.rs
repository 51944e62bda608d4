//! `watch`: what idle watches cost, how fast their clients learn about a change, and how fast they resume on
//! another node.

use std::time::{Duration, Instant};

use clap::Args;
use raft_service::raft_net_http::internal::raise_open_files_limit;
use serde_json::json;

use crate::{
    Result,
    cluster::Cluster,
    json_api::{self, ETCD_QUOTA, WATCHED, Watch},
    load::{KEYS, VALUE_BYTES},
    positive,
    program::{Example, Program, Systems},
    rounds::Rounds,
    table::{Figures, milliseconds},
    usage, wrk,
};

#[derive(Args)]
pub struct Watches {
    /// Number of clients that watch
    #[arg(long, value_parser = positive(), default_value_t = 10_000)]
    watches: u32,
    /// Duration of each measurement of writes
    #[arg(long, value_parser = positive(), default_value_t = 5)]
    seconds: u32,
    #[command(flatten)]
    systems: Systems,
    #[command(flatten)]
    example: Example,
}

impl Watches {
    pub fn run(&self, rounds: Rounds) -> Result {
        raise_open_files_limit();
        let programs = self.systems.etcd_and(self.example.with_one_group())?;
        rounds.compare(&programs, async |program| self.measure(program))
    }

    fn measure(&self, program: &Program) -> Result<Figures> {
        let mut cluster = Cluster::started(program, if *program == Program::Etcd { ETCD_QUOTA } else { "" })?;
        let (leader, _) = json_api::wait_for_write(&cluster)?;
        let (node, requests) = (cluster.http(leader), puts_to_other_keys());
        let write = |seconds| wrk::run(&node.url("/v3/kv/put"), &requests, seconds)?.without_failures();
        let memory = || usage::memory(cluster.processes.process(leader), "VmRSS");
        write(1)?;
        let before = write(self.seconds)?;

        let resident = memory()?;
        let clients = (0..self.watches).map(|_| Watch::open(&node.address, 0));
        let mut clients = clients.collect::<Result<Vec<_>>>()?;
        let kibibytes_per_watch = (memory()? - resident) * 1024.0 / f64::from(self.watches);
        let after = write(self.seconds)?;

        let began = Instant::now();
        let revision = json_api::put(&node, &json!({ "key": WATCHED }))?;
        clients.iter_mut().try_for_each(|client| client.expect(&[revision]))?;
        let notified = began.elapsed();
        let resumed = resume(&mut cluster, leader, &mut clients, revision)?;
        Ok(vec![
            ("Writes per second without watches".into(), before),
            ("Writes per second with watches".into(), after),
            ("Writes with / without watches".into(), after / before),
            ("Memory per watch, KiB".into(), kibibytes_per_watch),
            ("Until all clients have an event, ms".into(), milliseconds(notified)),
            ("Until all clients have resumed, ms".into(), milliseconds(resumed)),
        ])
    }
}

/// Returns the requests for wrk: a put to each key, in scattered order.
fn puts_to_other_keys() -> String {
    // 7,919 is a prime number and no factor of `KEYS`, so each key appears once.
    let bodies = String::from_iter((0..KEYS).map(|number| {
        let key = number * 7_919 % KEYS;
        let value = Vec::from_iter((0..VALUE_BYTES as u32).map(|at| ((at * 31) ^ key) as u8));
        format!("'{}',\n", json_api::put_body(key, &value))
    }));
    format!(
        r#"local all, at = {{ {bodies} }}, 0
        wrk.headers["content-type"] = "application/json"
        function init() for key, body in ipairs(all) do all[key] = wrk.format("POST", nil, nil, body) end end
        function request()
          at = at % #all + 1
          return all[at]
        end"#
    )
}

/// Kills a node, and moves its clients to the other two. Returns the time until each client has received a
/// change that it missed, and a new one.
fn resume(cluster: &mut Cluster, node: usize, clients: &mut [Watch], seen: u64) -> Result<Duration> {
    let killed = Instant::now();
    cluster.processes.kill(node);
    let put = || {
        let (leader, _) = json_api::wait_for_write(cluster)?;
        json_api::put(&cluster.http(leader), &json!({ "key": WATCHED }))
    };
    let missed = put()?;
    for (client, survivor) in clients.iter_mut().zip(cluster.others(node).into_iter().cycle()) {
        *client = Watch::open(&cluster.processes.address(survivor), seen + 1)?;
    }
    let new = put()?;
    clients.iter_mut().try_for_each(|client| client.expect(&[missed, new]))?;
    Ok(killed.elapsed())
}
