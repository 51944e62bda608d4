//! The processes of a cluster, with their ports, data directories and logs.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    net::UdpSocket,
    ops::RangeInclusive,
    path::PathBuf,
    process::{Command, ExitStatus, Stdio},
    thread,
    time::Duration,
};

use tempfile::TempDir;

use crate::{ports, process::Process, wait_until};

/// Earlier releases refuse this flag.
pub(crate) const TRUST_LOOPBACK: &str = "--trust-loopback";

/// The timeout for a log line. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Shorter than the 30 s for which actix-web would wait for open connections by default.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The nodes of any program, numbered from 1. Dropping this kills them and deletes their files. During a
/// panic, it also prints each log.
pub struct Processes {
    running: Vec<Option<Process>>,
    /// The host of each node. The default is the loopback address.
    pub hosts: Vec<String>,
    pub ports: Vec<u16>,
    _port_locks: Vec<UdpSocket>,
    directory: TempDir,
}

impl Processes {
    /// Reserves a port for each node, and a directory for their files. Starts no node.
    pub fn new(nodes: usize) -> Processes {
        let (first, _port_locks) = ports::lock(nodes);
        Processes {
            running: (0..nodes).map(|_| None).collect(),
            hosts: vec!["127.0.0.1".to_owned(); nodes],
            ports: (first..).take(nodes).collect(),
            _port_locks,
            directory: tempfile::tempdir().expect("a temporary directory can be created"),
        }
    }

    /// Returns the numbers of all nodes.
    pub fn nodes(&self) -> RangeInclusive<usize> {
        1..=self.running.len()
    }

    /// Returns the address of a node, as host:port.
    pub fn address(&self, node: usize) -> String {
        format!("{}:{}", self.hosts[node - 1], self.ports[node - 1])
    }

    pub fn addresses(&self) -> Vec<String> {
        self.nodes().map(|node| self.address(node)).collect()
    }

    /// Returns the setting `members` for the first `count` nodes.
    pub fn members(&self, count: usize) -> String {
        (1..=count).map(|node| format!("{node}={}", self.address(node))).collect::<Vec<_>>().join(",")
    }

    /// Returns the flags that make a program run as `node`. Nodes after the `first_members` wait to be added.
    pub fn node_flags(&self, node: usize, first_members: usize) -> Vec<OsString> {
        let mut flags = vec!["--node-id".into(), node.to_string().into(), TRUST_LOOPBACK.into()];
        flags.extend([
            "--address".into(),
            self.address(node).into(),
            "--data".into(),
            self.data(node).into(),
        ]);
        match node > first_members {
            true => flags.push("--join".into()),
            false => {
                flags.extend(["--join=false".into(), "--members".into(), self.members(first_members).into()])
            }
        }
        flags
    }

    /// Returns a path in the directory of the cluster.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the data directory of a node.
    pub fn data(&self, node: usize) -> PathBuf {
        self.path(&format!("node{node}"))
    }

    /// Starts a node that is not running, and appends its output to its log.
    pub fn spawn(&mut self, node: usize, mut command: Command) -> io::Result<()> {
        let log = File::options().create(true).append(true).open(self.data(node).with_extension("log"))?;
        command.stdout(log.try_clone()?);
        self.spawn_with_log(node, command, log.into())
    }

    /// Does the same with this standard error.
    pub fn spawn_with_log(&mut self, node: usize, mut command: Command, log: Stdio) -> io::Result<()> {
        assert!(self.running[node - 1].is_none(), "node {node} is not running yet");
        self.running[node - 1] = Some(Process::spawn(command.stdin(Stdio::piped()).stderr(log))?);
        Ok(())
    }

    /// Returns everything that a node has logged since its first start.
    pub fn log(&self, node: usize) -> String {
        fs::read_to_string(self.data(node).with_extension("log")).unwrap_or_default()
    }

    /// A running node writes its log on another thread, so a line can appear after its event.
    #[track_caller]
    pub fn wait_for_log(&self, node: usize, words: &str) {
        wait_until(TIMEOUT, &format!("the log line {words:?}"), || self.log(node).contains(words));
    }

    /// Returns the whole log of each node.
    pub fn logs(&self) -> String {
        self.nodes().map(|node| format!("--- the log of node {node}:\n{}\n", self.log(node))).collect()
    }

    /// Returns the process of a node, unless it is stopped.
    pub fn running(&self, node: usize) -> Option<&Process> {
        self.running[node - 1].as_ref()
    }

    /// Returns the process id of a node.
    pub fn process(&self, node: usize) -> u32 {
        self.running(node).expect("the node runs").id()
    }

    /// Kills a node with SIGKILL, so it cannot clean up.
    pub fn kill(&mut self, node: usize) {
        self.running[node - 1] = None;
    }

    /// Sends a signal by name, and does not wait.
    pub fn send_signal(&self, node: usize, signal: &str) {
        self.running(node).expect("the node runs").signal(signal);
    }

    /// Sends a signal by name, and waits until the node has exited.
    pub fn signal(&mut self, node: usize, signal: &str) -> ExitStatus {
        self.send_signal(node, signal);
        self.running[node - 1].take().expect("the node runs").wait_for_exit(EXIT_TIMEOUT)
    }

    /// Suspends a node until `thaw` is called, as if its machine had frozen.
    pub fn freeze(&self, node: usize) {
        self.send_signal(node, "STOP");
    }

    /// Resumes a suspended node.
    pub fn thaw(&self, node: usize) {
        self.send_signal(node, "CONT");
    }

    /// Returns the status of a node that has exited since the last call.
    pub fn take_exit(&mut self, node: usize) -> Option<ExitStatus> {
        let status = self.running[node - 1].as_mut()?.try_wait().expect("the process is a child")?;
        self.running[node - 1] = None;
        Some(status)
    }

    /// Waits until a node exits on its own. Returns its exit code, or `None` if a signal killed it. Returns
    /// an error if the node is still running after `at_most`.
    pub fn wait_for_end(&mut self, node: usize, at_most: Duration) -> Result<Option<i32>, Duration> {
        let process = self.running[node - 1].as_mut().expect("the node was started");
        let status = process.exit_within(at_most).ok_or(at_most)?;
        self.running[node - 1] = None;
        Ok(status.code())
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        self.running.fill_with(|| None);
        if thread::panicking() {
            eprint!("{}", self.logs());
        }
    }
}
