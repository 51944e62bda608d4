//! The processes of one run.

use std::{
    fs::{self, File},
    net::TcpListener,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Child, Command},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tempfile::TempDir;
use ureq::Agent;

use crate::Result;

pub struct Cluster {
    program: PathBuf,
    memory_max: Option<u64>,
    /// The last one is for a node that joins.
    addresses: Vec<String>,
    pub nodes: Vec<Child>,
    pub http: Agent,
    pub directory: TempDir,
}

impl Cluster {
    pub fn start(program: &Path, size: usize, memory_max: Option<u64>) -> Result<Cluster> {
        let ports = (0..=size).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Vec<_>>();
        let addresses = ports.into_iter().map(|port| Ok(port?.local_addr()?.to_string()));
        let mut cluster = Cluster {
            program: program.to_owned(),
            memory_max,
            addresses: addresses.collect::<Result<_>>()?,
            nodes: Vec::new(),
            http: Agent::config_builder().proxy(None).build().into(),
            directory: tempfile::tempdir()?,
        };
        cluster.restart()?;
        Ok(cluster)
    }

    /// Kills all nodes, and returns when each of them serves reads again.
    pub fn restart(&mut self) -> Result<()> {
        self.kill();
        let size = self.addresses.len() - 1;
        (0..size).try_for_each(|_| self.spawn(&[]))?;
        self.retry(|| self.put(0, 0, 1, 128))?;
        (0..size).try_for_each(|node| self.retry(|| self.get(node, 0)))
    }

    /// Adds a learner, and returns when it has this key.
    pub fn join(&self, key: u64) -> Result<()> {
        let node = self.addresses.len() - 1;
        let change = json!({ "learners": { (node + 1).to_string(): self.addresses[node] } });
        self.retry(|| self.admin("members", &change))?;
        self.retry(|| self.get(node, key))
    }

    pub fn spawn(&mut self, flags: &[&str]) -> Result<()> {
        let id = self.nodes.len() + 1;
        let members = (1..self.addresses.len()).map(|id| format!("{id}={}", self.addresses[id - 1]));
        let log = File::create(self.directory.path().join(format!("{id}.log")))?;
        let mut command = Command::new("prlimit");
        command.args(self.memory_max.map(|mebibytes| format!("--data={}", mebibytes << 20)));
        command.arg(&self.program).args(["--node-id", &id.to_string(), "--address", &self.addresses[id - 1]]);
        command.args(["--members", &Vec::from_iter(members).join(",")]).args(flags);
        command.arg("--data").arg(self.directory.path().join(id.to_string()));
        self.nodes.push(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    fn kill(&mut self) {
        for mut node in self.nodes.drain(..) {
            // It may have ended already.
            let _ = (node.kill(), node.wait());
        }
    }

    /// Repeats a request for ten minutes, while all nodes run.
    pub fn retry<T>(&self, attempt: impl Fn() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        loop {
            match attempt() {
                Err(_) if began.elapsed() < Duration::from_secs(600) => self.memory("VmRSS").map(drop)?,
                result => return result,
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn url(&self, node: usize, path: &str) -> String {
        format!("http://{}/{path}", self.addresses[node])
    }

    pub fn put(&self, node: usize, first: u64, count: u64, bytes: u64) -> Result<()> {
        let url = self.url(node, &format!("put/{first}/{count}/{bytes}"));
        Ok(self.http.post(url).send("")?.body_mut().read_to_vec().map(drop)?)
    }

    pub fn get(&self, node: usize, key: u64) -> Result<()> {
        Ok(self.http.get(self.url(node, &format!("get/{key}"))).call()?.body_mut().read_to_vec().map(drop)?)
    }

    /// Fails unless every node succeeds.
    pub fn admin(&self, route: &str, body: &Value) -> Result<()> {
        let url = self.url(0, &format!("raft/v1/{route}"));
        let response: Value = self.http.post(url).send_json(body)?.body_mut().read_json()?;
        match response["failed"].as_object().filter(|failed| !failed.is_empty()) {
            Some(failed) => Err(format!("{route} has failed: {failed:?}").into()),
            None => Ok(()),
        }
    }

    pub fn leader(&self) -> Result<usize> {
        Ok(self.status("leader")? as usize - 1)
    }

    pub fn status(&self, field: &str) -> Result<u64> {
        self.retry(|| {
            let status: Value =
                self.http.get(self.url(0, "raft/v1/status")).call()?.body_mut().read_json()?;
            Ok(status[field].as_u64().ok_or(format!("the status has no {field}"))?)
        })
    }

    /// Returns the highest value of a field in the status of the processes, in MiB.
    pub fn memory(&self, field: &str) -> Result<f64> {
        (1..).zip(&self.nodes).try_fold(0.0, |most: f64, (id, node)| {
            let status = fs::read_to_string(format!("/proc/{}/status", node.id()))?;
            let line = status.lines().find(|line| line.starts_with(field));
            let Some(value) = line.and_then(|line| line.split_whitespace().nth(1)) else {
                let log = fs::read_to_string(self.directory.path().join(format!("{id}.log")))?;
                return Err(format!("node {id} has ended:\n{log}").into());
            };
            Ok(most.max(value.parse::<f64>()? / 1024.0))
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns the allocated bytes. A file that a node deletes meanwhile counts as empty.
pub fn disk_usage(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_usage(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() * 512),
    }
}
