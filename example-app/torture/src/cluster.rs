//! Launches the test application, and supervises it as the systemd unit in `docs/deploy` does.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use raft_harness::{Processes, network::Network, small_disk::SmallDisk};
use raft_service::{
    raft_actor::GroupId,
    raft_actor_client::{HealthReport, Operator},
};

use crate::{
    Result,
    app::{BUILD_VARIABLE, CHAIN_VARIABLE, FORM_VARIABLE, Form, LOGIN_VARIABLE, WEBHOOK_VARIABLE},
};

pub(crate) const VOTERS: usize = 3;

/// The last node starts as a spare.
pub(crate) const NODES: usize = VOTERS + 1;

/// `RestartSec` of the unit.
const RESTART_AFTER: Duration = Duration::from_secs(1);

const SIGKILL: i32 = 9;

pub(crate) struct Cluster {
    /// One per node, or none. They come before `processes`, which deletes their mount points.
    pub(crate) disks: Vec<SmallDisk>,
    pub(crate) processes: Processes,
    pub(crate) network: Option<Network>,
    pub(crate) form: Form,
    pub(crate) has_login: bool,
    /// The settings that all nodes share from their next start on.
    pub(crate) flags: Vec<OsString>,
    pub(crate) webhook: String,
    /// The build that a node runs from its next start on.
    pub(crate) build: u32,
    program: PathBuf,
    /// The nodes that should run, each with the earliest time of its next start.
    supervised: BTreeMap<usize, Instant>,
}

impl Cluster {
    /// Starts no node.
    pub(crate) fn new(program: &Path, form: Form, network: Option<Network>) -> Cluster {
        let mut processes = Processes::new(NODES);
        if let Some(network) = &network {
            processes.hosts = processes.nodes().map(|node| network.host(node)).collect();
        }
        let (disks, flags, webhook, build, supervised) = Default::default();
        Cluster {
            disks,
            processes,
            network,
            form,
            has_login: false,
            flags,
            webhook,
            build,
            program: program.to_owned(),
            supervised,
        }
    }

    pub(crate) fn start(&mut self, node: usize) -> Result {
        self.supervised.insert(node, Instant::now());
        self.spawn_under(node, Vec::new())
    }

    /// Starts a node through the command `wrapper`, and does not supervise it.
    pub(crate) fn spawn_under(&mut self, node: usize, wrapper: Vec<String>) -> Result {
        let mut command = Command::new("env");
        command.args(self.network.iter().flat_map(|it| it.inside(node))).args(wrapper).arg(&self.program);
        command.env(FORM_VARIABLE, format!("{:?}", self.form)).env(WEBHOOK_VARIABLE, &self.webhook);
        command
            .env(BUILD_VARIABLE, self.build.to_string())
            .envs(self.has_login.then_some((LOGIN_VARIABLE, "1")));
        command.env("RAFT_EXIT_WITH_PARENT", "true").env("RAFT_HTTP_WORKERS", "auto");
        command.env("RAFT_IDEMPOTENCY_KEY_LIFETIME", "1h").env(CHAIN_VARIABLE, "1");
        command.args(["--node-id", &node.to_string(), "--address", &self.processes.address(node)]);
        command.args(["--members", &self.processes.members(VOTERS), "--data"]).arg(self.processes.data(node));
        // Only this machine reaches the namespaces, but their addresses are not loopback.
        command.arg(if self.network.is_some() { "--insecure" } else { "--trust-loopback" }).args(&self.flags);
        Ok(self.processes.spawn(node, command)?)
    }

    /// Runs a subcommand of the current build, and returns its output.
    pub(crate) fn run_offline(&self, arguments: &[&Path]) -> Result<String> {
        let mut command = Command::new(&self.program);
        command.env(FORM_VARIABLE, format!("{:?}", self.form)).env(BUILD_VARIABLE, self.build.to_string());
        let output = command.args(arguments).output()?;
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout)?),
            false => Err(String::from_utf8_lossy(&output.stderr).into()),
        }
    }

    /// Sends a signal, and leaves the node to the caller until the next [`Cluster::start`].
    pub(crate) fn stop(&mut self, node: usize, signal: &str) {
        self.supervised.remove(&node);
        self.signal(node, signal);
    }

    /// Does nothing while the node waits for its restart.
    pub(crate) fn signal(&self, node: usize, signal: &str) {
        self.processes.running(node).inspect(|process| process.signal(signal));
    }

    /// Restarts the nodes that have exited. Fails unless a node was killed, or has asked for a restart.
    pub(crate) fn supervise(&mut self) -> Result {
        for (node, earliest) in self.supervised.clone() {
            if let Some(status) = self.processes.take_exit(node) {
                if status.code() != Some(75) && status.signal() != Some(SIGKILL) {
                    return Err(format!("supervisor: node {node} has ended with {status}").into());
                }
                self.supervised.insert(node, Instant::now() + RESTART_AFTER);
            } else if self.processes.running(node).is_none() && Instant::now() >= earliest {
                self.start(node)?;
            }
        }
        Ok(())
    }

    pub(crate) fn operator(&self, node: usize) -> Operator {
        Operator::new([self.processes.address(node)], Duration::from_secs(5))
    }

    /// Addresses the only group, or with shards the group with this id.
    pub(crate) fn operator_of(&self, node: usize, group: u32) -> Operator {
        let operator = self.operator(node);
        if self.form == Form::Sharded { operator.with_group(GroupId(group)) } else { operator }
    }

    /// Returns what `raftctl health` gets from this node.
    pub(crate) fn health(&self, node: usize) -> Result<HealthReport> {
        match self.operator(node).groups_health()? {
            Some((_, health)) => Ok(health),
            None => Ok(self.operator(node).cluster_health()?.1),
        }
    }
}
