//! Starts the nodes of a program, and waits for them.

use std::{
    convert::Infallible,
    ffi::OsString,
    ops::RangeInclusive,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use raft_actor::types::{ClusterId, NodeId};
use raft_harness::Processes;
use raft_service::{
    Client, ConnectOptions,
    raft_actor_client::{HttpClient, Operator},
};
use serde_json::{Value, json};

use crate::{
    Result,
    http::{self, Http},
    map::Map,
    program::Program,
    reports::Api,
    usage,
};

/// The timeout for a step such as a restart. It suffices for a state of several GB.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The nodes are numbered from 1. A change of a public field applies to the nodes that start later.
pub struct Cluster {
    /// The ports after those of the voters are for the peers of etcd, or for a node that joins.
    pub processes: Processes,
    pub flags: Vec<OsString>,
    /// The setting `members`, which etcd does not have.
    pub members: String,
    /// The limit of each node's heap, in MiB.
    pub memory_max: Option<u64>,
    pub program: Program,
    /// Whether an empty voter waits for its cluster, instead of creating one.
    pub joins: bool,
    /// The timeouts of a client of the map.
    pub client_config: raft_service::ClientConfig,
    voters: usize,
    agent: ureq::Agent,
    status_clients: Vec<HttpClient>,
    operator: Operator,
    /// The options of a client, if the nodes use TLS.
    tls: Option<ConnectOptions>,
}

impl Cluster {
    /// Starts no node.
    pub fn new(program: &Program, voters: usize, flags: &str) -> Cluster {
        Cluster::with_ports(program, voters, 2 * voters, flags)
    }

    pub fn with_ports(program: &Program, voters: usize, ports: usize, flags: &str) -> Cluster {
        let processes = Processes::new(ports);
        let status_client = |address| HttpClient::new([address], Duration::from_secs(5));
        Cluster {
            flags: flags.split_whitespace().map(OsString::from).collect(),
            members: processes.members(voters),
            memory_max: None,
            program: program.clone(),
            joins: false,
            client_config: Default::default(),
            voters,
            agent: http::agent(STEP_TIMEOUT),
            status_clients: processes.addresses().into_iter().map(status_client).collect(),
            operator: Operator::new(&processes.addresses()[..voters], Duration::from_secs(10)),
            tls: None,
            processes,
        }
    }

    /// Starts three nodes, and does not wait for them.
    pub fn started(program: &Program, flags: &str) -> Result<Cluster> {
        let mut cluster = Cluster::new(program, 3, flags);
        cluster.start_voters()?;
        Ok(cluster)
    }

    pub fn enable_tls(&mut self) -> Result {
        let directory = self.processes.path("certs");
        let nodes = self.voters().map(|node| (NodeId(node as u64), Vec::new())).collect();
        raft_service::raft_actor_client::certificates::create(&directory, ClusterId(1), &nodes)?;
        for client in &mut self.status_clients {
            *client = client.clone().with_certificates(&directory.join("operator"))?;
        }
        self.operator = self.operator().with_certificates(&directory.join("operator"))?;
        self.tls = Some(ConnectOptions::default().with_certificates(directory.join("client"))?);
        Ok(())
    }

    pub fn is_etcd(&self) -> bool {
        self.program == Program::Etcd
    }

    pub fn voters(&self) -> RangeInclusive<usize> {
        1..=self.voters
    }

    /// Returns the voters after `node`, and then those before it.
    pub fn others(&self, node: usize) -> Vec<usize> {
        (node + 1..=self.voters).chain(1..node).collect()
    }

    pub fn addresses(&self) -> Vec<String> {
        self.voters().map(|node| self.processes.address(node)).collect()
    }

    pub fn process_ids(&self) -> Vec<u32> {
        self.processes.nodes().filter_map(|node| Some(self.processes.running(node)?.id())).collect()
    }

    pub fn start_voters(&mut self) -> Result {
        self.voters().try_for_each(|node| self.start(node))
    }

    /// Starts a node, with its earlier data if it has any. A node after the voters waits to be added.
    pub fn start(&mut self, node: usize) -> Result {
        let executable = self.program.executable()?;
        let mut command = Command::new(&executable);
        if let Some(mebibytes) = self.memory_max {
            command = Command::new("prlimit");
            command.arg(format!("--data={}", mebibytes << 20)).arg(executable);
        }
        self.program.configure(&mut command);
        if self.is_etcd() {
            self.add_etcd_flags(node, &mut command);
        } else {
            self.add_node_flags(node, &mut command);
        }
        command.args(&self.flags);
        Ok(self.processes.spawn(node, command)?)
    }

    /// Stops a node cleanly, and waits until it has exited.
    pub fn stop(&mut self, node: usize) -> Result {
        self.processes.send_signal(node, "TERM");
        match self.processes.wait_for_end(node, STEP_TIMEOUT) {
            Ok(Some(0)) => Ok(()),
            end => {
                Err(format!("the stop of node {node} has given {end:?}\n{}", self.processes.log(node)).into())
            }
        }
    }

    /// Stops the voters that run.
    pub fn stop_voters(&mut self) -> Result {
        let running = Vec::from_iter(self.voters().filter(|node| self.processes.running(*node).is_some()));
        running.into_iter().try_for_each(|node| self.stop(node))
    }

    fn add_node_flags(&self, node: usize, command: &mut Command) {
        command.args(["--node-id", &node.to_string(), "--address", &self.processes.address(node)]);
        command.args(["--members", &self.members, "--data"]).arg(self.processes.data(node));
        command.arg(format!("--join={}", self.joins || node > self.voters));
        if self.tls.is_some() {
            command.arg("--certs").arg(self.processes.path(&format!("certs/node-{node}")));
        }
        // Unlike `--trust-loopback`, this also suits the last release.
        command.env("RAFT_INSECURE", "true");
    }

    fn add_etcd_flags(&self, node: usize, command: &mut Command) {
        let url = |port| format!("http://{}", self.processes.address(port));
        let members = Vec::from_iter(self.voters().map(|node| format!("{node}={}", url(node + self.voters))));
        let (client, peer) = (url(node), url(node + self.voters));
        command.args(["--name", &node.to_string(), "--initial-cluster", &members.join(",")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.arg("--data-dir").arg(self.processes.data(node));
    }

    pub fn http(&self, node: usize) -> Http {
        Http { agent: self.agent.clone(), address: self.processes.address(node) }
    }

    pub fn url(&self, node: usize) -> String {
        format!("{}://{}/", if self.tls.is_some() { "https" } else { "http" }, self.processes.address(node))
    }

    pub fn operator(&self) -> Operator {
        self.operator.clone()
    }

    /// Connects to all nodes of the map, in the worst order: the leader comes last.
    pub async fn connect(&self) -> Result<Client<Map>> {
        let leader = self.leader()?;
        self.client(&[self.others(leader), vec![leader]].concat()).await
    }

    /// Connects to these nodes of the map.
    pub async fn client(&self, nodes: &[usize]) -> Result<Client<Map>> {
        let addresses = nodes.iter().map(|node| self.processes.address(*node));
        Ok(raft_service::connect(addresses, self.client_config.clone()).await?)
    }

    /// Connects to all nodes of the metering service. The leader comes first, so it gets the queries.
    pub async fn log_in(&self) -> Result<Client<Api>> {
        let leader = self.leader()?;
        let addresses = [vec![leader], self.others(leader)].concat().into_iter();
        let options = self.tls.clone().unwrap_or_default();
        let options = options.with_login(async || Ok::<_, Infallible>("t1".to_owned()));
        Ok(raft_service::connect(addresses.map(|node| self.processes.address(node)), options).await?)
    }

    pub fn status(&self, node: usize) -> Result<Value> {
        let client = &self.status_clients[node - 1];
        Ok(match self.program {
            Program::Etcd => client.read("/v3/maintenance/status", &json!({}))?,
            _ => client.get("/raft/v1/status")?,
        })
    }

    /// Waits until all voters name the same leader.
    pub fn leader(&self) -> Result<usize> {
        self.retry(|| {
            let all = self.voters().map(|node| self.status(node)).collect::<Result<Vec<_>>>()?;
            let leads = |node: &usize| {
                let id = all[node - 1].get("id").or(all[node - 1].pointer("/header/member_id"));
                all.iter().all(|status| Some(&status["leader"]) == id)
            };
            Ok(self.voters().find(leads).ok_or("the nodes do not agree on a leader")?)
        })
    }

    /// Waits until this number of data groups exists, and all groups are healthy.
    pub fn wait_for_groups(&self, count: u32) -> Result {
        let operator = self.operator();
        self.retry(|| match operator.groups()?.ok_or("the program has only one group")? {
            all if all.is_healthy && all.group_count > count as usize => Ok(()),
            all => Err(format!("the {count} groups are not ready: {}", all.summary).into()),
        })
    }

    pub fn retry<T>(&self, attempt: impl FnMut() -> Result<T>) -> Result<T> {
        self.retry_every(Duration::from_millis(20), attempt)
    }

    /// Repeats `attempt` until it succeeds. Fails after [`STEP_TIMEOUT`], or as soon as a node has exited.
    pub fn retry_every<T>(&self, pause: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        loop {
            let problem = match attempt() {
                Ok(value) => return Ok(value),
                Err(error) if self.process_ids().into_iter().any(usage::has_exited) => {
                    format!("a node has exited: {error}")
                }
                Err(error) if began.elapsed() > STEP_TIMEOUT => format!("waited {STEP_TIMEOUT:?}: {error}"),
                Err(_) => {
                    thread::sleep(pause);
                    continue;
                }
            };
            return Err(format!("{problem}\n{}", self.processes.logs()).into());
        }
    }

    /// Returns the highest figure of the running nodes. `figure` gets the id of each process.
    pub fn largest(&self, figure: impl Fn(u32) -> Result<f64>) -> Result<f64> {
        self.process_ids().into_iter().try_fold(0.0, |most: f64, process| Ok(most.max(figure(process)?)))
    }

    /// Returns the highest value of a field such as `VmRSS`, in MiB.
    pub fn memory(&self, field: &str) -> Result<f64> {
        self.largest(|process| usage::memory(process, field))
    }
}
