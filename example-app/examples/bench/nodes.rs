//! Runs clusters of real processes, either of this service or of etcd. Both accept the same requests.

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use raft_actor::types::{ClusterId, NodeId};
use raft_actor_client::{CallerRole, HttpClient, certificates, status::NodeStatus, tokens};
pub(crate) use raft_harness::http::agent;
use raft_harness::{Processes, poll};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Failure, template};

/// The timeout for electing a leader, and for a node to catch up.
const PATIENCE: Duration = Duration::from_secs(120);

/// The system to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum System {
    /// The example application.
    Ours,
    /// The example application with certificates, so that all connections are encrypted.
    Encrypted,
    /// The `etcd` program on the `PATH`.
    Etcd,
    /// The application in `example-app/template`.
    Template,
}

impl System {
    pub(crate) fn name(self) -> &'static str {
        match self {
            System::Ours => "raft-actor",
            System::Encrypted => "raft-actor with TLS",
            System::Etcd => "etcd",
            System::Template => "template",
        }
    }
}

/// The systems to measure, and the directory for their data.
pub(crate) struct Stage {
    program: PathBuf,
    template: Option<PathBuf>,
    directory: PathBuf,
    systems: Vec<System>,
}

impl Stage {
    /// Finds the programs to measure. Builds the example application if `program` is `None`.
    pub(crate) fn prepare(
        program: Option<&PathBuf>,
        directory: Option<&PathBuf>,
        only: Option<&str>,
        with_tls: bool,
    ) -> Result<Stage, Failure> {
        let here = std::env::current_exe()?;
        let target = here.parent().and_then(Path::parent).ok_or("this program is not in a subdirectory")?;
        let program = match program {
            Some(program) => program.clone(),
            None => build(&Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml"), "example-app")?,
        };
        let directory = directory.map_or(target.to_owned(), Clone::clone);
        if with_tls {
            let systems = vec![System::Ours, System::Encrypted];
            return Ok(Stage { program, template: None, directory, systems });
        }
        let mut systems = vec![System::Ours, System::Etcd];
        systems.retain(|system| only.is_none_or(|only| only == system.name()));
        if systems.contains(&System::Etcd) {
            match version("etcd", "--version") {
                Some(version) => println!("comparing with {version}"),
                None => {
                    println!(
                        "`etcd` is not on the PATH, so only raft-actor is measured. Debian and Ubuntu have \
                         it in the package etcd-server. For other systems, see https://etcd.io."
                    );
                    systems.retain(|system| *system != System::Etcd);
                }
            }
        }
        if systems.is_empty() {
            return Err("there is no system to measure: `etcd` is not on the PATH".into());
        }
        Ok(Stage { program, template: None, directory, systems })
    }

    /// Measures the template whenever the example is measured. Builds it if `program` is `None`.
    pub(crate) fn add_template(&mut self, program: Option<&PathBuf>) -> Result<(), Failure> {
        if self.systems.contains(&System::Ours) {
            self.template = Some(program.cloned().map_or_else(template::build_copy, Ok)?);
            // etcd runs between the two applications, close in time to both.
            self.systems.push(System::Template);
        }
        Ok(())
    }

    /// Returns the directory for the data of the nodes.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the systems in the order for a round. The order alternates between rounds.
    pub(crate) fn systems(&self, round: u64) -> Vec<System> {
        let mut systems = self.systems.clone();
        if round % 2 == 1 {
            systems.reverse();
        }
        systems
    }

    /// Starts a new cluster of `nodes` nodes with these options, and waits for a leader.
    pub(crate) fn start(&self, system: System, nodes: usize, flags: &[&str]) -> Result<Cluster, Failure> {
        let mut cluster = self.cluster(system, nodes, flags)?;
        for node in 0..nodes {
            cluster.start(node)?;
        }
        cluster.wait_for_leader()?;
        Ok(cluster)
    }

    /// Creates a new cluster without starting its nodes.
    pub(crate) fn cluster(&self, system: System, nodes: usize, flags: &[&str]) -> Result<Cluster, Failure> {
        // Each node of etcd has a second port, for its peers.
        let processes =
            Processes::new_in(&self.directory, if system == System::Etcd { 2 * nodes } else { nodes })?;
        let token = match system {
            System::Encrypted => Some(create_credentials(&processes, nodes)?),
            _ => None,
        };
        let program: PathBuf = match system {
            System::Template => self.template.clone().ok_or("the template is not built")?,
            _ => self.program.clone(),
        };
        Ok(Cluster {
            system,
            program,
            subcommand: "serve",
            token,
            nodes,
            processes,
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            agent: agent(Duration::from_secs(10)),
        })
    }
}

/// Writes certificates for the nodes and their clients, and a file with a token. Returns the token.
fn create_credentials(processes: &Processes, nodes: usize) -> Result<String, Failure> {
    let nodes = (1..=nodes as u64).map(|node| (NodeId(node), Vec::new())).collect();
    certificates::create(&processes.path("certs"), ClusterId(1), &nodes)?;
    let (token, line) = tokens::create(CallerRole::Client)?;
    std::fs::write(processes.path("tokens"), line)?;
    Ok(token)
}

/// Returns the first line of a program's version output, or `None` if the program is not on the `PATH`.
pub(crate) fn version(program: &str, flag: &str) -> Option<String> {
    let output = Command::new(program).arg(flag).output().ok()?;
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text).lines().next().map(str::to_owned)
}

