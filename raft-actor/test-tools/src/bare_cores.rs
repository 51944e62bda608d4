//! An in-memory cluster of Raft cores without actors, for scripts and searches. The caller decides which
//! writes are flushed, which messages are delivered or lost, and which nodes crash. Every write, message and
//! step is checked against the [`Invariants`].
//!
//! Cloning is cheap, because clones share each node until it takes a step.

mod disk;
mod faults;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;

pub use disk::{Disk, LogWork, Machine, MachineWork, SnapshotWork};

use raft_actor::{
    config::Config,
    core::{Effect, Effects, Input, Raft},
    entry::SnapshotMeta,
    membership::Membership,
    message::{InstallSnapshot, Message},
    types::{LogId, LogIndex, NodeId, Role, SenderIdentity, Time},
};
use raft_actor_testkit::invariants::{Invariants, NodeView, PURGED_IS_IN_A_SNAPSHOT, Violation};

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mail {
    /// The sender.
    pub from: NodeId,
    /// Identifies the log and the cluster of the sender.
    pub identity: SenderIdentity,
    /// The receiver.
    pub to: NodeId,
    /// The message.
    pub message: Message,
}

/// A node with its core, its disk and its state machine.
#[derive(Clone, Debug)]
pub struct CoreNode {
    /// The core, or `None` while the node is down.
    pub raft: Option<Raft>,
    /// The flushed data, which survives a crash.
    pub disk: Disk,
    /// The contents of the disk after all pending work is flushed.
    pub written: Disk,
    /// Pending writes and purges of the log, oldest first.
    pub unflushed: VecDeque<LogWork>,
    /// Pending snapshot tasks, oldest first.
    pub unstored: VecDeque<SnapshotWork>,
    /// Pending tasks of the state machine, oldest first.
    pub waiting: VecDeque<MachineWork>,
    /// The state machine.
    pub machine: Machine,
}

/// An event on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The core returned this effect, and it was carried out.
    Did(Effect),
    /// The write with this sequence number was flushed.
    Flushed(u64),
    /// The log was durably purged through this entry.
    Purged(LogId),
    /// This snapshot task was completed.
    Stored(SnapshotWork),
    /// The state machine was restored from this snapshot.
    Restored(SnapshotMeta),
    /// The commit index rose to this value.
    Committed(LogIndex),
}

/// All nodes, the messages in flight, and the history that the invariants need.
#[derive(Clone, Debug)]
pub struct BareCores {
    nodes: BTreeMap<NodeId, Rc<CoreNode>>,
    /// The messages in flight, in the order in which they were sent.
    pub wire: Vec<Mail>,
    /// The time. All nodes share one clock.
    pub now: Time,
    /// The events since the caller last took them.
    pub events: Vec<(NodeId, Event)>,
    /// The maximum number of entries that a storage returns on recovery. The core reads older entries when it
    /// needs them.
    pub tail_max: usize,
    /// The version of the application on each node when it starts next. Nodes that are not listed have
    /// version 1.
    pub versions: BTreeMap<NodeId, u32>,
    /// Nodes whose log finishes no write or purge.
    pub hanging_logs: BTreeSet<NodeId>,
    configs: BTreeMap<NodeId, Config>,
    base: Membership,
    cut: BTreeSet<(NodeId, NodeId)>,
    seeds: BTreeMap<NodeId, u64>,
    /// Nodes that joined later. They know no members until they receive the log.
    joined: BTreeSet<NodeId>,
    /// Nodes whose state machine is paused.
    stalled: BTreeSet<NodeId>,
    /// The time at which each entry was committed.
    committed_at: Vec<Time>,
    invariants: Invariants,
}

