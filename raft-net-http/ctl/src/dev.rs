//! `raftctl dev`: runs several nodes of a program on this machine, each in its own process, and restarts
//! nodes that exit.
//!
//! The program learns its role from environment variables, which `raft_net_http::Settings` reads:
//! `RAFT_NODE_ID`, `RAFT_ADDRESS`, `RAFT_MEMBERS` and `RAFT_DATA`. On Ctrl-C or SIGTERM, this process asks
//! all nodes to stop. If it is killed, their standard input closes, and `raft_net_http::run` stops them.

mod checks;
mod child;
mod output;
mod view;

use std::{
    ffi::OsString,
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
        mpsc::Receiver,
    },
    thread,
    time::{Duration, Instant},
};

use clap::{Arg, ArgMatches, Command};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use self::{child::Child, output::Output, view::View};
use crate::{
    Failure,
    flags::{integer, path, switch},
};

/// How often this process checks the nodes.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// How long the nodes may take to shut down before they are killed.
const STOP_MAX: Duration = Duration::from_secs(20);

/// A local cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The program and its arguments.
    program: Vec<OsString>,
    /// The number of nodes.
    nodes: u16,
    /// The directory that contains the directories of the nodes.
    data: PathBuf,
    /// The port of node 1.
    port: u16,
    /// Whether to delete the nodes' directories first.
    fresh: bool,
    /// Whether to restart nodes that exit.
    restart: bool,
    /// Whether to print the nodes' logs instead of writing them to files.
    logs: bool,
    /// Whether each node writes a trace to its directory.
    trace: bool,
    /// Whether to test snapshots and compare the replicas after a few commands.
    checks: bool,
}

/// Adds the options of [`Plan`] to a command.
pub fn command(command: Command) -> Command {
    let number = |name, default, help| Arg::new(name).long(name).default_value(default).help(help);
    command
        .arg(number("nodes", "3", "Number of nodes, 1 to 9").value_parser(integer::<u16>(1..=9)))
        .arg(
            number("data", "data", "Directory for the data of all nodes, which is kept between runs")
                .value_parser(path()),
        )
        .arg(
            number("port", "7001", "Port of node 1. Each further node uses the next port")
                .value_parser(integer::<u16>(1..=65_000)),
        )
        .arg(switch("fresh", "Delete the data of earlier runs before the start"))
        .arg(switch("no-restart", "Do not restart nodes that exit"))
        .arg(switch("trace", "Record a trace of each node in its data directory"))
        .arg(switch("logs", "Print the log messages of all nodes instead of writing them to log.txt"))
}

impl Plan {
    /// Reads the options that [`command`] defines. `program` contains the program and its arguments.
    pub fn new(flags: &ArgMatches, program: Vec<OsString>) -> Plan {
        let number = |name| flags.get_one::<u16>(name).copied().unwrap_or_default();
        Plan {
            program,
            nodes: number("nodes"),
            data: flags.get_one::<PathBuf>("data").cloned().unwrap_or_default(),
            port: number("port"),
            fresh: flags.get_flag("fresh"),
            restart: !flags.get_flag("no-restart"),
            logs: flags.get_flag("logs"),
            trace: flags.get_flag("trace"),
            checks: false,
        }
    }

    pub(crate) fn with_checks(self) -> Plan {
        Plan { checks: true, ..self }
    }

    fn address(&self, node: u16) -> String {
        format!("127.0.0.1:{}", u32::from(self.port) + u32::from(node - 1))
    }

    fn directory(&self, node: u16) -> PathBuf {
        self.data.join(format!("node{node}"))
    }

    fn members(&self) -> String {
        let members = (1..=self.nodes).map(|node| format!("{node}={}", self.address(node)));
        members.collect::<Vec<_>>().join(",")
    }
}

/// Deletes a file or a directory. Any directory may be a mount point, which stays with its `lost+found`.
fn delete(path: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(path)?.is_dir() {
        return fs::remove_file(path);
    }
    for entry in fs::read_dir(path)? {
        let entry: fs::DirEntry = entry?;
        if entry.file_name() != "lost+found" {
            delete(&entry.path())?;
        }
    }
    // A directory that remains has no data.
    let _ = fs::remove_dir(path);
    Ok(())
}

