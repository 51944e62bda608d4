//! Injects faults of different kinds into real nodes under load, and checks the result.
//!
//! All faults come from outside, because the real program has no option for them: signals, failing system
//! calls (injected by `strace`), a small file system that fills up, and network routes that drop everything.

use std::{
    fmt,
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use super::{Cluster, load::Load, network::Network};
use crate::{small_disk::SmallDisk, wait_until};

/// The timeout for everything that nodes do. It is long enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// SIGKILL to one random node.
    Kill,
    /// SIGKILL to all nodes, one immediately after another.
    KillAll,
    /// A node is killed just before its n-th write to a file. In each round, n is larger by one.
    KillAtWrite,
    /// A node is killed just before its n-th flush.
    KillAtFlush,
    /// A node is killed just before its n-th rename.
    KillAtRename,
    /// The n-th flush fails with EIO.
    FlushFails,
    /// All writes from the n-th on fail with ENOSPC.
    NoSpace,
    /// The file system of a node is full. It is a small tmpfs.
    DiskFull,
    /// SIGSTOP and later SIGCONT, in turn for the leader and for a follower.
    Freeze,
    /// The network between nodes is cut, in one or both directions, and restored later.
    Partition,
}

impl Kind {
    /// Returns the name for the command line and the table.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::KillAll => "kill-all",
            Kind::KillAtWrite => "kill-at-write",
            Kind::KillAtFlush => "kill-at-flush",
            Kind::KillAtRename => "kill-at-rename",
            Kind::FlushFails => "flush-fails",
            Kind::NoSpace => "no-space",
            Kind::DiskFull => "disk-full",
            Kind::Freeze => "freeze",
            Kind::Partition => "partition",
        }
    }
}

/// The results for one kind of fault.
#[derive(Clone, Debug, Default)]
pub struct Row {
    /// How many faults were injected.
    pub times: u64,
    /// How many of these faults did not happen, because the node did not reach its n-th call in time. The
    /// node was killed instead.
    pub not_reached: u64,
    pub acknowledged: usize,
    pub unknown: usize,
    /// Acknowledged writes that are missing on a node, or have another revision.
    pub lost: Vec<String>,
    /// Writes that were applied more than once.
    pub twice: Vec<String>,
    /// Keys that no writer has written.
    pub invented: Vec<String>,
    /// Reads that did not return a write that was acknowledged before they began.
    pub stale: Vec<String>,
    pub reads: u64,
    /// Whether all nodes had the same content at the end.
    pub identical: bool,
    /// The longest time from a fault to the first acknowledgement of a write that was sent after it.
    pub longest_gap: Duration,
}

impl Row {
    /// Returns true if no error was found, and enough faults were tested for a meaningful result.
    pub fn is_clean(&self) -> bool {
        let wrong = [&self.lost, &self.twice, &self.invented, &self.stale];
        // If most nodes did not stop, they may have met the fault and ignored it.
        let is_met = self.times > self.not_reached * 2;
        wrong.iter().all(|list| list.is_empty()) && self.identical && self.acknowledged > 0 && is_met
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:>6} {:>12} {:>8} {:>7} {:>5} {:>5} {:>8} {:>5}  {:<9}  {:>11}",
            self.times - self.not_reached,
            self.acknowledged,
            self.unknown,
            self.reads,
            self.lost.len(),
            self.twice.len(),
            self.invented.len(),
            self.stale.len(),
            if self.identical { "yes" } else { "NO" },
            format!("{:.1?}", self.longest_gap),
        )
    }
}

/// The column headings for the rows.
pub const HEADINGS: &str =
    " times acknowledged unknown   reads  lost twice invented stale  identical  longest gap";

