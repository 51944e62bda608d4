//! The process of a node.

use std::{
    ffi::OsString,
    fs::OpenOptions,
    io,
    os::unix::{fs::OpenOptionsExt, process::CommandExt},
    path::PathBuf,
    process::{self, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process_group};

use super::{Plan, output::Output};

/// The delay before the first restart. It doubles, up to [`WAIT_MAX`], each time the node exits soon after
/// its start.
const WAIT_MIN: Duration = Duration::from_millis(500);
const WAIT_MAX: Duration = Duration::from_secs(10);

/// If a node has run for longer than this, the next delay is [`WAIT_MIN`] again.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// The exit codes of a node that refuses its settings or its data, and of a failed build or a panic in
/// `main`. The next start would end alike.
const FINAL_CODES: [i32; 2] = [1, 101];

/// A node and its process, which may have exited.
pub(super) struct Child {
    pub(super) node: u16,
    pub(super) address: String,
    process: process::Child,
    started: Instant,
    wait: Duration,
    /// When to restart the node, or `None` while it runs.
    due: Option<Instant>,
    /// Whether a restart can't help.
    pub(super) has_given_up: bool,
    /// `None` if the node prints to the terminal.
    pub(super) output: Option<Output>,
}

/// How a process has exited.
pub(super) struct End {
    pub(super) is_clean: bool,
    pub(super) words: String,
}

impl Child {
    pub(super) fn start(plan: &Plan, node: u16) -> io::Result<Child> {
        let (process, output) = spawn(plan, node)?;
        let (address, started) = (plan.address(node), Instant::now());
        Ok(Child { node, address, process, started, wait: WAIT_MIN, due: None, has_given_up: false, output })
    }

    /// Returns the process id.
    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }

    pub(super) fn is_running(&self) -> bool {
        self.due.is_none()
    }

    /// Returns how the process has exited. Returns `None` if it is still running, or if this was already
    /// reported.
    pub(super) fn exited(&mut self) -> Option<String> {
        if self.due.is_some() {
            return None;
        }
        let status = self.process.try_wait().ok().flatten()?;
        if self.started.elapsed() > STABLE_AFTER {
            self.wait = WAIT_MIN;
        }
        self.due = Some(Instant::now() + self.wait);
        self.wait = (self.wait * 2).min(WAIT_MAX);
        self.has_given_up = status.code().is_some_and(|code| FINAL_CODES.contains(&code));
        Some(describe(status).words)
    }

    /// Returns whether the node has exited and its delay is over.
    pub(super) fn is_due(&self) -> bool {
        !self.has_given_up && self.due.is_some_and(|due| due <= Instant::now())
    }

    pub(super) fn restart(&mut self, plan: &Plan) -> io::Result<()> {
        self.due = Some(Instant::now() + self.wait);
        (self.process, self.output) = spawn(plan, self.node)?;
        self.started = Instant::now();
        self.due = None;
        Ok(())
    }

    /// Sends a signal to the process and its children, for example to a program that `cargo run` has started.
    pub(super) fn send(&self, signal: Signal) {
        if self.is_running() {
            // An error means that the process has exited.
            let _ = kill_process_group(Pid::from_child(&self.process), signal);
        }
    }

    /// Waits until the process exits. Kills it when `is_over` returns true.
    pub(super) fn wait(&mut self, is_over: impl Fn() -> bool) -> End {
        loop {
            match self.process.try_wait() {
                Ok(Some(status)) if self.is_running() => return describe(status),
                Ok(Some(status)) => {
                    return End { is_clean: true, words: format!("was not running ({status})") };
                }
                Ok(None) if !is_over() => thread::sleep(Duration::from_millis(20)),
                Ok(None) => {
                    self.send(Signal::KILL);
                    let words = format!("did not stop in time and was killed ({:?})", self.process.wait());
                    return End { is_clean: false, words };
                }
                Err(error) => return End { is_clean: false, words: error.to_string() },
            }
        }
    }
}

fn spawn(plan: &Plan, node: u16) -> io::Result<(process::Child, Option<Output>)> {
    let directory = plan.directory(node);
    // An argument that is not text can't contain the placeholder.
    let fill = |word: &OsString| match word.to_str() {
        Some(text) => text.replace("{node}", &node.to_string()).into(),
        None => word.clone(),
    };
    let words: Vec<OsString> = plan.program.iter().map(fill).collect();
    let mut command = Command::new(&words[0]);
    command
        .args(&words[1..])
        .env("RAFT_NODE_ID", node.to_string())
        .env("RAFT_ADDRESS", plan.address(node))
        .env("RAFT_MEMBERS", plan.members())
        .env("RAFT_DATA", &directory)
        // When this process exits, the pipe closes, and the node stops.
        .env("RAFT_EXIT_WITH_PARENT", "1")
        // The dashboard can then kill and pause nodes.
        .env("RAFT_DEVELOPMENT", "1")
        .stdin(Stdio::piped())
        // With its own process group, the node does not receive Ctrl-C. This process receives it and shuts
        // the node down.
        .process_group(0);
    if std::env::var_os("RAFT_SELF_REPAIR").is_none() {
        command.env("RAFT_SELF_REPAIR", "true");
    }
    if plan.trace {
        command.env("RAFT_TRACE", directory.join("trace"));
    }
    let (path, mut output): (PathBuf, Option<Output>) = (directory.join("log.txt"), None);
    if !plan.logs {
        let log = OpenOptions::new().create(true).append(true).mode(0o600).open(&path)?;
        command.stdout(log.try_clone()?).stderr(log);
        output = Some(Output::open(&path)?);
    }
    Ok((command.spawn()?, output))
}

fn describe(status: ExitStatus) -> End {
    let words = match status.code() {
        Some(0) => "stopped cleanly".to_owned(),
        Some(1) => "could not start".to_owned(),
        Some(75) => "found its port in use, or did not stop in time; see its log".to_owned(),
        Some(70) => "stopped after an error; see its log".to_owned(),
        _ => status.to_string(),
    };
    End { is_clean: status.success(), words }
}
