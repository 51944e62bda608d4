//! What clients, load balancers and operators see of a build that panics.

use std::{
    io::{Write, read_to_string},
    net::TcpStream,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use raft_harness::wait_until;
use raft_service::{
    ClusterTime, Position, Queries, Service, Sharded, ShardedService, StateMachine, testing::Cluster,
};
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_secs(60);

static HAS_REGRESSION: AtomicBool = AtomicBool::new(false);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Fragile(Option<ClusterTime>);

impl StateMachine for Fragile {
    type Command = String;
    type Output = ();

    fn apply(&mut self, at: Position, command: String) {
        assert!(command != "bad" && !(command == "old" && HAS_REGRESSION.load(Relaxed)));
        self.0 = self.0.or((command == "timer").then_some(at.time));
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.0
    }

    fn fire(&mut self, _: Position) {
        panic!("a bug");
    }
}

impl Queries for Fragile {
    type Query = String;
    type Answer = ();

    fn answer(&self, _: String) {}
}

impl Sharded for Fragile {
    fn command_key(command: &String) -> Option<impl AsRef<[u8]>> {
        Some(command)
    }

    fn query_key(query: &String) -> Option<impl AsRef<[u8]>> {
        Some(query)
    }
}

fn plain() -> Cluster<()> {
    Cluster::start(async |settings| {
        tokio::spawn(
            Service::builder(Fragile::default())
                .settings(settings)
                .start()
                .await?
                .with_client_routes()
                .serve(|_| {}),
        );
        Ok(())
    })
}

/// Returns the output and the error.
fn raftctl(cluster: &Cluster<()>, arguments: &[&str]) -> String {
    let (mut output, address) = (Vec::new(), cluster.address(1));
    let arguments = [&["raftctl", "--node", &address], arguments].concat();
    let error = raftctl::commands::run(arguments.into_iter().map(Into::into), &mut output).err();
    String::from_utf8(output).unwrap() + &error.map(|it| it.to_string()).unwrap_or_default()
}

/// Returns the whole response, or nothing.
fn send(address: &str, request: &str, body: &str) -> String {
    let head = "HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json";
    let exchange = TcpStream::connect(address).and_then(|mut stream| {
        write!(stream, "{request} {head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())?;
        read_to_string(stream)
    });
    exchange.unwrap_or_default()
}

fn write_until(cluster: &Cluster<()>, command: &str, words: &str) {
    wait_until(TIMEOUT, words, || send(&cluster.address(1), "POST /raft/v1/write", command).contains(words));
}

#[test]
fn a_reason_and_a_metric_tell_a_panic_from_a_malformed_request() {
    let cluster = plain();
    write_until(&cluster, r#""bad""#, r#""done":"no","reason":"application_failed""#);
    let malformed = send(&cluster.address(1), "POST /raft/v1/write", "7");
    assert!(malformed.contains(" 400 ") && !malformed.contains("reason"), "{malformed}");
    let metrics = String::from_iter(cluster.addresses().iter().map(|it| send(it, "GET /metrics", "")));
    assert!(metrics.contains("\nraft_apply_failures_total 1\n"), "{metrics}");
}

#[test]
fn the_skip_of_an_applied_command_needs_consent() {
    let mut cluster = plain();
    write_until(&cluster, r#""old""#, "200 OK");
    // The nodes record the command as applied while they work on later ones.
    (0..200).for_each(|_| write_until(&cluster, r#""good""#, "200 OK"));
    (1..=3).for_each(|node| cluster.kill(node));
    HAS_REGRESSION.store(true, Relaxed);
    (1..=3).for_each(|node| cluster.restart(node));
    let mut health = String::new();
    wait_until(TIMEOUT, "the advice", || {
        health = raftctl(&cluster, &["health", "--json"]);
        health.contains("start the previous build")
    });
    assert!(!health.contains("raftctl skip"), "{health}");
    let index = health.split_once("at index ").unwrap().1.split(' ').next().unwrap();
    let consent = "--yes-i-know-that-writes-may-be-lost";
    wait_until(TIMEOUT, "the refusal", || raftctl(&cluster, &["skip", index]).contains(consent));
    wait_until(TIMEOUT, "the skip", || raftctl(&cluster, &["skip", index, consent]).contains("has skipped"));
    write_until(&cluster, r#""good""#, "200 OK");
}

#[test]
fn a_skip_waits_for_a_leader() {
    let mut cluster = plain();
    write_until(&cluster, r#""good""#, "200 OK");
    (1..=3).for_each(|node| cluster.kill(node));
    (1..=3).for_each(|node| cluster.restart(node));
    let refusal = raftctl(&cluster, &["skip", "1"]);
    assert!(refusal.contains("does not wait at a failed command"), "{refusal}");
}

#[test]
fn the_nodes_stay_ready_while_one_data_group_waits_and_another_works() {
    for (groups, status) in [(2, " 200 "), (1, " 503 ")] {
        let cluster = Cluster::start(async move |settings| {
            let builder = ShardedService::<Fragile>::builder().shards(2).initial_groups(groups);
            tokio::spawn(builder.settings(settings).start().await?.with_client_routes().serve(|_| {}));
            Ok(())
        });
        write_until(&cluster, r#""timer""#, "cannot apply");
        for address in cluster.addresses() {
            wait_until(TIMEOUT, status, || send(&address, "GET /readyz", "").contains(status));
        }
    }
}