/// Starts a new cluster of three nodes and injects `times` faults of one kind.
///
/// # Errors
///
/// Returns a message that names what this machine lacks for the test.
pub fn run(program: PathBuf, kind: Kind, times: u64, seed: u64) -> Result<Row, String> {
    let mut cluster = Cluster::new(program, 3);
    // Use small files and frequent snapshots, so that nodes rename files often and run out of space soon.
    let flags = ["--segment-bytes", "65536", "--snapshot-entries", "300", "--trailing-entries", "50"];
    cluster.flags = flags.map(str::to_owned).to_vec();
    if kind == Kind::Partition {
        let network = Network::new(3)?;
        cluster.hosts = cluster.nodes().map(|node| network.host(node)).collect();
        cluster.network = Some(network);
    }
    if strace_call(kind).is_some() {
        can_trace()?;
    }
    // This is declared after the cluster. It is therefore dropped first, which unmounts it before its
    // directory is removed.
    let small = (kind == Kind::DiskFull).then(|| SmallDisk::new(cluster.data(2), 96)).transpose()?;
    for node in cluster.nodes() {
        cluster.start(node);
    }
    cluster.wait_for_leader(PATIENCE);
    let load = Load::start(&cluster.addresses(), 6, Duration::from_millis(2));
    let random = fastrand::Rng::with_seed(seed);
    let mut torture = Torture { cluster, load, random, row: Row::default(), small };
    for round in 1..=times {
        torture.round(kind, round);
        torture.row.times += 1;
        torture.pause(300);
    }
    Ok(torture.finish())
}

/// Kills the leader under load `kills` times. Checks that no acknowledged write is lost or applied twice.
pub fn kill_leaders(program: &str, kills: usize) {
    const TIMEOUT: Duration = Duration::from_secs(20);
    let mut cluster = Cluster::started(program, 3);
    let load = Load::start(&cluster.addresses(), 8, Duration::from_millis(2));
    let mut gaps = Vec::new();
    for _ in 0..kills {
        load.wait_for_writes(20);
        let leader = cluster.wait_for_leader(TIMEOUT);
        let killed = Instant::now();
        cluster.kill(leader);
        gaps.push(load.first_answer_after(killed, TIMEOUT).expect("the other nodes accept writes"));
        cluster.start(leader);
        cluster.wait_until_caught_up(leader, TIMEOUT);
    }
    let record = load.stop();
    println!("time without writes after each kill: {gaps:?}");
    for node in cluster.nodes() {
        let audit = cluster.audit(node, &record);
        assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]));
        assert_eq!(audit.found, record.acknowledged.len());
    }
    assert_eq!(record.stale_reads, Vec::<String>::new());
    assert!(cluster.are_identical().1, "all nodes have the same data");
}

struct Torture {
    small: Option<SmallDisk>,
    cluster: Cluster,
    load: Load,
    random: fastrand::Rng,
    row: Row,
}

impl Torture {
    fn round(&mut self, kind: Kind, round: u64) {
        match kind {
            Kind::Kill => {
                let node = self.random_node();
                self.cluster.kill(node);
                self.wait_for_write();
                self.pause(300);
                self.restart(node);
            }
            Kind::KillAll => {
                self.cluster.nodes().for_each(|node| self.cluster.kill(node));
                self.cluster.nodes().for_each(|node| self.cluster.start(node));
                self.wait_for_write();
                self.wait_until_all_caught_up();
            }
            Kind::Freeze => self.freeze(round),
            Kind::Partition => self.partition(round),
            Kind::DiskFull => self.fill_the_disk(),
            Kind::KillAtWrite | Kind::KillAtFlush | Kind::KillAtRename => {
                // Renames are rare, so only try the first five.
                let nth = if kind == Kind::KillAtRename { (round - 1) % 5 + 1 } else { round };
                if let Some(code) = self.end_under_strace(kind, nth) {
                    assert_eq!(code, None, "a killed node has no exit code");
                }
            }
            Kind::NoSpace => self.fail_all_writes(),
            Kind::FlushFails => {
                let nth = self.random.u64(1..40);
                let logged =
                    self.cluster.nodes().map(|node| self.cluster.log(node).len()).collect::<Vec<_>>();
                if let Some(code) = self.end_under_strace(kind, nth) {
                    assert_eq!(code, Some(70), "the exit code shows that the disk has failed");
                    let words = "Input/output error";
                    let new = |node: usize| self.cluster.log(node).split_off(logged[node - 1]);
                    assert!(
                        self.cluster.nodes().any(|node| new(node).contains(words)),
                        "a log contains {words:?}"
                    );
                }
            }
        }
    }

