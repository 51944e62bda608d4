//! Causes the faults from outside: with signals, routes, files, and system calls that `strace` intercepts.

use std::{
    fs::{self, File},
    io::Read,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::ExitStatus,
    time::Duration,
};

use clap::ValueEnum;
use raft_harness::{
    network::Network,
    strace::{can_trace, strace},
};
use raft_service::raft_actor::{GroupId, NodeId, shards::MapChange};
use serde_json::json;

use crate::{
    Result,
    app::{Command, DATA_GROUPS, Form},
    cluster::NODES,
    load::random_key,
    torture::{Torture, VOTER_TIMEOUT},
};

const NO_SPACE: &str = "No space left";

const FLIPS_MAX: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// SIGKILL
    Kill,
    /// SIGKILL to all nodes
    KillAll,
    /// SIGTERM, and a start before or after the spare has taken over
    Stop,
    /// SIGSTOP and SIGCONT
    Pause,
    /// A node loses all its links. Needs root and `ip`
    Partition,
    /// A node receives, but can't send. Needs root and `ip`
    OneWayPartition,
    /// Two nodes lose their link. Needs root and `ip`
    PartialPartition,
    /// A node returns empty
    Wipe,
    /// A node returns empty, and all nodes are killed during its repair
    WipeAndKillAll,
    /// A bit flips in the log, a snapshot or the database of a running node, which then restarts
    Damage,
    /// A file system is full for a while. Needs root
    Fill,
    /// Even writes to existing blocks fail with ENOSPC, as with copy-on-write. Needs `strace`
    NoSpace,
    /// An fsync fails with EIO. Needs `strace`
    FlushFails,
    /// SIGKILL just before a write to a file. Needs `strace`
    KillAtWrite,
    /// SIGKILL just before an fsync. Needs `strace`
    KillAtFlush,
    /// SIGKILL just before a rename. Needs `strace`
    KillAtRename,
    /// Commands panic after they have changed the state, and a rolling upgrade then fixes the bug
    Panic,
    /// A command erases a text while each node has a reader of the feed, and a purge follows
    Erase,
}

impl Fault {
    pub(crate) fn is_partition(self) -> bool {
        [Fault::Partition, Fault::OneWayPartition, Fault::PartialPartition].contains(&self)
    }

    pub(crate) fn needs_writes(self) -> bool {
        use Fault::{Fill, FlushFails, KillAtFlush, KillAtRename, KillAtWrite, NoSpace};
        [Fill, NoSpace, FlushFails, KillAtWrite, KillAtFlush, KillAtRename].contains(&self)
    }
}

impl Torture {
    /// Returns when the cause of the fault has ended.
    pub(crate) fn cause(&mut self, fault: Fault, node: usize) -> Result {
        if self.cluster.form == Form::Sharded {
            self.wait("availability: a move", |it| it.move_shard(node))?;
        }
        let nth = self.random.u32(1..30);
        match fault {
            Fault::Kill => self.kill([node]),
            Fault::KillAll => self.kill(1..=NODES),
            Fault::Stop => self.stop_cleanly(node),
            Fault::Pause => {
                self.cluster.signal(node, "STOP");
                self.endure_loss(node).map(|()| self.cluster.signal(node, "CONT"))
            }
            Fault::Partition | Fault::OneWayPartition | Fault::PartialPartition => {
                self.partition(fault, node)
            }
            Fault::Wipe => self.wipe(node),
            Fault::WipeAndKillAll => {
                self.wipe(node)?;
                self.pause(Duration::from_secs(7))?;
                self.kill(1..=NODES)
            }
            Fault::Damage => self.damage(node),
            Fault::Fill => self.fill(node),
            Fault::NoSpace => self.fail_all_writes(node, 10 + nth),
            Fault::FlushFails => {
                self.end_at(node, &format!("fdatasync,fsync:error=EIO:when={nth}"), Some(70))
            }
            Fault::KillAtWrite => self.end_at(node, &format!("pwrite64:signal=KILL:when={nth}"), None),
            Fault::KillAtFlush => self.end_at(node, &format!("fdatasync,fsync:signal=KILL:when={nth}"), None),
            // strace counts per thread, and a snapshot has a thread of its own.
            Fault::KillAtRename => self.end_at(node, "/^rename:signal=KILL:when=1", None),
            Fault::Panic => self.panic_and_upgrade(),
            Fault::Erase => self.erase_and_purge(node),
        }
    }

    /// Returns whether the node is the spare of a sharded cluster, which writes nothing under load.
    pub(crate) fn is_idle(&self, node: usize) -> Result<bool> {
        if self.cluster.form != Form::Sharded {
            return Ok(false);
        }
        // The spare does not run the group.
        let ask = |other| self.cluster.operator_of(other, 1).cluster();
        let members = ask(next(node)).or_else(|_| ask(next(next(node))))?.members;
        Ok(members.addresses.keys().all(|id| id.0 != node as u64))
    }

