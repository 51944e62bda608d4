//! Operates a cluster of real processes with `raftctl`. This works for every program that uses
//! `raft_net_http::Settings`, `raft_net_http::run` and `raft_actor_admin::Admin`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};

use raftctl::Failure;

use crate::{Processes, poll};

const PATIENCE: Duration = Duration::from_secs(60);

/// A cluster of three processes, and a fourth node that can join.
pub struct Cluster<'a> {
    program: &'a [&'a str],
    variables: &'a [(&'a str, &'a str)],
    pub addresses: Vec<String>,
    processes: Processes,
    /// The folder with the certificates and tokens, if the nodes use TLS.
    certificates: Option<PathBuf>,
}

impl Cluster<'_> {
    /// Starts three nodes, and waits until the cluster is healthy.
    pub fn start_all<'a>(program: &'a [&'a str], with_tls: bool) -> Cluster<'a> {
        Cluster::start_with(program, with_tls, &[])
    }

    /// Does the same with these environment variables.
    pub fn start_with<'a>(
        program: &'a [&'a str],
        with_tls: bool,
        variables: &'a [(&'a str, &'a str)],
    ) -> Cluster<'a> {
        let processes = Processes::new(4);
        let addresses = processes.addresses();
        let certificates = with_tls.then(|| processes.path("certs"));
        certificates.as_deref().map(create_credentials);
        let mut cluster = Cluster { program, variables, addresses, processes, certificates };
        (1..=3).for_each(|node| cluster.start(node));
        let summary = cluster.done(1, &["health", "--wait", "1m"]);
        assert!(summary.contains("can lose one node."), "{summary}");
        cluster
    }

    fn command(&self, node: usize) -> Command {
        let mut command = Command::new(self.program[0]);
        command
            .args(&self.program[1..])
            // With the default timeouts, a busy machine causes elections, which fail the pending requests.
            .env("RAFT_ELECTION_TIMEOUT_MIN_MS", "1500")
            .env("RAFT_ELECTION_TIMEOUT_MAX_MS", "2500")
            .envs(self.variables.iter().copied())
            .env("RAFT_NODE_ID", node.to_string())
            .env("RAFT_ADDRESS", &self.addresses[node - 1])
            .env("RAFT_TRUST_LOOPBACK", "true")
            .env("RAFT_DATA", self.processes.data(node));
        if let Some(folder) = &self.certificates {
            command.env("RAFT_CERTS", folder.join(format!("node-{node}")));
            command.env("RAFT_TOKENS", folder.join("tokens"));
        }
        match node {
            4 => command.env("RAFT_JOIN", "true"),
            _ => command.env("RAFT_MEMBERS", self.processes.members(3)).env("RAFT_JOIN", "false"),
        };
        command
    }

    /// Returns the path of the certificate or the token of a caller, such as `client` or `client.token`.
    pub fn credential(&self, name: &str) -> PathBuf {
        self.certificates.as_ref().expect("the nodes use TLS").join(name)
    }

    pub fn start(&mut self, node: usize) {
        self.processes.spawn(node, self.command(node)).expect("the program can start");
    }

    /// Sends a signal to a node, and waits until it has exited.
    pub fn stop(&mut self, node: usize, signal: &str) -> ExitStatus {
        self.processes.signal(node, signal)
    }

    /// Runs a command of `raftctl` with the address of `node`.
    fn run(&self, node: usize, arguments: &[&str]) -> Result<String, Failure> {
        let operator = self.certificates.as_ref().map(|folder| folder.join("operator").display().to_string());
        let certificates = operator.iter().flat_map(|folder| ["--certs", folder]).collect::<Vec<_>>();
        raftctl(&self.addresses[node - 1], &[&certificates[..], arguments].concat())
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub fn done(&self, node: usize, arguments: &[&str]) -> String {
        self.run(node, arguments).unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
    }

    /// Repeats `raftctl status` until it contains `words`.
    #[track_caller]
    fn wait_for_status(&self, node: usize, words: &str) {
        let status = || self.run(node, &["status"]);
        let found =
            poll(PATIENCE, Duration::from_millis(50), || status().ok().filter(|it| it.contains(words)));
        assert!(found.is_some(), "no {words:?} in {:?}", status());
    }
}

/// Runs a command of `raftctl` in this process, through these comma-separated nodes. Returns its output.
pub fn raftctl(nodes: &str, arguments: &[&str]) -> Result<String, Failure> {
    let mut output = Vec::new();
    raftctl::commands::run(
        ["raftctl", "--node", nodes].iter().chain(arguments).map(Into::into),
        &mut output,
    )?;
    Ok(String::from_utf8(output).expect("the output is text"))
}

/// Writes the certificates of four nodes, and a token for each role.
fn create_credentials(folder: &Path) {
    let folder = folder.display().to_string();
    let nodes = ["--node", "1=127.0.0.1", "--node", "2=localhost", "--node", "3=127.0.0.1"];
    let command = [&["raftctl", "certs", "new", "--cluster", "1", &folder], &nodes[..]].concat();
    let run = |command: &[&str]| {
        let mut output = Vec::new();
        raftctl::commands::run(command.iter().map(Into::into), &mut output)
            .expect("the files can be written");
        String::from_utf8(output).expect("the output is text")
    };
    assert!(run(&command).contains("node-3\n"));
    // A node can be added later.
    run(&["raftctl", "certs", "new", "--cluster", "1", &folder, "--node", "4=127.0.0.1"]);
    let mut lines = String::new();
    for role in ["operator", "client", "viewer"] {
        let created = run(&["raftctl", "token", "new", "--role", role]);
        let created: Vec<&str> = created.lines().collect();
        let [_, token, _, _, line] = created[..] else { panic!("{created:?}") };
        fs::write(format!("{folder}/{role}.token"), token).expect("the file can be written");
        lines += &format!("{line}\n");
    }
    fs::write(format!("{folder}/tokens"), lines).expect("the file can be written");
}

/// Starts a cluster, changes its leader and its members, kills a node, and stops everything.
pub fn operate(program: &[&str], with_tls: bool) {
    let mut cluster = Cluster::start_all(program, with_tls);
    let moved = cluster.done(2, &["leader", "move"]);
    let leader: usize =
        moved.split(' ').nth(1).and_then(|id| id.parse().ok()).expect("there is a new leader");
    assert_eq!(cluster.done(3, &["snapshot"]).lines().count(), 4, "there is a heading, and a line per node");

    cluster.start(4);
    cluster.done(1, &["member", "add", "4", &cluster.addresses[3]]);
    cluster.wait_for_status(4, "The cluster can lose one node.");
    cluster.wait_for_status(4, &format!("  {}\n", raft_actor::FRAMEWORK_VERSION));

    let second = cluster.command(1).output().expect("the program can start");
    let error = String::from_utf8_lossy(&second.stderr);
    assert!(second.status.code() == Some(1) && error.contains("in use by process"), "{error}");

    let other = leader % 4 + 1;
    cluster.stop(leader, "KILL");
    cluster.wait_for_status(other, &format!("Node {leader} does not respond."));
    let unhealthy = cluster.run(other, &["health"]).expect_err("a node is missing");
    assert_eq!(unhealthy.exit_code(), 10, "{unhealthy}");
    cluster.done(other, &["member", "remove", &leader.to_string()]);
    cluster.wait_for_status(other, " leads. The cluster can lose one node.");

    for node in (1..=4).filter(|node| *node != leader) {
        assert_eq!(cluster.stop(node, "TERM").code(), Some(0), "node {node} stops cleanly");
    }
}
