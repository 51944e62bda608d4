//! Runs three nodes of the map or of etcd.

use std::{
    env, fs,
    path::Path,
    process::Command,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use raft_harness::{Processes, poll};
use raft_service::{Client, ConnectOptions, raft_actor_client::HttpClient};
use serde_json::{Value, json};

use crate::{
    Result, TIMEOUT, grpc,
    load::{Load, Requests},
    map::Map,
    proxy,
};

const ALL: [usize; 3] = [1, 2, 3];

#[derive(Clone, Copy, PartialEq)]
pub enum Setup {
    Plain,
    Groups(usize),
    Tls,
    /// The round trip between two nodes. Clients connect directly.
    Delayed(Duration),
}

pub struct Nodes {
    pub processes: Processes,
    http: [HttpClient; 3],
    options: ConnectOptions,
    /// Only etcd has them.
    grpc_connections: Option<u32>,
}

impl Nodes {
    /// A relative `program` is next to this one.
    pub fn map(program: impl AsRef<Path>, setup: Setup, flags: &str) -> Result<Nodes> {
        let mut processes = Processes::new(3);
        let mut http = ALL.map(|node| status_client(&processes, node));
        let options =
            if setup == Setup::Tls { enable_tls(&processes, &mut http)? } else { ConnectOptions::default() };
        let mut members = processes.members(3);
        if let Setup::Delayed(round_trip) = setup {
            let member = |node| Ok(format!("{node}={}", proxy::start(processes.address(node), round_trip)?));
            members = ALL.into_iter().map(member).collect::<Result<Vec<_>>>()?.join(",");
        }
        let program = env::current_exe()?.with_file_name(program.as_ref());
        for node in ALL {
            let mut command = Command::new(&program);
            command.args(["--node-id", &node.to_string(), "--address", &processes.address(node)]);
            command.args(["--members", &members, "--data"]).arg(processes.data(node));
            if let Setup::Groups(count) = setup {
                command.env("DATA_GROUPS", count.to_string());
            }
            if setup == Setup::Tls {
                command.arg("--certs").arg(processes.path(&format!("certs/node-{node}")));
            }
            command.args(flags.split_whitespace());
            processes.spawn(node, command).map_err(|error| format!("cannot run {program:?}: {error}"))?;
        }
        Ok(Nodes { processes, http, options, grpc_connections: None })
    }

    pub fn etcd(connections: u32, flags: &str) -> Result<Nodes> {
        // Each node has a second port, for its peers.
        let mut processes = Processes::new(6);
        let members = ALL.map(|node| format!("{node}=http://{}", processes.address(node + 3))).join(",");
        for node in ALL {
            let [client, peer] = [node, node + 3].map(|port| format!("http://{}", processes.address(port)));
            let mut command = Command::new("etcd");
            command.args(["--name", &node.to_string(), "--initial-cluster", &members]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--log-level", "error", "--data-dir"]).arg(processes.data(node));
            command.args(flags.split_whitespace());
            processes.spawn(node, command).map_err(|error| format!("cannot run etcd: {error}"))?;
        }
        let http = ALL.map(|node| status_client(&processes, node));
        Ok(Nodes { processes, http, options: ConnectOptions::default(), grpc_connections: Some(connections) })
    }

    pub fn wait<T>(&self, what: &str, attempt: impl FnMut() -> Option<T>) -> Result<T> {
        poll(TIMEOUT, Duration::from_millis(50), attempt).ok_or_else(|| {
            format!("waited {TIMEOUT:?} for {what}\n{}", self.processes.last_log_lines()).into()
        })
    }

    fn status(&self, node: usize) -> Result<Value> {
        let http = &self.http[node - 1];
        Ok(match self.grpc_connections {
            Some(_) => http.read("/v3/maintenance/status", &json!({}))?,
            None => http.get("/raft/v1/status")?,
        })
    }

    /// Waits until all nodes name the same leader.
    pub fn leader(&self) -> Result<usize> {
        self.wait("a leader", || {
            let all = ALL.map(|node| self.status(node).unwrap_or_default());
            ALL.into_iter().find(|node| {
                let id = all[node - 1].get("id").or(all[node - 1].pointer("/header/member_id"));
                all.iter().all(|status| Some(&status["leader"]) == id)
            })
        })
    }

    pub async fn client(&self, nodes: &[usize]) -> Result<Client<Map>> {
        let addresses = nodes.iter().map(|node| self.processes.address(*node));
        Ok(raft_service::connect(addresses, self.options.clone()).await?)
    }

    /// Prepares writes through one node.
    pub async fn writes(&self, node: usize) -> Result<Arc<Load>> {
        let Some(count) = self.grpc_connections else {
            return Ok(Load::new(Requests::Write(self.client(&[node]).await?)));
        };
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(grpc::Connection::open(&self.processes.address(node)).await?);
        }
        Ok(Load::new(Requests::Etcd(connections)))
    }

    /// Returns the number of applied writes. Fails unless as many writes of `load` were acknowledged.
    pub async fn check_applied(&self, load: &Load) -> Result<u64> {
        let applied = match &load.requests {
            Requests::Write(client) | Requests::Read(client) => client.query(String::new()).await?.1,
            Requests::Sharded(client) => client.query_all(String::new()).await?.iter().map(|it| it.1).sum(),
            Requests::Etcd(_) => {
                let status = self.status(self.leader()?)?;
                status["header"]["revision"].as_str().ok_or("etcd has no revision")?.parse::<u64>()? - 1
            }
        };
        match load.acknowledged.load(Ordering::Relaxed) {
            count if count == applied => Ok(count),
            count => Err(format!("{count} writes were acknowledged, but {applied} were applied").into()),
        }
    }

    /// Returns the resident size of the largest node in MiB, without mapped files such as etcd's database.
    pub fn memory(&self) -> Result<f64> {
        ALL.into_iter().try_fold(0.0, |most: f64, node| {
            let status = fs::read_to_string(format!("/proc/{}/status", self.processes.process(node)))?;
            let value = status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1);
            Ok(most.max(value.ok_or("a node has ended")?.parse::<f64>()? / 1024.0))
        })
    }
}

fn status_client(processes: &Processes, node: usize) -> HttpClient {
    HttpClient::new([processes.address(node)], Duration::from_secs(5))
}

#[cfg(feature = "tls")]
fn enable_tls(processes: &Processes, clients: &mut [HttpClient]) -> Result<ConnectOptions> {
    use raft_service::raft_actor::types::{ClusterId, NodeId};

    let nodes = ALL.map(|node| (NodeId(node as u64), Vec::new())).into();
    raft_service::raft_actor_client::certificates::create(&processes.path("certs"), ClusterId(1), &nodes)?;
    for client in clients {
        *client = client.clone().with_certificates(&processes.path("certs/operator"))?;
    }
    Ok(ConnectOptions::default().with_certificates(processes.path("certs/client"))?)
}

#[cfg(not(feature = "tls"))]
fn enable_tls(_: &Processes, _: &mut [HttpClient]) -> Result<ConnectOptions> {
    Err("this build has no TLS; build with `--features tls`".into())
}