    /// Waits for the effect of an injected fault. A traced node can start so slowly that the spare replaces
    /// it first. This then restarts the node without the fault, and returns `None`. `logged` is the length
    /// of the node's log before its start.
    fn await_effect<T>(
        &mut self,
        what: &str,
        node: usize,
        logged: usize,
        effect: impl Fn(&mut Torture) -> Result<T>,
    ) -> Result<Option<T>> {
        let attempt = |it: &mut Torture| match effect(it) {
            Err(_) if it.is_idle(node).unwrap_or(false) => Ok(None),
            result => result.map(Some),
        };
        // strace stops the node at each read of its log, so the start has a timeout of its own.
        let during_start = self.wait("supervisor: a traced start", |it| {
            attempt(it).map(Some).or_else(|_| it.check_logged(node, logged, "is ready").map(|()| None))
        })?;
        let effect = during_start.map_or_else(|| self.wait(what, attempt), Ok)?;
        if effect.is_none() {
            println!("         the spare has replaced node {node} before the fault");
            self.stop(node, "KILL")?;
            self.cluster.start(node)?;
        }
        Ok(effect)
    }

    /// Moves a shard that has data to the next group.
    fn move_shard(&self, node: usize) -> Result {
        let operator = self.cluster.operator(node);
        let shard = operator.shard_of(&json!(Command::Increment { key: random_key().to_owned() }))?;
        let (_, placement) = operator.shard_map()?.placements().find(|it| it.0 == shard).ok_or("no map")?;
        let to = GroupId(placement.moving_to.unwrap_or(placement.group).0 % DATA_GROUPS + 1);
        Ok(operator.change_shard_map(&MapChange::Move { shard, to })?)
    }

    fn kill(&mut self, nodes: impl IntoIterator<Item = usize>) -> Result {
        nodes.into_iter().for_each(|node| self.cluster.signal(node, "KILL"));
        self.await_writes()
    }

    pub(crate) fn stop(&mut self, node: usize, signal: &str) -> Result<ExitStatus> {
        self.cluster.stop(node, signal);
        self.wait("supervisor: an exit", |it| {
            Ok(it.cluster.processes.take_exit(node).ok_or("the node runs")?)
        })
    }

    fn stop_cleanly(&mut self, node: usize) -> Result {
        let status = self.stop(node, "TERM")?;
        if !status.success() {
            return Err(format!("supervisor: after SIGTERM, node {node} has ended with {status}").into());
        }
        self.endure_loss(node)?;
        self.cluster.start(node)
    }

    /// Checks that the others work without a node, and that they report its loss.
    fn endure_loss(&mut self, node: usize) -> Result {
        self.await_writes()?;
        if !self.wait("health: a report", |it| it.is_reported(node))? {
            return Err(format!("health: the cluster calls itself healthy without node {node}").into());
        }
        self.pause(VOTER_TIMEOUT * 3 / 2)
    }

    /// Returns whether another node names this one in a problem. A voter must also fail the health check.
    fn is_reported(&self, node: usize) -> Result<bool> {
        let health = self.cluster.health(next(node))?;
        let voters = self.cluster.operator_of(next(node), 0).cluster()?.members.voters;
        let id = NodeId(node as u64);
        let has_shards = self.cluster.form == Form::Sharded && !self.is_idle(node)?;
        let votes = has_shards || voters.contains(&id);
        let is_named = health.problems.iter().any(|it| it.nodes.contains(&id));
        Ok(is_named && !(votes && health.is_healthy))
    }

    fn partition(&mut self, fault: Fault, node: usize) -> Result {
        let (is_partial, is_one_way) = (fault == Fault::PartialPartition, fault == Fault::OneWayPartition);
        let change_links = |torture: &Torture, change: fn(&Network, usize, usize)| {
            let network = torture.cluster.network.as_ref().expect("this fault has a network");
            for peer in (1..=NODES).filter(|it| if is_partial { *it == next(node) } else { *it != node }) {
                change(network, node, peer);
                if !is_one_way {
                    change(network, peer, node);
                }
            }
        };
        change_links(self, Network::cut);
        self.endure_loss(node)?;
        change_links(self, Network::heal);
        Ok(())
    }

    fn wipe(&mut self, node: usize) -> Result {
        self.stop(node, "KILL")?;
        // The directory itself can be a mount point.
        for entry in fs::read_dir(self.cluster.processes.data(node))? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
        self.cluster.start(node)
    }

    /// A bit can be in data that the node no longer needs, so this repeats until the node has noticed one.
    fn damage(&mut self, node: usize) -> Result {
        let logged = self.cluster.processes.log(node).len();
        for _ in 0..FLIPS_MAX {
            self.flip_bit(node)?;
            self.await_health(NODES)?;
            if ["damaged", "is corrupt"].iter().any(|words| self.check_logged(node, logged, words).is_ok()) {
                return Ok(());
            }
        }
        Err(format!("health: node {node} has noticed none of {FLIPS_MAX} flipped bits").into())
    }

