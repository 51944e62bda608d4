//! Starts a cluster of processes in a temporary directory, sends requests to it, and checks the result.

pub(crate) mod audit;
pub(crate) mod load;
pub(crate) mod network;
pub(crate) mod torture;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::File,
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use raft_actor::types::Role;
use raft_actor_client::NodeStatus;
use raft_net_http::run::EXIT_WITH_PARENT;
use serde_json::Value;
use tempfile::TempDir;

/// A cluster whose nodes are processes. Dropping it kills all processes that still run.
pub(crate) struct Cluster {
    /// The program that a node runs at its next start.
    pub(crate) program: PathBuf,
    /// The command of the program that runs a node.
    pub(crate) subcommand: &'static str,
    directory: TempDir,
    pub(crate) ports: Vec<u16>,
    /// A network in which each node has its own host. Without it, all nodes use the loopback interface.
    network: Option<network::Network>,
    /// Programs that run a node at its next start, for example `strace` and its options.
    pub(crate) under: BTreeMap<usize, Vec<String>>,
    processes: Vec<Option<Child>>,
    /// Flags that every node gets in addition to its own.
    pub(crate) flags: Vec<String>,
    /// The node that is a witness.
    pub(crate) witness: Option<usize>,
    /// Whether each node writes a trace file.
    pub(crate) traced: bool,
    /// The number of initial members. Nodes with a higher number join later, and wait until they are added.
    pub(crate) first_members: usize,
    pub(crate) agent: ureq::Agent,
}

impl Cluster {
    /// Creates a cluster of `nodes` nodes of `program`, but starts none of them.
    pub(crate) fn new(program: impl AsRef<Path>, nodes: usize) -> Cluster {
        Cluster {
            program: program.as_ref().to_owned(),
            subcommand: "serve",
            directory: tempfile::tempdir().expect("a temporary directory can be created"),
            ports: (0..nodes).map(|_| crate::ports::reserve().port()).collect(),
            network: None,
            under: BTreeMap::new(),
            processes: (0..nodes).map(|_| None).collect(),
            flags: Vec::new(),
            witness: None,
            traced: false,
            first_members: nodes,
            agent: agent(Duration::from_secs(8)),
        }
    }

    /// Starts a cluster and waits until it has a leader.
    pub(crate) fn started(program: impl AsRef<Path>, nodes: usize) -> Cluster {
        Cluster::growing(program, nodes, 0)
    }

    /// Starts a cluster of `first` nodes. Another `joining` nodes can be started and added later.
    pub(crate) fn growing(program: impl AsRef<Path>, first: usize, joining: usize) -> Cluster {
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

    /// Returns the numbers of all nodes.
    pub(crate) fn nodes(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.ports.len()
    }

    /// Returns the address of a node, as host:port.
    pub(crate) fn address(&self, node: usize) -> String {
        let host = self.network.as_ref().map_or("127.0.0.1".to_owned(), |network| network.host(node));
        format!("{host}:{}", self.ports[node - 1])
    }

    /// Swaps the addresses of two nodes, which must not be running.
    pub(crate) fn exchange_addresses(&mut self, one: usize, other: usize) {
        self.ports.swap(one - 1, other - 1);
    }

    /// Gives a node another port from its next start on.
    pub(crate) fn change_address(&mut self, node: usize) {
        self.ports[node - 1] = crate::ports::reserve().port();
    }

    /// Returns the data directory of a node.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node{node}"))
    }

    /// Returns the file in which a node records the steps of its core.
    pub(crate) fn trace(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node{node}.trace"))
    }

    /// Returns the command that runs a node.
    pub(crate) fn command(&self, node: usize) -> Command {
        let inside = self.network.iter().flat_map(|network| network.inside(node));
        let mut words = inside.chain(self.under.get(&node).cloned().unwrap_or_default());
        let mut command = match words.next() {
            Some(first) => {
                let mut command = Command::new(first);
                command.args(words).arg(&self.program);
                command
            }
            None => Command::new(&self.program),
        };
        command.args(self.arguments(node)).env(EXIT_WITH_PARENT, "1").stdin(Stdio::piped());
        if self.ports.len() > 1 {
            // With the default timeouts, a busy machine causes elections, which fail the pending requests.
            command.env("RAFT_ELECTION_TIMEOUT_MIN_MS", "1500").env("RAFT_ELECTION_TIMEOUT_MAX_MS", "2500");
        }
        command
    }

