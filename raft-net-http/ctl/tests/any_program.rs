//! Operates a cluster of real processes with `raftctl`. This works for every program that uses
//! `raft_net_http::Settings`, `raft_net_http::run` and `raft_actor_admin::Admin`, so the tests of several
//! packages include this file, each for its own program.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus},
    thread,
    time::{Duration, Instant},
};

use raftctl::Failure;
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);

/// A cluster of three processes, and a fourth node that can join.
pub(crate) struct Cluster<'a> {
    program: &'a [&'a str],
    variables: &'a [(&'a str, &'a str)],
    directory: TempDir,
    pub(crate) addresses: Vec<String>,
    processes: Vec<Option<Child>>,
    /// The folder with the certificates and tokens, if the nodes use TLS.
    certificates: Option<PathBuf>,
}

impl Cluster<'_> {
    /// Starts three nodes, and waits until the cluster is healthy.
    pub(crate) fn start_all<'a>(program: &'a [&'a str], with_tls: bool) -> Cluster<'a> {
        Cluster::start_with(program, with_tls, &[])
    }

    /// Does the same with these environment variables.
    pub(crate) fn start_with<'a>(
        program: &'a [&'a str],
        with_tls: bool,
        variables: &'a [(&'a str, &'a str)],
    ) -> Cluster<'a> {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let addresses = (0..4).map(|_| crate::ports::reserve().to_string()).collect();
        let processes = (0..4).map(|_| None).collect();
        let certificates = with_tls.then(|| directory.path().join("certs"));
        certificates.as_deref().map(create_credentials);
        let mut cluster = Cluster { program, variables, directory, addresses, processes, certificates };
        (1..=3).for_each(|node| cluster.start(node));
        let summary = cluster.done(1, &["health", "--wait", "1m"]);
        assert!(summary.contains("can lose one node."), "{summary}");
        cluster
    }

    fn command(&self, node: usize) -> Command {
        let members = (1..).zip(&self.addresses[..3]).map(|(id, address)| format!("{id}={address}"));
        let mut command = Command::new(self.program[0]);
        command
            .args(&self.program[1..])
            // With the default timeouts, a busy machine causes elections, which fail the pending requests.
            .env("RAFT_ELECTION_TIMEOUT_MIN_MS", "1500")
            .env("RAFT_ELECTION_TIMEOUT_MAX_MS", "2500")
            .envs(self.variables.iter().copied())
            .env("RAFT_NODE_ID", node.to_string())
            .env("RAFT_ADDRESS", &self.addresses[node - 1])
            .env("RAFT_DATA", self.data(node));
        if let Some(folder) = &self.certificates {
            command.env("RAFT_CERTS", folder.join(format!("node-{node}")));
            command.env("RAFT_TOKENS", folder.join("tokens"));
        }
        match node {
            4 => command.env("RAFT_JOIN", "true"),
            _ => command.env("RAFT_MEMBERS", members.collect::<Vec<_>>().join(",")),
        };
        command
    }

    /// Returns the path of the certificate or the token of a caller, such as `client` or `client.token`.
    pub(crate) fn credential(&self, name: &str) -> PathBuf {
        self.certificates.as_ref().expect("the nodes use TLS").join(name)
    }

    fn data(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node{node}"))
    }

    fn log(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node{node}.log"))
    }

    pub(crate) fn start(&mut self, node: usize) {
        let log = File::options().create(true).append(true).open(self.log(node));
        let log = log.expect("the log can be opened");
        let process = self.command(node).stderr(log).spawn().expect("the program can start");
        self.processes[node - 1] = Some(process);
    }

    /// Sends a signal to a node, and waits until it has exited.
    pub(crate) fn stop(&mut self, node: usize, signal: &str) -> ExitStatus {
        let mut process = self.processes[node - 1].take().expect("the node runs");
        let sent = Command::new("kill").args([&format!("-{signal}"), &process.id().to_string()]).status();
        assert!(sent.expect("kill is installed").success());
        process.wait().expect("the process can be awaited")
    }

    /// Runs a command of `raftctl` with the address of `node`.
    fn run(&self, node: usize, arguments: &[&str]) -> Result<String, Failure> {
        let mut output = Vec::new();
        let operator = self.certificates.as_ref().map(|folder| folder.join("operator").display().to_string());
        let certificates = operator.iter().flat_map(|folder| ["--certs", folder]).collect::<Vec<_>>();
        let arguments =
            [&["raftctl", "--node", &self.addresses[node - 1]], &certificates[..], arguments].concat();
        let outcome = raftctl::commands::run(arguments.into_iter().map(Into::into), &mut output);
        outcome.map(|()| String::from_utf8(output).expect("the output is text"))
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub(crate) fn done(&self, node: usize, arguments: &[&str]) -> String {
        self.run(node, arguments).unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
    }

    /// Repeats `raftctl status` until it contains `words`.
    #[track_caller]
    fn wait_for_status(&self, node: usize, words: &str) -> String {
        let until = Instant::now() + PATIENCE;
        loop {
            match self.run(node, &["status"]) {
                Ok(status) if status.contains(words) => return status,
                other => assert!(Instant::now() < until, "no {words:?} in {other:?}"),
            }
            thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().flatten() {
            // The process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
        if thread::panicking() {
            for node in 1..=4 {
                eprintln!("--- node {node}:\n{}", fs::read_to_string(self.log(node)).unwrap_or_default());
            }
        }
    }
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
pub(crate) fn operate(program: &[&str], with_tls: bool) {
    let mut cluster = Cluster::start_all(program, with_tls);
    let moved = cluster.done(2, &["leader", "move"]);
    let leader: usize =
        moved.split(' ').nth(1).and_then(|id| id.parse().ok()).expect("there is a new leader");
    assert_eq!(cluster.done(3, &["snapshot"]).lines().count(), 4, "there is a heading, and a line per node");

    cluster.start(4);
    cluster.done(1, &["member", "add", "4", &cluster.addresses[3]]);
    cluster.wait_for_status(4, "The cluster can lose one node.");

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