    /// Restarts a node under strace, which injects the fault at the `nth` call. Then restarts it without
    /// strace. Returns the exit code, which is missing if a signal killed the node. Returns `None` if the
    /// node did not stop in time.
    fn end_under_strace(&mut self, kind: Kind, nth: u64) -> Option<Option<i32>> {
        let node = self.start_under_strace(kind, nth);
        let ended = self.cluster.wait_for_end(node, PATIENCE / 4);
        self.wait_for_write();
        if ended.is_err() {
            self.row.not_reached += 1;
            self.cluster.kill(node);
        }
        self.restart(node);
        ended.ok()
    }

    fn start_under_strace(&mut self, kind: Kind, nth: u64) -> usize {
        let node = self.random_node();
        self.cluster.kill(node);
        let words = strace_call(kind).map(|call| strace(&format!("{call}:when={nth}{}", call_suffix(kind))));
        self.cluster.under.insert(node, words.unwrap_or_default());
        self.cluster.start(node);
        self.cluster.under.remove(&node);
        node
    }

    /// Even writes to existing blocks fail, as on a full file system that copies on write.
    fn fail_all_writes(&mut self) {
        let logged = self.cluster.nodes().map(|node| self.cluster.log(node).len()).collect::<Vec<_>>();
        let nth = self.random.u64(1..40);
        let node = self.start_under_strace(Kind::NoSpace, nth);
        self.wait_for_full_disk(node, logged[node - 1]);
        match self.cluster.wait_for_end(node, Duration::from_secs(1)) {
            Ok(code) => assert_eq!(code, Some(75), "only a start fails, and its exit code asks for another"),
            Err(_) => self.cluster.kill(node),
        }
        self.restart(node);
    }

    /// Waits until the node has logged its full disk after the first `logged` bytes, and the others go on.
    fn wait_for_full_disk(&mut self, node: usize, logged: usize) {
        let is_logged = || self.cluster.log(node)[logged..].contains("No space left");
        wait_until(PATIENCE, "a log shows that the disk is full", is_logged);
        self.wait_for_write();
    }

    fn freeze(&mut self, round: u64) {
        let node = match self.cluster.leader() {
            Some(leader) if round % 2 == 1 => leader,
            leader => leader.unwrap_or(1) % 3 + 1,
        };
        self.cluster.freeze(node);
        self.wait_for_write();
        self.outlast_election_timeout();
        self.cluster.thaw(node);
        self.cluster.wait_until_caught_up(node, PATIENCE);
    }

    /// Pauses so long that a node without a leader usually reaches the election timeout of the harness.
    fn outlast_election_timeout(&mut self) {
        thread::sleep(Duration::from_millis(1500));
        self.pause(2500);
    }

    /// Cuts connections, in a different way each round: all of one node, only what one node sends, or those
    /// between two nodes.
    fn partition(&mut self, round: u64) {
        let one = if round % 2 == 1 { self.cluster.leader().unwrap_or(1) } else { self.random_node() };
        let (next, last) = (one % 3 + 1, (one + 1) % 3 + 1);
        let links = match round % 3 {
            1 => vec![(one, next), (next, one), (one, last), (last, one)],
            2 => vec![(one, next), (one, last)],
            _ => vec![(one, next), (next, one)],
        };
        let network = self.cluster.network.as_ref().expect("there is a network for this fault");
        links.iter().for_each(|(from, to)| network.cut(*from, *to));
        self.wait_for_write();
        self.outlast_election_timeout();
        let network = self.cluster.network.as_ref().expect("there is a network for this fault");
        links.iter().for_each(|(from, to)| network.heal(*from, *to));
        self.wait_until_all_caught_up();
    }

