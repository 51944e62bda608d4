//! The aliases for the interface of the first release. `access.rs` checks the role that each route needs.

mod settings;
mod transcript;

use std::{
    io::{BufRead, BufReader},
    net::TcpListener,
    process::{Command, Stdio},
    time::Duration,
};

use raft_actor::NodeId;
use raft_harness::process::Process;
use serde_json::json;

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
};

const TIMEOUT: Duration = Duration::from_secs(60);
const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/first_release/reference.toml");

pub(crate) const ROUTES: [&str; 7] = [
    "GET /raft/status",
    "GET /raft/events",
    "POST /raft/admin/snapshot",
    "POST /raft/admin/membership",
    "POST /raft/admin/learner",
    "POST /raft/admin/promote",
    "POST /raft/admin/remove",
];

fn stdout(line: &str) -> String {
    String::from_utf8(Command::new(PROGRAM).args(line.split(' ')).output().unwrap().stdout).unwrap()
}

#[test]
fn the_help_hides_the_aliases() {
    for (command, shown, hidden) in [
        ("help", "compact", "Deprecated"),
        ("help serve", "--pending-writes-max", "--writes-max"),
        ("help serve", "--config", "--exit-with-parent"),
        ("help cluster", "--port", "--base-port"),
        ("help get", "--node", "endpoints"),
        ("help get", "--node", "--timeout"),
    ] {
        let help = stdout(command);
        assert!(help.contains(shown) && !help.contains(hidden), "{help}");
    }
}

#[test]
fn without_credentials_the_old_routes_reject_proxies_and_other_sites() {
    let mut cluster = Cluster::new(PROGRAM, 1);
    cluster.flags = vec!["--insecure=false".to_owned()];
    cluster.start(1);
    cluster.wait_for_leader(TIMEOUT);
    for (method, path) in ROUTES.map(|route| route.split_once(' ').unwrap()) {
        let is_rejected = |(name, value)| {
            let request = ureq::http::Request::builder().uri(format!("http://{}{path}", cluster.address(1)));
            let request = request.method(method).header(name, value).header("connection", "close");
            cluster.agent.run(request.body("").unwrap()).unwrap().status() == 403
        };
        let headers =
            [("accept", "*/*"), ("x-forwarded-for", "192.0.2.1"), ("origin", "https://other.example")];
        assert_eq!(headers.map(is_rejected), [false, true, true], "{path}");
    }
}

#[test]
fn the_old_interface_promotes_and_demotes_members_and_transfers_leadership() {
    let mut cluster = Cluster::growing(PROGRAM, 1, 2);
    cluster.witness = Some(3);
    (2..=3).for_each(|node| cluster.start(node));
    let [one, two, three] = [1, 2, 3].map(|node| cluster.address(node));
    let run = |line: &str| stdout(&format!("{line} --endpoints {three},{two},{one}"));
    // A change fails while a learner lags, or during an election.
    let repeat_until_voters = |voters: &[u64], change: &dyn Fn()| {
        wait_until(TIMEOUT, &format!("the voters {voters:?}"), || {
            change();
            cluster
                .status(1)
                .is_some_and(|status| status.members.voters.iter().map(|NodeId(id)| id).eq(voters))
        });
    };
    let post = |route: &str, body| cluster.post(1, &format!("/raft/admin/{route}"), &body).0;
    let new = json!({ "learners": { "2": two }, "witnesses": { "3": three } });
    wait_until(TIMEOUT, "the new members", || post("membership", new.clone()) == 200);
    repeat_until_voters(&[1, 2], &|| _ = run("member promote 2"));
    repeat_until_voters(&[1, 2, 3], &|| _ = post("promote", json!({ "node": 3 })));
    wait_until(TIMEOUT, "a transfer", || {
        run("transfer 2").ends_with(" has handed leadership over\n") && cluster.leader() == Some(2)
    });
    repeat_until_voters(&[1, 2], &|| _ = post("membership", json!({ "demote": [3] })));
    repeat_until_voters(&[1, 2, 3], &|| _ = post("membership", json!({ "promote": [3] })));
    let status = run("status");
    assert!(
        status.lines().filter_map(|row| row.split_whitespace().nth(1)).eq(["ID", "3", "2", "1"]),
        "{status}"
    );
}

#[test]
fn base_port_leaves_ten_ports_between_nodes() {
    // The test holds both ports, so the nodes exit before they reach any other process.
    let reserve = |_| {
        let first = TcpListener::bind("127.0.0.1:0").ok()?;
        let port = Some(first.local_addr().ok()?.port()).filter(|port| *port <= 65_000)?;
        Some((port, [first, TcpListener::bind(("127.0.0.1", port + 10)).ok()?]))
    };
    let (port, _listeners) = (0..1000).find_map(reserve).expect("two ports are free");
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(PROGRAM);
    command.args(["cluster", "--nodes=2", &format!("--base-port={port}")]).current_dir(&directory);
    let mut process = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::null())).unwrap();
    let output = BufReader::new(process.stdout.as_mut().unwrap());
    let lines: Vec<String> = output.lines().take(2).map(Result::unwrap).collect();
    process.signal("TERM");
    process.wait_for_exit(TIMEOUT);
    let ports: Vec<u16> = lines.iter().filter_map(|line| line.rsplit(':').next()?.parse().ok()).collect();
    assert_eq!(ports, [port, port + 10]);
}

#[test]
fn event_streams_repeat_the_status_and_are_limited() {
    let cluster = Cluster::started(PROGRAM, 1);
    let agent = crate::harness::agent(TIMEOUT);
    let open = |query| agent.get(format!("http://{}/raft/events{query}", cluster.address(1))).call().unwrap();
    let lines = |query| BufReader::new(open(query).into_body().into_reader()).lines().map(Result::unwrap);
    let (mut repeating, mut quiet) = (lines(""), lines("?status=false"));
    let is_status = |line: &String| line == "event: status";
    assert!(repeating.by_ref().filter(is_status).nth(2).is_some());
    assert_eq!(quiet.by_ref().take_while(|line| line != ": heartbeat").filter(is_status).count(), 1);

    let others: Vec<_> = (2..64).map(|_| open("?status=false")).collect();
    assert!(others.iter().all(|response| response.status() == 200));
    assert_eq!(open("").status(), 503);
    drop(repeating);
    wait_until(TIMEOUT, "a free stream", || open("").status() == 200);
}