impl BareCores {
    /// Creates a cluster of new nodes with the initial members `base`. `configs` contains the configuration
    /// of each node. For a member without a configuration, no core runs: the caller plays this node, and its
    /// disk is assumed to contain everything that its messages claim.
    ///
    /// After every step, the random generator of a node is reset to its seed. The first timeout drawn in a
    /// step therefore always has the same length, and nodes that differ only in the number of earlier draws
    /// are equal.
    pub fn new(
        base: &Membership,
        configs: BTreeMap<NodeId, Config>,
        seeds: BTreeMap<NodeId, u64>,
    ) -> Result<BareCores, Violation> {
        let ids: Vec<NodeId> = configs.keys().copied().collect();
        let mut cores = BareCores {
            nodes: BTreeMap::new(),
            wire: Vec::new(),
            now: Time(1),
            events: Vec::new(),
            tail_max: usize::MAX,
            versions: BTreeMap::new(),
            configs,
            base: base.clone(),
            cut: BTreeSet::new(),
            seeds,
            joined: BTreeSet::new(),
            stalled: BTreeSet::new(),
            hanging_logs: BTreeSet::new(),
            committed_at: Vec::new(),
            invariants: Invariants::default(),
        };
        for id in ids {
            cores.place(id, Disk::default())?;
        }
        Ok(cores)
    }

    /// Returns all nodes, whether they are running or not.
    pub fn nodes(&self) -> &BTreeMap<NodeId, Rc<CoreNode>> {
        &self.nodes
    }

    /// Returns the invariants with the history so far.
    pub fn invariants(&self) -> &Invariants {
        &self.invariants
    }

    /// Returns the core of a node if the node is running.
    pub fn raft(&self, id: NodeId) -> Option<&Raft> {
        self.nodes.get(&id)?.raft.as_ref()
    }

    /// Returns the leader with the highest term.
    pub fn leader(&self) -> Option<&Raft> {
        let running = self.nodes.values().filter_map(|node| node.raft.as_ref());
        running.filter(|raft| raft.role() == Role::Leader).max_by_key(|raft| raft.term())
    }

    /// Returns whether messages from `from` to `to` are lost.
    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Starts a node with the contents of `disk`.
    pub fn place(&mut self, id: NodeId, mut disk: Disk) -> Result<(), Violation> {
        let Some(config) = self.configs.get(&id) else { return Ok(()) };
        let seed = self.seeds.get(&id).copied().unwrap_or(id.0);
        let mut state = disk.recover();
        // The core always receives the last entry.
        let skipped = state.tail.len().saturating_sub(self.tail_max.max(1));
        state.tail = state.tail.slice(skipped, state.tail.len());
        let base = if self.joined.contains(&id) { Membership::default() } else { self.base.clone() };
        let mut machine = Machine::default();
        if let Some(newest) = disk.newest() {
            machine.restore(newest);
        }
        let newest = disk.newest().map(|(newest, _)| newest.clone());
        let mut raft = Raft::new(id, config, seed, self.now, state, base).with_snapshots(newest);
        raft = raft.with_version(self.versions.get(&id).copied().unwrap_or(1));
        if self.joined.contains(&id) {
            raft = raft.joining();
        }
        raft.reseed(seed);
        self.invariants.start(id, disk.hard_state, disk.log())?;
        let node = CoreNode {
            raft: Some(raft),
            written: disk.clone(),
            disk,
            unflushed: VecDeque::new(),
            unstored: VecDeque::new(),
            waiting: VecDeque::new(),
            machine,
        };
        self.nodes.insert(id, Rc::new(node));
        Ok(())
    }

    /// Starts a new node that waits to be added to the cluster.
    pub fn join(&mut self, id: NodeId, config: Config, seed: u64) -> Result<(), Violation> {
        self.joined.insert(id);
        self.configs.insert(id, config);
        self.seeds.insert(id, seed);
        self.place(id, Disk::default())
    }

    /// Passes an input to a running node and carries out its effects.
    pub fn input(&mut self, id: NodeId, input: Input) -> Result<(), Violation> {
        self.inputs(id, vec![input])
    }