    /// Returns the arguments that make the program run as this node.
    fn arguments(&self, node: usize) -> Vec<OsString> {
        let first = 1..=self.first_members;
        let members: Vec<String> = first.map(|member| format!("{member}={}", self.address(member))).collect();
        let mut words: Vec<String> =
            [self.subcommand, "--insecure", "--log", "info", "--node-id"].map(str::to_owned).to_vec();
        words.extend([node.to_string(), "--address".to_owned(), self.address(node)]);
        if node > self.first_members {
            words.push("--join".to_owned());
        } else {
            words.extend(["--members".to_owned(), members.join(",")]);
        }
        if let Some(witness) = self.witness {
            if witness <= self.first_members {
                words.extend(["--witnesses".to_owned(), witness.to_string()]);
            }
            words.extend((witness == node).then(|| "--witness".to_owned()));
        }
        words.extend(self.flags.clone());
        let mut words: Vec<OsString> = words.into_iter().map(OsString::from).collect();
        if self.traced {
            words.extend(["--trace".into(), self.trace(node).into()]);
        }
        words.extend(["--data".into(), self.data(node).into()]);
        words
    }

    /// Starts a node that is not running.
    pub(crate) fn start(&mut self, node: usize) {
        let log = self.directory.path().join(format!("node{node}.log"));
        let log = File::options().create(true).append(true).open(log).expect("the log file can be opened");
        self.start_with_log(node, log);
    }

    /// Does the same with this standard error.
    pub(crate) fn start_with_log(&mut self, node: usize, log: impl Into<Stdio>) {
        assert!(self.processes[node - 1].is_none(), "node {node} is not running yet");
        let process = self.command(node).stderr(log).spawn().expect("the program can start");
        self.processes[node - 1] = Some(process);
    }