/// Returns whether a process holds a storage's lock in this directory or below it.
fn is_in_use(directory: &Path) -> bool {
    let lock = fs::File::open(directory.join("LOCK"));
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    lock.is_ok_and(|file| matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
        || entries.any(|it| it.file_type().is_ok_and(|kind| kind.is_dir()) && is_in_use(&it.path()))
}

/// Runs the nodes until this process receives a signal to stop.
///
/// # Errors
///
/// The program can't start, `--fresh` finds a running node, or a node did not stop cleanly.
pub fn run(plan: &Plan) -> Result<(), Failure> {
    if plan.fresh
        && let Some(used) = (1..=plan.nodes).map(|node| plan.directory(node)).find(|it| is_in_use(it))
    {
        let problem = format!("--fresh cannot delete {} while its node runs; stop it first", used.display());
        return Err(Failure::Refused(problem));
    }
    let refused = |error: io::Error| Failure::Refused(error.to_string());
    let signals = count_signals().map_err(refused)?;
    let mut children = Vec::new();
    for node in 1..=plan.nodes {
        let directory = plan.directory(node);
        if plan.fresh && directory.exists() {
            delete(&directory).map_err(refused)?;
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(refused)?;
        children.push(Child::start(plan, node).map_err(|error| {
            Failure::Refused(format!("cannot start {}: {error}", plan.program[0].display()))
        })?);
    }
    let mut view: View = View::new(&children);
    for child in &children {
        view.say(&format!("node {} is process {} at http://{}", child.node, child.id(), child.address));
    }
    if !plan.logs {
        view.say(&format!("logs: {}", plan.data.join("node*").join("log.txt").display()));
    }
    view.say("Press Ctrl-C to stop all nodes, and again to kill them.");
    watch(plan, children, view, &signals)
}

/// Counts the signals to stop that this process receives.
fn count_signals() -> io::Result<Arc<AtomicU32>> {
    let signals = Arc::new(AtomicU32::new(0));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate) = {
        let _entered = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    let count = signals.clone();
    thread::spawn(move || {
        loop {
            runtime.block_on(std::future::poll_fn(|task| match interrupt.poll_recv(task) {
                std::task::Poll::Pending => terminate.poll_recv(task),
                ready => ready,
            }));
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    Ok(signals)
}

fn watch(plan: &Plan, mut children: Vec<Child>, mut view: View, signals: &AtomicU32) -> Result<(), Failure> {
    let mistakes = plan.checks.then(|| checks::start(children.iter().map(|it| it.address.clone()).collect()));
    while signals.load(Ordering::Relaxed) == 0 {
        mistakes.iter().flat_map(Receiver::try_iter).for_each(|mistake| view.say(&mistake));
        for child in &mut children {
            report(child, &mut view);
            if plan.restart && child.is_due() {
                match child.restart(plan) {
                    Ok(()) => view.say(&format!("node {} was restarted: process {}", child.node, child.id())),
                    Err(error) => view.say(&format!("cannot restart node {}: {error}", child.node)),
                }
            }
        }
        if children.iter().all(|child| child.has_given_up) {
            let advice: &str =
                "fix the cause above; if the program no longer fits its data, --fresh deletes that";
            return Err(Failure::Refused(format!("no node could start; {advice}")));
        }
        if !plan.restart && children.iter().all(|child| !child.is_running()) {
            return Err(Failure::Refused("all nodes have exited".to_owned()));
        }
        view.show(&children);
        thread::sleep(CHECK_EVERY);
    }
    view.say("stopping all nodes");
    stop(children, &mut view, signals)
}

/// Shows the progress of a build, and why a node has exited.
fn report(child: &mut Child, view: &mut View) {
    let exit: Option<String> = child.exited();
    for line in child.output.iter_mut().flat_map(Output::preamble) {
        view.say_for(child.node, &line);
    }
    let Some(how) = exit else { return };
    let restart: &str = if child.has_given_up { ", so it is not restarted" } else { "" };
    view.say(&format!("node {} (process {}) has exited: {how}{restart}", child.node, child.id()));
    if let Some(error) = child.output.as_mut().and_then(Output::take_error) {
        view.say(&error);
    }
}

fn stop(mut children: Vec<Child>, view: &mut View, signals: &AtomicU32) -> Result<(), Failure> {
    children.iter().for_each(|child| child.send(Signal::TERM));
    let until = Instant::now() + STOP_MAX;
    let mut are_all_clean = true;
    for child in &mut children {
        let end = child.wait(|| Instant::now() >= until || signals.load(Ordering::Relaxed) > 1);
        are_all_clean &= end.is_clean;
        view.say(&format!("node {}: {}", child.node, end.words));
    }
    match are_all_clean {
        true => Ok(()),
        false => Err(Failure::Refused("not all nodes have stopped cleanly".to_owned())),
    }
}