    fn fill_the_disk(&mut self) {
        let logged = self.cluster.log(2).len();
        let small = self.small.as_ref().expect("there is a small disk for this fault");
        small.fill();
        self.wait_for_full_disk(2, logged);
        self.small.as_ref().expect("there is a small disk for this fault").clear();
        self.cluster.wait_until_caught_up(2, PATIENCE);
    }

    fn random_node(&mut self) -> usize {
        self.random.usize(self.cluster.nodes())
    }

    fn pause(&mut self, milliseconds_max: u64) {
        thread::sleep(Duration::from_millis(self.random.u64(0..milliseconds_max)));
    }

    /// Waits until a write that was sent after this call is acknowledged.
    fn wait_for_write(&mut self) {
        let gap =
            self.load.first_answer_after(Instant::now(), PATIENCE).expect("two of three nodes accept writes");
        self.row.longest_gap = self.row.longest_gap.max(gap);
    }

    fn restart(&mut self, node: usize) {
        self.cluster.start(node);
        self.cluster.wait_until_caught_up(node, PATIENCE);
    }

    fn wait_until_all_caught_up(&self) {
        self.cluster.nodes().for_each(|node| self.cluster.wait_until_caught_up(node, PATIENCE));
    }

    /// Stops the load and checks the content of every node.
    fn finish(self) -> Row {
        let Torture { cluster, load, mut row, small, .. } = self;
        let record = load.stop();
        cluster.nodes().for_each(|node| cluster.wait_until_caught_up(node, PATIENCE));
        for node in cluster.nodes() {
            let audit = cluster.audit(node, &record);
            row.lost.extend(audit.lost);
            row.twice.extend(audit.twice);
            row.invented.extend(audit.invented);
        }
        row.identical = cluster.are_identical().1;
        (row.acknowledged, row.unknown) = (record.acknowledged.len(), record.unknown.len());
        (row.reads, row.stale) = (record.reads, record.stale_reads);
        // The nodes must exit before the small file system can be unmounted.
        let mut cluster = cluster;
        cluster.nodes().for_each(|node| cluster.kill(node));
        drop(small);
        row
    }
}

/// Returns the system calls to change, and the fault to inject.
fn strace_call(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::KillAtWrite => Some("pwrite64:signal=KILL"),
        Kind::KillAtFlush => Some("fdatasync,fsync:signal=KILL"),
        Kind::KillAtRename => Some("/^rename:signal=KILL"),
        Kind::FlushFails => Some("fdatasync,fsync:error=EIO"),
        Kind::NoSpace => Some("pwrite64,ftruncate,fallocate:error=ENOSPC"),
        _ => None,
    }
}

/// Returns what follows the number of a call. A full disk stays full, so `+` makes all later calls fail, too.
fn call_suffix(kind: Kind) -> &'static str {
    if kind == Kind::NoSpace { "+" } else { "" }
}

/// Returns an strace command that injects a fault. Append the command that it should run. With `-D`, that
/// command keeps its process id, and strace runs in a separate process.
pub fn strace(inject: &str) -> Vec<String> {
    let calls = inject.split(':').next().unwrap_or_default();
    let words = ["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")];
    let words = words.map(str::to_owned).into_iter();
    words.chain(["-e".to_owned(), format!("inject={inject}")]).collect()
}

pub fn can_trace() -> Result<(), String> {
    let words = strace("fsync:error=EIO:when=1");
    let run = Command::new(&words[0]).args(&words[1..]).arg("true").stdin(Stdio::null()).output();
    let output = run.map_err(|error| format!("`strace` cannot be run ({error})"))?;
    if output.status.success() && output.stderr.is_empty() {
        return Ok(());
    }
    Err(format!("`strace` has failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