    /// Returns everything that a node has logged since its first start.
    pub(crate) fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.directory.path().join(format!("node{node}.log"))).unwrap_or_default()
    }

    /// A running node writes its log on another thread, so a line can appear after its event.
    pub(crate) fn wait_for_log(&self, node: usize, words: &str) {
        let what = format!("the log line {words:?}");
        wait_until(Duration::from_secs(60), &what, || self.log(node).contains(words));
    }

    /// Kills all nodes, waits until all of them have exited, and starts them again.
    pub(crate) fn restart(&mut self) {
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

    /// Kills a node with SIGKILL, so it cannot clean up.
    pub(crate) fn kill(&mut self, node: usize) {
        if let Some(mut process) = self.processes[node - 1].take() {
            process.kill().expect("the process can be killed");
            process.wait().expect("the process can be awaited");
        }
    }

    /// Waits until a node exits on its own. Returns its exit code, or `None` if a signal killed it. Returns
    /// an error if the node is still running after `at_most`.
    pub(crate) fn wait_for_end(&mut self, node: usize, at_most: Duration) -> Result<Option<i32>, Duration> {
        let until = Instant::now() + at_most;
        let process = self.processes[node - 1].as_mut().expect("the node was started");
        loop {
            if let Some(status) = process.try_wait().expect("the node is a child process") {
                self.processes[node - 1] = None;
                return Ok(status.code());
            }
            if Instant::now() > until {
                return Err(at_most);
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Suspends a node until `thaw` is called, as if its machine had frozen.
    pub(crate) fn freeze(&self, node: usize) {
        send_signal(self.processes[node - 1].as_ref().expect("the node runs"), "STOP");
    }

    /// Resumes a suspended node.
    pub(crate) fn thaw(&self, node: usize) {
        send_signal(self.processes[node - 1].as_ref().expect("the node runs"), "CONT");
    }

    /// Sends a signal by name and waits until the node has exited.
    pub(crate) fn signal(&mut self, node: usize, signal: &str) -> ExitStatus {
        let process = self.processes[node - 1].take().expect("the node runs");
        send_signal(&process, signal);
        wait_for_exit(process, Duration::from_secs(20))
    }

    /// Returns the process id of a node.
    pub(crate) fn process(&self, node: usize) -> u32 {
        self.processes[node - 1].as_ref().expect("the node runs").id()
    }

    /// Returns the process id of the `strace` that traces a node.
    pub(crate) fn tracer(&self, node: usize) -> u32 {
        let process = self.process(node);
        let traced = || {
            let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
            let line = status.lines().find_map(|line| line.strip_prefix("TracerPid:").map(str::to_owned));
            line.and_then(|tracer| tracer.trim().parse().ok()).filter(|tracer| *tracer > 0)
        };
        let mut tracer = None;
        wait_until(Duration::from_secs(10), "the node to be traced", || {
            tracer = traced();
            tracer.is_some()
        });
        tracer.expect("the node is traced")
    }

    /// Sends a signal by name and does not wait.
    pub(crate) fn send_signal(&self, node: usize, signal: &str) {
        send_signal(self.processes[node - 1].as_ref().expect("the node runs"), signal);
    }

    /// Returns the status that a node reports.
    pub(crate) fn status(&self, node: usize) -> Option<NodeStatus> {
        let agent = agent(Duration::from_secs(3));
        let answer = agent.get(format!("http://{}/raft/v1/status", self.address(node))).call();
        answer.ok()?.body_mut().read_json().ok()
    }

    /// Returns the leader of the highest term that any node reports, if there is one.
    pub(crate) fn leader(&self) -> Option<usize> {
        let statuses: Vec<NodeStatus> = self.nodes().filter_map(|node| self.status(node)).collect();
        let term = statuses.iter().map(|status| status.term).max()?;
        let leads = |status: &&NodeStatus| status.term == term && status.role == Role::Leader;
        statuses.iter().find(leads).map(|status| status.id.0 as usize)
    }

    /// Waits until the cluster has a leader, and returns it.
    pub(crate) fn wait_for_leader(&self, at_most: Duration) -> usize {
        let mut leader = None;
        wait_until(at_most, "a leader", || {
            leader = self.leader();
            leader.is_some()
        });
        leader.expect("there is a leader")
    }

    /// Waits until a node has applied everything that was committed when the wait began.
    pub(crate) fn wait_until_caught_up(&self, node: usize, at_most: Duration) {
        let statuses = self.nodes().filter_map(|node| self.status(node));
        let commit = statuses.map(|status| status.commit_index).max().unwrap_or_default();
        let what = format!("node {node} at index {commit}");
        wait_until(at_most, &what, || {
            self.status(node).is_some_and(|status| status.applied_index >= commit && status.leader.is_some())
        });
    }

    /// Posts JSON to a node. Returns the HTTP status and the JSON response.
    pub(crate) fn post(&self, node: usize, path: &str, body: &Value) -> (u16, Value) {
        self.post_text(node, path, &body.to_string())
    }

    /// Posts any text to a node.
    pub(crate) fn post_text(&self, node: usize, path: &str, body: &str) -> (u16, Value) {
        let answer = self.agent.post(format!("http://{}{path}", self.address(node))).send(body);
        let mut answer = answer.unwrap_or_else(|error| panic!("node {node} does not respond: {error}"));
        let text = answer
            .body_mut()
            .with_config()
            .limit(u64::MAX)
            .read_to_string()
            .expect("the response has a body");
        (answer.status().as_u16(), serde_json::from_str(&text).unwrap_or(Value::String(text)))
    }

    /// Sets a key through a node.
    pub(crate) fn put(&self, node: usize, key: &str, value: &str) -> (u16, Value) {
        let body = serde_json::json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) });
        self.post(node, "/v3/kv/put", &body)
    }

    /// Reads a key through a node. The read is linearizable.
    pub(crate) fn get(&self, node: usize, key: &str) -> Option<String> {
        let (status, answer) =
            self.post(node, "/v3/kv/range", &serde_json::json!({ "key": STANDARD.encode(key) }));
        assert_eq!(status, 200, "{answer}");
        let value = STANDARD.decode(answer["kvs"][0]["value"].as_str()?).expect("the value is base64");
        Some(String::from_utf8(value).expect("the values are text"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.nodes() {
            self.kill(node);
        }
        if thread::panicking() {
            for node in self.nodes() {
                let log = self.log(node);
                let lines: Vec<&str> = log.lines().collect();
                let last = lines[lines.len().saturating_sub(25)..].join("\n");
                eprintln!("--- the last log lines of node {node}:\n{last}");
            }
        }
    }
}

pub(crate) fn send_signal(process: &Child, signal: &str) {
    let sent = Command::new("kill").args([&format!("-{signal}"), &process.id().to_string()]).status();
    assert!(sent.expect("kill is installed").success());
}

/// Waits until a process exits. If this takes longer than `at_most`, kills the process and panics.
pub(crate) fn wait_for_exit(mut process: Child, at_most: Duration) -> ExitStatus {
    let until = Instant::now() + at_most;
    loop {
        if let Some(status) = process.try_wait().expect("the node is a child process") {
            return status;
        }
        if Instant::now() > until {
            process.kill().expect("the process can be killed");
            panic!("the process did not exit within {at_most:?}");
        }
        thread::sleep(Duration::from_millis(10));
    }
}

/// Waits until `holds` returns true. Panics if this takes longer than `at_most`.
pub(crate) fn wait_until(at_most: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + at_most;
    while !holds() {
        if Instant::now() > until {
            panic!("waited {at_most:?} for {what}");
        }
        thread::sleep(Duration::from_millis(15));
    }
}

/// Returns an HTTP client that reuses its connections.
pub(crate) fn agent(timeout: Duration) -> ureq::Agent {
    let config = ureq::Agent::config_builder().timeout_global(Some(timeout));
    config.http_status_as_error(false).proxy(None).build().into()
}
