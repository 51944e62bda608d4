//! Starts a cluster of the example application, sends requests to it, and checks the result.

pub mod audit;
pub mod leaders;
pub mod load;
#[cfg(target_os = "linux")]
pub mod shim;

use std::{
    collections::BTreeMap,
    net::TcpStream,
    ops::{Deref, DerefMut},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use raft_actor::types::Role;
use raft_actor_client::NodeStatus;
use raft_net_http::run::EXIT_WITH_PARENT;
use serde_json::Value;

use crate::{Processes, wait_for};
pub use crate::{http::agent, wait_until};

/// A cluster whose nodes are processes. Dropping it kills all processes that still run.
pub struct Cluster {
    /// The program that a node runs at its next start.
    pub program: PathBuf,
    /// The command of the program that runs a node. Empty for a `Service`, which has no commands.
    pub subcommand: &'static str,
    processes: Processes,
    /// Programs that run a node at its next start, for example `strace` and its options.
    pub under: BTreeMap<usize, Vec<String>>,
    /// Environment variables that a node gets at its next start.
    pub variables: BTreeMap<usize, Vec<(&'static str, String)>>,
    /// Flags that every node gets in addition to its own.
    pub flags: Vec<String>,
    /// The node that is a witness.
    pub witness: Option<usize>,
    /// Whether each node writes a trace file.
    pub traced: bool,
    /// The number of initial members. Nodes with a higher number join later, and wait until they are added.
    pub first_members: usize,
    pub agent: ureq::Agent,
}

impl Cluster {
    /// Creates a cluster of `nodes` nodes of `program`, but starts none of them.
    pub fn new(program: impl AsRef<Path>, nodes: usize) -> Cluster {
        Cluster {
            program: program.as_ref().to_owned(),
            subcommand: "serve",
            processes: Processes::new(nodes),
            under: BTreeMap::new(),
            variables: BTreeMap::new(),
            flags: Vec::new(),
            witness: None,
            traced: false,
            first_members: nodes,
            agent: agent(Duration::from_secs(8)),
        }
    }

    /// Starts a cluster and waits until it has a leader.
    pub fn started(program: impl AsRef<Path>, nodes: usize) -> Cluster {
        Cluster::growing(program, nodes, 0)
    }

    /// Starts a cluster of `first` nodes. Another `joining` nodes can be started and added later.
    pub fn growing(program: impl AsRef<Path>, first: usize, joining: usize) -> Cluster {
        let mut cluster = Cluster::new(program, first + joining);
        cluster.first_members = first;
        for node in 1..=first {
            cluster.start(node);
        }
        cluster.wait_for_leader(Duration::from_secs(20));
        // A majority can elect a leader before the last node listens.
        (1..=first).for_each(|node| cluster.wait_until_caught_up(node, Duration::from_secs(20)));
        cluster
    }

    /// Swaps the addresses of two nodes, which must not be running.
    pub fn exchange_addresses(&mut self, one: usize, other: usize) {
        self.ports.swap(one - 1, other - 1);
    }

    /// Gives a node another port from its next start on.
    pub fn change_address(&mut self, node: usize) {
        self.ports[node - 1] = crate::ports::reserve().port();
    }

    /// Returns the file in which a node records the steps of its core.
    pub fn trace(&self, node: usize) -> PathBuf {
        self.data(node).with_extension("trace")
    }

    /// Returns the command that runs a node.
    pub fn command(&self, node: usize) -> Command {
        let mut words = self.under.get(&node).into_iter().flatten();
        let mut command = match words.next() {
            Some(first) => {
                let mut command = Command::new(first);
                command.args(words).arg(&self.program);
                command
            }
            None => Command::new(&self.program),
        };
        if !self.subcommand.is_empty() {
            command.args([self.subcommand, "--insecure", "--log", "info"]);
        }
        // `--insecure` includes that flag, and also suits earlier releases.
        let flags = self.node_flags(node, self.first_members).into_iter();
        command.args(flags.filter(|it| self.subcommand.is_empty() || it != crate::processes::TRUST_LOOPBACK));
        if let Some(witness) = self.witness {
            if witness <= self.first_members {
                command.args(["--witnesses", &witness.to_string()]);
            }
            command.args((witness == node).then_some("--witness"));
        }
        command.args(&self.flags);
        if self.traced {
            command.arg("--trace").arg(self.trace(node));
        }
        command.env(EXIT_WITH_PARENT, "1").stdin(Stdio::piped());
        command.envs(self.variables.get(&node).cloned().unwrap_or_default());
        if self.ports.len() > 1 {
            // With the default timeouts, a busy machine causes elections, which fail the pending requests.
            command.env("RAFT_ELECTION_TIMEOUT_MIN_MS", "1500").env("RAFT_ELECTION_TIMEOUT_MAX_MS", "2500");
        }
        command
    }

    /// Starts a node that is not running.
    pub fn start(&mut self, node: usize) {
        self.processes.spawn(node, self.command(node)).expect("the program can start");
    }

    /// Does the same with this standard error.
    pub fn start_with_log(&mut self, node: usize, log: impl Into<Stdio>) {
        self.processes.spawn_with_log(node, self.command(node), log.into()).expect("the program can start");
    }

    /// Kills all nodes, waits until all of them have exited, and starts them again.
    pub fn restart(&mut self) {
        for node in self.nodes() {
            self.kill(node);
        }
        for node in self.nodes() {
            self.start(node);
        }
        wait_until(Duration::from_secs(20), "all nodes to listen", || {
            self.nodes().all(|node| TcpStream::connect(self.address(node)).is_ok())
        });
    }

    /// Returns the process id of the `strace` that traces a node.
    pub fn tracer(&self, node: usize) -> u32 {
        let process = self.process(node);
        let traced = || {
            let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
            let line = status.lines().find_map(|line| line.strip_prefix("TracerPid:").map(str::to_owned));
            line.and_then(|tracer| tracer.trim().parse().ok()).filter(|tracer| *tracer > 0)
        };
        wait_for(Duration::from_secs(10), "the node to be traced", traced)
    }

    /// Returns the status that a node reports.
    pub fn status(&self, node: usize) -> Option<NodeStatus> {
        let agent = agent(Duration::from_secs(3));
        let answer = agent.get(format!("http://{}/raft/v1/status", self.address(node))).call();
        answer.ok()?.body_mut().read_json().ok()
    }

    /// Returns the leader of the highest term that any node reports, if there is one.
    pub fn leader(&self) -> Option<usize> {
        let statuses: Vec<NodeStatus> = self.nodes().filter_map(|node| self.status(node)).collect();
        let term = statuses.iter().map(|status| status.term).max()?;
        let leads = |status: &&NodeStatus| status.term == term && status.role == Role::Leader;
        statuses.iter().find(leads).map(|status| status.id.0 as usize)
    }

    /// Waits until the cluster has a leader, and returns it.
    pub fn wait_for_leader(&self, at_most: Duration) -> usize {
        wait_for(at_most, "a leader", || self.leader())
    }

    /// Waits until a node has applied everything that was committed when the wait began.
    pub fn wait_until_caught_up(&self, node: usize, at_most: Duration) {
        let statuses = self.nodes().filter_map(|node| self.status(node));
        let commit = statuses.map(|status| status.commit_index).max().unwrap_or_default();
        let what = format!("node {node} at index {commit}");
        wait_until(at_most, &what, || {
            self.status(node).is_some_and(|status| status.applied_index >= commit && status.leader.is_some())
        });
    }

    /// Posts JSON to a node. Returns the HTTP status and the JSON response.
    pub fn post(&self, node: usize, path: &str, body: &Value) -> (u16, Value) {
        self.post_text(node, path, &body.to_string())
    }

    /// Posts any text to a node.
    pub fn post_text(&self, node: usize, path: &str, body: &str) -> (u16, Value) {
        let answer = self.agent.post(format!("http://{}{path}", self.address(node))).send(body);
        let mut answer = answer.unwrap_or_else(|error| panic!("node {node} does not respond: {error}"));
        let text = answer.body_mut().with_config().limit(u64::MAX).read_to_string();
        let text = text.expect("the response has a body");
        (answer.status().as_u16(), serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    /// Sets a key through a node.
    pub fn put(&self, node: usize, key: &str, value: &str) -> (u16, Value) {
        let body = serde_json::json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) });
        self.post(node, "/v3/kv/put", &body)
    }

    /// Reads a key through a node. The read is linearizable.
    pub fn get(&self, node: usize, key: &str) -> Option<String> {
        let (status, answer) =
            self.post(node, "/v3/kv/range", &serde_json::json!({ "key": STANDARD.encode(key) }));
        assert_eq!(status, 200, "{answer}");
        let value = STANDARD.decode(answer["kvs"][0]["value"].as_str()?).expect("the value is base64");
        Some(String::from_utf8(value).expect("the values are text"))
    }
}

impl Deref for Cluster {
    type Target = Processes;

    fn deref(&self) -> &Processes {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Processes {
        &mut self.processes
    }
}