    /// Passes inputs to a running node as one batch and carries out its effects.
    pub fn inputs(&mut self, id: NodeId, inputs: Vec<Input>) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let node = Rc::make_mut(node);
        let Some(raft) = &mut node.raft else { return Ok(()) };
        for input in &inputs {
            match input {
                Input::Read { id: read } | Input::LeaseRead { id: read } => {
                    self.invariants.begin_read(id, *read);
                }
                Input::ReadWithin { id: read, bound } => {
                    let now = self.now;
                    let by_then = self.committed_at.partition_point(|at| now.since(*at) >= *bound);
                    self.invariants.begin_stale_read(id, *read, by_then);
                }
                _ => {}
            }
        }
        let commit_index = raft.commit_index();
        let mut effects = Effects::new();
        raft.step_batch(self.now, inputs, &mut effects);
        raft.reseed(self.seeds.get(&id).copied().unwrap_or(id.0));
        let committed = raft.commit_index();
        let mut replies = Vec::new();
        let mut event = (committed > commit_index).then_some((id, Event::Committed(committed)));
        for effect in effects {
            // Record the commit before the effects that result from it.
            if matches!(effect, Effect::Apply(_) | Effect::ReadReady { .. }) {
                self.events.extend(event.take());
            }
            self.carry_out(id, &effect, &mut replies)?;
            self.events.push((id, Event::Did(effect)));
        }
        self.events.extend(event);
        self.check(id)?;
        for reply in replies {
            self.input(id, reply)?;
        }
        self.work(id)
    }

    fn carry_out(&mut self, id: NodeId, effect: &Effect, replies: &mut Vec<Input>) -> Result<(), Violation> {
        match effect {
            Effect::Send { to, message } => self.send(id, *to, message)?,
            Effect::SendSnapshot { to, term, snapshot, offset, bytes_max } => {
                let part = InstallSnapshot {
                    term: *term,
                    snapshot: snapshot.clone(),
                    offset: *offset,
                    data: Bytes::new(),
                    done: false,
                };
                match self.nodes.get(&id).and_then(|node| part_of(&node.disk, part, *bytes_max)) {
                    Some(part) => self.send(id, *to, &Message::InstallSnapshot(part))?,
                    None => replies.push(Input::SnapshotGone { id: snapshot.id }),
                }
            }
            Effect::ReadReady { ids, read_index } => {
                for read in ids {
                    self.invariants.end_read(id, *read, *read_index)?;
                }
            }
            effect => return self.keep(id, effect, replies),
        }
        Ok(())
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: &Message) -> Result<(), Violation> {
        let Some(node) = self.nodes.get(&from) else { return Ok(()) };
        let flushed = node.disk.recovered().last().index;
        self.invariants.send(from, to, node.disk.hard_state, flushed, message)?;
        if self.nodes.contains_key(&to) && !self.cut.contains(&(from, to)) {
            let identity = self.raft(from).map(Raft::identity).unwrap_or_default();
            self.wire.push(Mail { from, identity, to, message: message.clone() });
        }
        Ok(())
    }

    /// Carries out the effects that concern the node's own disk and state machine.
    fn keep(&mut self, id: NodeId, effect: &Effect, replies: &mut Vec<Input>) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let node = Rc::make_mut(node);
        match effect {
            Effect::Write(write) => {
                node.written.write(write);
                node.unflushed.push_back(LogWork::Write(write.clone()));
                let log = node.written.log();
                let before = LogIndex(log.purged.index.0 + (log.entries.len() - write.entries.len()) as u64);
                let before = log.id_at(before).unwrap_or(LogId::ZERO);
                return self.invariants.write(before, &write.entries);
            }
            Effect::Purge { through } => {
                node.written.purge(*through);
                node.unflushed.push_back(LogWork::Purge(*through));
            }
            Effect::ReadLog { reader, first, last, .. } => match node.written.read(*first, *last) {
                Some(entries) => replies.push(Input::LogRead { reader: *reader, entries: entries.into() }),
                None => {
                    let what = format!(
                        "n{id} needs entry {first}, but has purged its log through {}",
                        node.written.purged
                    );
                    return Err(Violation { invariant: PURGED_IS_IN_A_SNAPSHOT, what });
                }
            },
            Effect::Apply(entries) => node.waiting.push_back(MachineWork::Apply(entries.to_vec())),
            Effect::TakeSnapshot | Effect::TakeFullSnapshot => node.waiting.push_back(MachineWork::Take),
            Effect::RestoreSnapshot { snapshot } => {
                node.waiting.push_back(MachineWork::Restore(snapshot.clone()));
            }
            Effect::StoreSnapshotChunk { snapshot, offset, data } => {
                node.unstored.push_back(SnapshotWork::Store(snapshot.clone(), *offset, data.clone()));
            }
            Effect::FinishSnapshot { snapshot } => {
                node.unstored.push_back(SnapshotWork::Finish(snapshot.clone()));
            }
            Effect::RetainSnapshots { ids } => node.disk.retain(ids),
            // The other effects are only reported to clients.
            _ => {}
        }
        Ok(())
    }

    /// Runs the pending tasks of the state machine, unless it is paused.
    fn work(&mut self, id: NodeId) -> Result<(), Violation> {
        if self.stalled.contains(&id) {
            return Ok(());
        }
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(work) = Rc::make_mut(node).waiting.pop_front() else { return Ok(()) };
        let node = Rc::make_mut(node);
        let reply = match work {
            MachineWork::Apply(entries) => {
                node.machine.apply(entries);
                Input::Applied { index: node.machine.log().last().index }
            }
            MachineWork::Take => {
                let (snapshot, bytes) = node.machine.snapshot(id, &self.base);
                node.unstored.push_back(SnapshotWork::Take(snapshot, bytes));
                return self.work(id);
            }
            MachineWork::Restore(snapshot) => {
                node.disk.adopt(&snapshot);
                if let Some(whole) = node.disk.snapshots.get(&snapshot.id) {
                    node.machine.restore(whole);
                }
                self.events.push((id, Event::Restored(snapshot.clone())));
                Input::SnapshotRestored { id: snapshot.id }
            }
        };
        self.input(id, reply)
    }

    fn check(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(node) = self.nodes.get(&id) else { return Ok(()) };
        let Some(raft) = &node.raft else { return Ok(()) };
        let (log, disk, applied) = (node.written.log(), node.disk.recovered(), node.machine.log());
        let newest = node.disk.newest().map_or(LogId::ZERO, |(newest, _)| newest.last);
        self.invariants.purged(id, node.disk.purged, newest)?;
        let on_disk = |node: NodeId, entry: LogId| {
            let node = self.nodes.get(&node);
            node.is_none_or(|node| node.disk.vouches_for(entry))
        };
        let view = NodeView { raft, log: &log, disk: &disk, applied: &applied, unchanged: LogIndex(0) };
        self.invariants.check(view, on_disk)?;
        self.committed_at.resize(self.invariants.committed().len(), self.now);
        Ok(())
    }

    /// Flushes the oldest pending write or purge of a running node. Returns false if there is none.
    pub fn flush(&mut self, id: NodeId) -> Result<bool, Violation> {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.raft.is_some()) else { return Ok(false) };
        if node.unflushed.is_empty() || self.hanging_logs.contains(&id) {
            return Ok(false);
        }
        let node = Rc::make_mut(node);
        let (event, input) = match node.unflushed.pop_front() {
            Some(LogWork::Write(write)) => {
                let held = node.disk.hard_state;
                node.disk.write(&write);
                self.invariants.rewritten(id, held, node.disk.hard_state, node.disk.recovered())?;
                (Event::Flushed(write.sequence), Input::Flushed { sequence: write.sequence })
            }
            Some(LogWork::Purge(through)) => {
                node.disk.purge(through);
                (Event::Purged(through), Input::Purged { through })
            }
            None => return Ok(false),
        };
        self.events.push((id, event));
        self.input(id, input)?;
        Ok(true)
    }

    /// Completes the oldest snapshot task of a running node. Returns false if there is none.
    pub fn store(&mut self, id: NodeId) -> Result<bool, Violation> {
        self.store_one(id, VecDeque::pop_front)
    }

    /// Completes the oldest task for a received snapshot, even if the node is still writing its own snapshot,
    /// which may take longer.
    pub fn store_received(&mut self, id: NodeId) -> Result<bool, Violation> {
        self.store_one(id, |work| {
            let received = work.iter().position(|work| !matches!(work, SnapshotWork::Take(..)));
            work.remove(received.unwrap_or_default())
        })
    }

    fn store_one(
        &mut self,
        id: NodeId,
        take: impl FnOnce(&mut VecDeque<SnapshotWork>) -> Option<SnapshotWork>,
    ) -> Result<bool, Violation> {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.raft.is_some()) else { return Ok(false) };
        if node.unstored.is_empty() {
            return Ok(false);
        }
        let node = Rc::make_mut(node);
        let Some(work) = take(&mut node.unstored) else { return Ok(false) };
        let input = match &work {
            SnapshotWork::Take(snapshot, bytes) => {
                node.disk.snapshots.insert(snapshot.id, (snapshot.clone(), bytes.clone()));
                Input::SnapshotTaken { snapshot: snapshot.clone() }
            }
            SnapshotWork::Store(snapshot, offset, data) => {
                let next_offset = node.disk.receive(snapshot, *offset, data);
                Input::SnapshotChunkStored { id: snapshot.id, next_offset }
            }
            SnapshotWork::Finish(snapshot) => Input::SnapshotReceived { id: snapshot.id },
        };
        self.events.push((id, Event::Stored(work)));
        self.input(id, input)?;
        Ok(true)
    }

    /// Pauses the state machine of a node until [`BareCores::resume`] is called.
    pub fn stall(&mut self, id: NodeId) {
        self.stalled.insert(id);
    }

    /// Resumes the state machine of a node.
    pub fn resume(&mut self, id: NodeId) -> Result<(), Violation> {
        self.stalled.remove(&id);
        self.work(id)
    }

    /// Delivers the message at this position of `wire`. The message is lost if its link is cut or its
    /// receiver is down.
    pub fn deliver(&mut self, place: usize) -> Result<(), Violation> {
        let mail = self.wire.remove(place);
        if self.cut.contains(&(mail.from, mail.to)) {
            return Ok(());
        }
        let Mail { from, identity, to, message } = mail;
        self.input(to, Input::Receive { from, identity, message })
    }

    /// Flushes writes and delivers messages in order until nothing is left to do.
    pub fn settle(&mut self) -> Result<(), Violation> {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        loop {
            let mut is_busy = false;
            for id in &ids {
                is_busy |= self.flush(*id)?;
                is_busy |= self.store(*id)?;
            }
            if !self.wire.is_empty() {
                self.deliver(0)?;
            } else if !is_busy {
                return Ok(());
            }
        }
    }

    /// Moves the clock by `duration`. Ticks each node when it is due, and settles each time.
    pub fn pass(&mut self, duration: Duration) -> Result<(), Violation> {
        let end = self.now.after(duration);
        while let Some((due, id)) = self.next_deadline().filter(|(due, _)| *due <= end) {
            self.now = self.now.max(due);
            self.input(id, Input::Tick)?;
            self.settle()?;
        }
        self.now = end;
        Ok(())
    }

    /// Returns the time of the next due tick and its node. If several are due at the same time, the lowest id
    /// comes first.
    pub fn next_deadline(&self) -> Option<(Time, NodeId)> {
        self.nodes.iter().filter_map(|(id, node)| Some((node.raft.as_ref()?.deadline(), *id))).min()
    }
}

/// Fills in the data of a snapshot chunk. Returns `None` if the snapshot no longer exists.
fn part_of(disk: &Disk, part: InstallSnapshot, bytes_max: u64) -> Option<InstallSnapshot> {
    let (snapshot, bytes) = disk.snapshots.get(&part.snapshot.id)?;
    let start = (part.offset as usize).min(bytes.len());
    let end = start.saturating_add(bytes_max as usize).min(bytes.len());
    let done = end as u64 >= snapshot.size_bytes;
    Some(InstallSnapshot { data: bytes.slice(start..end), done, ..part })
}