    fn flip_bit(&mut self, node: usize) -> Result {
        let data = self.cluster.processes.data(node);
        // A node repairs itself only once a day, and the files of several repairs would fill its small disk.
        let is_of_repair = |name: &str| name == ".self-repair" || name.contains(".damaged-");
        files(&data, is_of_repair).iter().try_for_each(fs::remove_file)?;
        // The node can delete a file at any time.
        self.wait("a file to damage", |it| {
            let path = it.random.choice(data_files(&data)).ok_or("there is none")?;
            let (file, mut bytes) = (File::options().read(true).write(true).open(path)?, Vec::new());
            (&file).take(1 << 20).read_to_end(&mut bytes)?;
            let used = Vec::from_iter((0..bytes.len()).filter(|offset| bytes[*offset] != 0));
            // Damage to the last write would look like a torn write.
            let offset = *it.random.choice(&used[..used.len() / 2]).ok_or("the file is empty")?;
            Ok(file.write_all_at(&[bytes[offset] ^ 1], offset as u64)?)
        })?;
        self.pause(Duration::from_secs(3))?;
        self.kill([node])
    }

    fn fill(&mut self, node: usize) -> Result {
        let logged = self.cluster.processes.log(node).len();
        self.cluster.disks[node - 1].fill();
        self.wait("a full disk", |it| {
            // A compaction frees space, and the log has allocated some in advance.
            it.cluster.disks[node - 1].fill();
            let put = Command::Put { key: random_key().to_owned(), value: "v".repeat(100_000) };
            it.post_once(
                next(node),
                "write",
                &[("idempotency-key", fastrand::u128(..).to_string())],
                &json!(put),
            )?;
            it.check_logged(node, logged, NO_SPACE)
        })?;
        self.wait("health: a full disk", |it| {
            it.cluster.disks[node - 1].fill();
            if !it.is_reported(node)? { Err("it is not reported".into()) } else { Ok(()) }
        })?;
        self.await_writes()?;
        self.pause(VOTER_TIMEOUT * 3 / 2)?;
        self.cluster.disks[node - 1].clear();
        Ok(())
    }

    fn fail_all_writes(&mut self, node: usize, nth: u32) -> Result {
        let logged = self.cluster.processes.log(node).len();
        self.restart_traced(node, &format!("pwrite64,ftruncate,fallocate:error=ENOSPC:when={nth}+"))?;
        let has_failed = |it: &mut Torture| it.check_logged(node, logged, NO_SPACE);
        if self.await_effect("a failed write", node, logged, has_failed)?.is_none() {
            return Ok(());
        }
        self.await_writes()?;
        match self.stop(node, "KILL")?.code() {
            None | Some(75) => self.cluster.start(node),
            Some(code) => {
                Err(format!("supervisor: without space, node {node} has exited with {code}").into())
            }
        }
    }

    /// Injects a fault that must end the node with `code`, and starts the node again as an operator would.
    fn end_at(&mut self, node: usize, injection: &str, code: Option<i32>) -> Result {
        let logged = self.cluster.processes.log(node).len();
        self.restart_traced(node, injection)?;
        let status = self.await_effect("supervisor: an injected fault", node, logged, |it| {
            it.cluster.processes.take_exit(node).ok_or_else(|| {
                let snapshots = it.cluster.operator_of(node, 1).take_snapshots();
                format!("node {node} runs after these snapshots: {snapshots:?}").into()
            })
        })?;
        let Some(status) = status else { return Ok(()) };
        if status.code() != code {
            return Err(format!("supervisor: after {injection}, node {node} has ended with {status}").into());
        }
        if injection.contains("EIO") {
            self.check_logged(node, logged, "Input/output error")?;
        }
        self.await_writes()?;
        self.cluster.start(node)
    }

    fn restart_traced(&mut self, node: usize, injection: &str) -> Result {
        can_trace()?;
        self.stop(node, "KILL")?;
        self.cluster.spawn_under(node, strace(injection))
    }

    fn check_logged(&self, node: usize, offset: usize, words: &str) -> Result {
        match self.cluster.processes.log(node)[offset..].contains(words) {
            true => Ok(()),
            false => Err(format!("node {node} has not logged {words:?}").into()),
        }
    }
}

fn next(node: usize) -> usize {
    node % NODES + 1
}

fn data_files(path: &Path) -> Vec<PathBuf> {
    files(path, |name| [".seg", ".snap", ".redb"].iter().any(|it| name.ends_with(it)))
}

pub(crate) fn files(path: &Path, selects: fn(&str) -> bool) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files(&entry.path(), selects)).collect(),
        Err(_) if path.file_name().is_some_and(|it| selects(&it.to_string_lossy())) => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}