/// Returns the target directory of cargo. This program is in its subdirectory `release/examples`.
pub(crate) fn target_directory() -> Result<PathBuf, Failure> {
    let here: PathBuf = std::env::current_exe()?;
    Ok(here.ancestors().nth(3).ok_or("this program is not in a target directory")?.to_owned())
}

/// Builds a program of a package in release mode, and returns its path.
pub(crate) fn build(manifest: &Path, program: &str) -> Result<PathBuf, Failure> {
    let target: PathBuf = target_directory()?;
    let mut command = Command::new(env!("CARGO"));
    command.args(["build", "--release", "--bin", program]);
    command.arg("--manifest-path").arg(manifest).arg("--target-dir").arg(&target);
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    if !command.status()?.success() {
        return Err(format!("{program} cannot be built").into());
    }
    Ok(target.join("release").join(program))
}

/// A cluster of processes. Dropping it kills all processes and deletes their directories.
pub(crate) struct Cluster {
    system: System,
    program: PathBuf,
    /// The command of the example application that runs a node.
    pub(crate) subcommand: &'static str,
    /// The token of clients, if the nodes have certificates.
    token: Option<String>,
    nodes: usize,
    /// Its node numbers start at 1.
    processes: Processes,
    flags: Vec<String>,
    agent: ureq::Agent,
}

impl Cluster {
    /// Returns the number of nodes. Node numbers start at 0.
    pub(crate) fn len(&self) -> usize {
        self.nodes
    }

    /// Returns the address of a node for clients, as host:port.
    pub(crate) fn address(&self, node: usize) -> String {
        self.processes.address(node + 1)
    }

