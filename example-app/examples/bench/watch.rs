//! `bench watch`: measures what idle watches cost, how fast thousands of clients learn about a change, and
//! how fast they resume on another node.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::{Duration, Instant},
};

use clap::ArgMatches;
use raft_net_http::connections::raise_open_files_limit;
use serde_json::json;

use crate::{
    Failure, machine,
    nodes::{Cluster, Stage},
    report::{Report, Sample},
    wrk::{self, KEYS, Load},
};

/// The key that all clients watch, in Base64. The other writes of the benchmark don't change it.
pub(crate) const WATCHED: &str = "bmV3cw==";

/// The number of connections that write meanwhile.
const WRITERS: u64 = 64;

/// How long a client waits for a message.
const PATIENCE: Duration = Duration::from_secs(60);

/// Measures one cluster of each system, without watches and with them.
pub(crate) fn round(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    raise_open_files_limit();
    let number = |name| flags.get_one::<u64>(name).copied().unwrap_or(1);
    let (watches, seconds) = (number("watches"), number("seconds"));
    let load = Load::new()?;
    load.keep("put", wrk::puts(KEYS, 128))?;
    for system in stage.systems(round) {
        let mut cluster = stage.start(system, 3, &[])?;
        let leader = cluster.wait_for_leader()?;
        let address = cluster.address(leader);
        let puts = |seconds| load.run((&cluster, leader), "/v3/kv/put", "put", WRITERS, seconds);
        puts(1)?;
        let before = puts(seconds)?.per_second;
        let resident = memory(&cluster, leader)?;
        let mut clients = (0..watches).map(|_| Watch::open(&address, 0)).collect::<Result<Vec<_>, _>>()?;
        let kib_per_watch = (memory(&cluster, leader)? - resident) * 1024.0 / watches as f64;
        let after = puts(seconds)?.per_second;
        let began = Instant::now();
        let revision = cluster.put(leader, &json!({ "key": WATCHED }))?;
        clients.iter_mut().try_for_each(|client| client.expect(&[revision]))?;
        let notified = began.elapsed();
        let resumed = resume(&mut cluster, leader, &mut clients, revision)?;
        let figures = [
            ("puts per second without them", before),
            ("puts per second with them", after),
            ("puts with / without them", after / before),
            ("KiB of memory per watch", kib_per_watch),
            ("ms until all know about a put", notified.as_secs_f64() * 1e3),
            ("ms until all have resumed", resumed.as_secs_f64() * 1e3),
        ];
        report.add(Sample {
            point: format!("{watches} watches"),
            system,
            round,
            figures: figures.map(|(name, figure)| (name.to_owned(), figure)).to_vec(),
        });
    }
    Ok(())
}

fn memory(cluster: &Cluster, node: usize) -> Result<f64, Failure> {
    Ok(machine::mebibytes(cluster.process(node).ok_or("the leader is not running")?, "VmRSS"))
}

/// Kills a node, and moves its clients to the other two. Returns the time until each client has received a
/// change that it missed, and a new one.
fn resume(cluster: &mut Cluster, node: usize, clients: &mut [Watch], seen: i64) -> Result<Duration, Failure> {
    let killed = Instant::now();
    cluster.kill(node);
    let put = || cluster.put(cluster.wait_for_leader()?, &json!({ "key": WATCHED }));
    let missed = put()?;
    for (number, client) in clients.iter_mut().enumerate() {
        *client = Watch::open(&cluster.address((node + 1 + number % 2) % 3), seen + 1)?;
    }
    let new = put()?;
    clients.iter_mut().try_for_each(|client| client.expect(&[missed, new]))?;
    Ok(killed.elapsed())
}

/// A connection that watches [`WATCHED`].
pub(crate) struct Watch {
    connection: TcpStream,
    received: String,
}

impl Watch {
    /// Watches from revision `first` on. 0 means the next revision.
    pub(crate) fn open(address: &str, first: i64) -> Result<Watch, Failure> {
        let mut connection = TcpStream::connect(address)?;
        connection.set_read_timeout(Some(PATIENCE))?;
        let body = json!({ "create_request": { "key": WATCHED, "start_revision": first } }).to_string();
        let head = format!("POST /v3/watch HTTP/1.1\r\nhost: {address}\r\ncontent-length: {}", body.len());
        connection.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        let mut watch = Watch { connection, received: String::new() };
        watch.wait_for("\"created\"")?;
        Ok(watch)
    }

    /// Reads until a text has arrived.
    pub(crate) fn wait_for(&mut self, text: &str) -> Result<(), Failure> {
        let mut buffer = [0; 4096];
        while !self.received.contains(text) {
            match self.connection.read(&mut buffer)? {
                0 => return Err(format!("the node has closed a watch: {}", self.received).into()),
                length => self.received += &String::from_utf8_lossy(&buffer[..length]),
            }
        }
        Ok(())
    }

    /// Waits for the events with these revisions. Fails if one is missing, or if there are more.
    fn expect(&mut self, revisions: &[i64]) -> Result<(), Failure> {
        revisions
            .iter()
            .try_for_each(|revision| self.wait_for(&format!("\"mod_revision\":\"{revision}\"")))?;
        if self.received.matches("mod_revision").count() > revisions.len() {
            return Err(format!("a watch has received too many events: {}", self.received).into());
        }
        Ok(())
    }
}