    /// Returns the URL of a node for clients.
    pub(crate) fn url(&self, node: usize) -> String {
        let scheme = if self.token.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address(node))
    }

    /// Returns the token of clients, if the nodes have certificates.
    pub(crate) fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    fn peer_address(&self, node: usize) -> String {
        self.address(node + self.len())
    }

    /// Returns the data directory of a node.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        self.processes.data(node + 1)
    }

    /// Returns the ids of all running processes.
    pub(crate) fn processes(&self) -> Vec<u32> {
        (0..self.len()).filter_map(|node| self.process(node)).collect()
    }

    /// Returns the process id of a node, or `None` if it is not running.
    pub(crate) fn process(&self, node: usize) -> Option<u32> {
        self.processes.running(node + 1).map(|process| process.id())
    }

    /// Starts a node. If it has run before, it uses its existing data directory.
    pub(crate) fn start(&mut self, node: usize) -> Result<(), Failure> {
        let mut command = match self.system {
            System::Etcd => self.etcd(node),
            _ => self.ours(node),
        };
        command.args(&self.flags);
        Ok(self.processes.spawn(node + 1, command)?)
    }

    fn ours(&self, node: usize) -> Command {
        let mut command = Command::new(&self.program);
        match self.system {
            System::Template => command.env("RUST_LOG", "warn"),
            _ => command.args([self.subcommand, "--log", "warn"]),
        };
        command.args(self.processes.node_flags(node + 1, self.len()));
        if self.token.is_some() {
            command.arg("--certs").arg(self.processes.path(&format!("certs/node-{}", node + 1)));
            command.arg("--tokens").arg(self.processes.path("tokens"));
        }
        command
    }

    fn etcd(&self, node: usize) -> Command {
        let member = |node| format!("node{}=http://{}", node + 1, self.peer_address(node));
        let members: Vec<String> = (0..self.len()).map(member).collect();
        let (client, peer) = (self.address(node), self.peer_address(node));
        let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
        let mut command = Command::new("etcd");
        command.args(["--name", &format!("node{}", node + 1), "--log-level", "error"]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &members.join(","), "--quota-backend-bytes", "8589934592"]);
        command.arg("--data-dir").arg(self.data(node));
        command
    }

    /// Kills a node with SIGKILL, so that it cannot shut down cleanly.
    pub(crate) fn kill(&mut self, node: usize) {
        self.processes.kill(node + 1);
    }

    /// Pauses a node (`STOP`) or resumes it (`CONT`).
    pub(crate) fn signal(&self, node: usize, signal: &str) {
        self.processes.send_signal(node + 1, signal);
    }

    /// Sends a request to a node. Returns `None` if it does not respond or returns an error.
    pub(crate) fn ask(&self, node: usize, path: &str, body: &Value) -> Option<Value> {
        if self.token.is_some() {
            let client = HttpClient::new([self.address(node)], Duration::from_secs(10));
            let client = client.with_certificates(&self.processes.path("certs/client")).ok()?;
            return client.read(path, body).ok();
        }
        ask(&self.agent, &format!("http://{}{path}", self.address(node)), body)
    }

    /// Sends a GET request to a node without TLS. Returns `None` if it does not respond or returns an error.
    pub(crate) fn get(&self, node: usize, path: &str) -> Option<String> {
        let mut response = self.agent.get(self.url(node) + path).call().ok()?;
        response.body_mut().read_to_string().ok().filter(|_| response.status() == 200)
    }

    fn status(&self, node: usize) -> Option<NodeStatus> {
        serde_json::from_str(&self.get(node, "/raft/v1/status")?).ok()
    }

    /// Sets a key. Returns the revision of the change.
    pub(crate) fn put(&self, node: usize, body: &Value) -> Result<i64, Failure> {
        let answer = self.ask(node, "/v3/kv/put", body).ok_or("a put has failed")?;
        Ok(answer["header"]["revision"].as_str().unwrap_or_default().parse()?)
    }

    /// Returns the leader, if there is one.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leads = |node: &usize| {
            if self.system == System::Template {
                return self.status(*node).is_some_and(|status| status.leader == Some(status.id));
            }
            let status = self.ask(*node, "/v3/maintenance/status", &json!({}));
            status.is_some_and(|status| {
                let leader = &status["leader"];
                leader.is_string() && *leader == status["header"]["member_id"]
            })
        };
        (0..self.len()).filter(|node| self.process(*node).is_some()).find(leads)
    }

    /// Waits until there is a leader and a write succeeds. For the template, a linearizable read suffices.
    pub(crate) fn wait_for_leader(&self) -> Result<usize, Failure> {
        let mut leader = None;
        self.wait("a leader", || {
            leader = self.leader();
            let body = json!({ "key": STANDARD.encode("ready"), "value": "" });
            leader.is_some_and(|leader| match self.system {
                System::Template => self.get(leader, "/readyz").is_some(),
                _ => self.ask(leader, "/v3/kv/put", &body).is_some(),
            })
        })?;
        leader.ok_or_else(|| "no leader".into())
    }

    /// Waits until a node has reached the current revision of the leader.
    pub(crate) fn wait_until_caught_up(&self, node: usize) -> Result<(), Failure> {
        let leader = self.wait_for_leader()?;
        let revision = self.revision(leader).ok_or("the leader does not respond")?;
        self.wait("a node to catch up", || self.revision(node).is_some_and(|own| own >= revision))
    }

    /// Returns the revision of a node's own store. For the template, this is the applied index.
    pub(crate) fn revision(&self, node: usize) -> Option<i64> {
        if self.system == System::Template {
            return self.status(node)?.applied_index.0.try_into().ok();
        }
        let key = STANDARD.encode("ready");
        let answer = self.ask(node, "/v3/kv/range", &json!({ "key": key, "serializable": true }))?;
        answer["header"]["revision"].as_str()?.parse().ok()
    }

    /// Waits until `holds` returns true. Checks it every few milliseconds.
    pub(crate) fn wait(&self, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), Failure> {
        poll(PATIENCE, Duration::from_millis(5), || holds().then_some(())).ok_or_else(|| {
            let (name, logs) = (self.system.name(), self.processes.last_log_lines());
            format!("{name}: waited {PATIENCE:?} for {what}\n{logs}").into()
        })
    }
}

/// Sends JSON in a POST request. Returns the response, or `None` if there was an error.
pub(crate) fn ask(agent: &ureq::Agent, address: &str, body: &Value) -> Option<Value> {
    let mut answer = agent.post(address).send_json(body).ok()?;
    if answer.status() != 200 {
        return None;
    }
    answer.body_mut().read_json().ok()
}
