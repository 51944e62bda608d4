//! Observes all nodes during a run. It checks every step against the invariants, compares the storage with
//! what it has acknowledged, and compares the outputs of the nodes. The first violation ends the run.

use std::{
    collections::BTreeMap,
    future::{Future, poll_fn},
    hash::Hasher,
    io,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use super::{
    DEADLINES, VERSIONS,
    coverage::{self, Coverage},
    deadlines::WithDeadline,
    faults::{Selections, Target},
    storage::NodeContext,
    workload::{Command, Output, Workload},
};
use crate::{
    database::{DurableMachine, MemoryDatabase},
    invariants::{
        FLUSHED_IS_KEPT, Held, HeldLog, Invariants, Kept, NodeView, STATE_MACHINE_SAFETY, Violation, ensure,
        lost_behind_fence,
    },
};
use fnv::FnvHasher;
use raft_actor::{
    core::{Effect, Input, Raft},
    entry::{Entry, LogState, LogWrite, Payload, SnapshotView},
    observer::{Observer, Step},
    sessions::{SessionCommand, SessionOutput, SessionTable, Sessions},
    state_machine::{
        Batch, BatchEntry, BatchSource, BatchStateMachine, RecordChange, Records, StateMachineError,
    },
    types::{ClusterTime, LogId, LogIndex, NodeId, Role, Time},
};

/// All parts of a run report their events here.
#[derive(Default)]
pub(super) struct Monitor(Mutex<State>);

#[derive(Default)]
struct State {
    invariants: Invariants,
    nodes: BTreeMap<NodeId, NodeState>,
    /// A digest of each entry's output on the first node that applied it.
    outputs: BTreeMap<LogIndex, u64>,
    /// When the leader wrote each entry.
    written_at: BTreeMap<LogId, Time>,
    /// The entry at which each deadline has passed on the first node, by the index of the entry that set it.
    deadlines: BTreeMap<LogIndex, LogIndex>,
    /// Whether a fault has changed a clock. The times of nodes are then no longer comparable.
    clocks_differ: bool,
    /// The newest version of the application that was in force on any node.
    version: u32,
    coverage: Coverage,
    hash: u64,
    violation: Option<Violation>,
    /// The current step has not changed the node's log up to this index.
    unchanged: LogIndex,
    waiting: Option<Waker>,
    selections: Selections,
}

/// The entries that one node has written, flushed and applied.
#[derive(Default)]
struct NodeState {
    /// The log that its core has passed to the storage.
    written: Kept,
    /// The log that its storage has acknowledged.
    disk: Kept,
    /// The last entry that its state machine has received.
    applied: LogId,
    /// The last entry of the snapshot that its state machine is restoring.
    restoring: LogId,
    /// `truncating`: the lowest index that a write in progress may have truncated already. `purging`: the
    /// highest index that a purge may have removed.
    truncating: Option<LogIndex>,
    purging: LogIndex,
    /// The last entry of the newest durable snapshot. After a restart, the node continues from there, even if
    /// its log does not contain this entry.
    snapshot: LogId,
    /// The newest version of the application that the node could apply in any of its builds.
    version: u32,
    /// Whether the node waits for a snapshot, because it has lost its state.
    lacks_state: bool,
    /// The disk was replaced by an old copy, so the state that the next restart finds is not predictable.
    is_replaced: bool,
}

/// The state that a restart would find: the log, and the newest snapshot before it.
impl HeldLog for NodeState {
    fn purged(&self) -> LogId {
        std::cmp::max_by_key(self.disk.purged(), self.snapshot, |id| id.index)
    }

    fn last(&self) -> LogId {
        std::cmp::max_by_key(self.disk.last(), self.snapshot, |id| id.index)
    }

    fn id_at(&self, index: LogIndex) -> Option<LogId> {
        if index == self.purged().index { Some(self.purged()) } else { self.disk.id_at(index) }
    }
}

impl Monitor {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the result of `run`, or the first violation as soon as there is one.
    pub(super) async fn until_violation<T>(
        &self,
        run: impl Future<Output = Result<T, Violation>>,
    ) -> Result<T, Violation> {
        let mut run = pin!(run);
        poll_fn(|task| {
            {
                let mut state = self.lock();
                if let Some(violation) = state.violation.take() {
                    return Poll::Ready(Err(violation));
                }
                state.waiting = Some(task.waker().clone());
            }
            run.as_mut().poll(task)
        })
        .await
    }

    /// Reports a violation, which ends the run.
    pub(super) fn fail(&self, invariant: &'static str, what: String) {
        self.report(Err(Violation { invariant, what }));
    }

    fn report(&self, outcome: Result<(), Violation>) {
        let Err(violation) = outcome else { return };
        let waiting = {
            let mut state = self.lock();
            state.violation.get_or_insert(violation);
            state.waiting.take()
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(super) fn note(&self, name: &'static str) {
        self.lock().coverage.note(name, 1);
    }

    pub(super) fn coverage(&self) -> Coverage {
        let state = self.lock();
        let mut coverage = state.coverage.clone();
        coverage.note(coverage::COMMITTED, state.invariants.committed().len() as u64);
        coverage
    }

    /// Records that a fault has selected this node.
    pub(super) fn selected(&self, target: Target, node: Option<NodeId>) {
        self.lock().selections.extend(node.map(|node| (target, node)));
    }

    pub(super) fn selections(&self) -> Selections {
        self.lock().selections.clone()
    }

    pub(super) fn hash(&self) -> u64 {
        self.lock().hash
    }

    pub(super) fn add_to_hash(&self, value: u64) {
        self.lock().add_to_hash(value);
    }

    /// Returns the highest index that any node knows to be committed.
    pub(super) fn committed(&self) -> LogIndex {
        LogIndex(self.lock().invariants.committed().len() as u64)
    }

    /// Returns all committed entries, in order.
    pub(super) fn committed_entries(&self) -> Vec<Entry> {
        let state = self.lock();
        let committed = state.invariants.committed().iter();
        committed.filter_map(|(id, _)| state.invariants.known(*id).cloned()).collect()
    }

    /// Forgets a node that has lost its disk and comes back as a new node with the same id.
    pub(super) fn forget(&self, id: NodeId) {
        let mut state = self.lock();
        state.nodes.remove(&id);
        state.invariants.forget(id);
    }

    /// Records that an old copy replaces a node's disk.
    pub(super) fn disk_was_replaced(&self, id: NodeId) {
        self.forget(id);
        self.lock().nodes.entry(id).or_default().is_replaced = true;
    }

    /// Records that a fault removes the state of a node.
    pub(super) fn state_was_lost(&self, id: NodeId) {
        self.lock().nodes.entry(id).or_default().lacks_state = true;
    }

    /// Returns whether the node waits for a snapshot, because it has lost its state.
    pub(super) fn lacks_state(&self, id: NodeId) -> bool {
        self.lock().nodes.get(&id).is_some_and(|node| node.lacks_state)
    }

    /// Records that a node restores a state that contains the entries up to `applied`. Checks that its build
    /// can apply the version of that state.
    fn restoring(&self, node: NodeId, applied: LogIndex, build: u32) {
        let version = self.lock().version_after(applied);
        self.report(ensure(version <= build, VERSIONS, || {
            format!("node {node} has a build for version {build}, but restores a state of version {version}")
        }));
    }

    /// Records the digest of an entry's output, and checks that it is the same on all nodes.
    pub(super) fn applied(
        &self,
        node: NodeId,
        id: LogId,
        digest: u64,
        describe: impl FnOnce(Option<&Payload>) -> String,
    ) {
        let outcome = {
            let mut state = self.lock();
            let first = *state.outputs.entry(id.index).or_insert(digest);
            ensure(first == digest, STATE_MACHINE_SAFETY, || {
                let result = describe(state.invariants.known(id).map(|entry| &entry.payload));
                format!(
                    "at {id}, node {node} answered {result}, but another node returned a different output"
                )
            })
        };
        self.report(outcome);
    }

    /// Records that a fault changes the clock of a node.
    pub(super) fn clock_changed(&self) {
        self.lock().clocks_differ = true;
    }

    /// Records that a deadline has passed on a node, at the entry `at`. Checks that this is the same entry on
    /// all nodes, and that it was not written too early.
    pub(super) fn deadline_passed(&self, node: NodeId, set_at: LogIndex, due: ClusterTime, at: LogIndex) {
        let outcome = self.lock().deadline_passed(node, set_at, due, at);
        self.report(outcome);
    }

    /// Records the state that a node's log storage has recovered, and checks it against the acknowledged
    /// writes.
    pub(super) fn log_recovered(&self, node: NodeId, found: &LogState) {
        let outcome = {
            let mut state = self.lock();
            let known = state.nodes.entry(node).or_default();
            let held = Kept::of(found);
            let is_replaced = std::mem::take(&mut known.is_replaced);
            let outcome = if is_replaced { Ok(()) } else { known.check_kept(node, &held) };
            if known.is_repaired(&held) {
                known.snapshot = held.purged();
                state.coverage.note(coverage::REPAIRED_LOGS, 1);
            }
            let known = state.nodes.entry(node).or_default();
            known.disk = held;
            (known.truncating, known.purging) = (None, known.disk.purged().index);
            outcome
        };
        self.report(outcome);
    }

    /// Records that a node's log storage receives these writes.
    pub(super) fn write_began(&self, node: NodeId, writes: &[LogWrite]) {
        let mut state = self.lock();
        let known = state.nodes.entry(node).or_default();
        let lowest = writes.iter().filter_map(|write| write.truncate_from).min();
        known.truncating = known.truncating.into_iter().chain(lowest).min();
    }

    /// Records that a node's log storage has acknowledged these writes.
    pub(super) fn write_acknowledged(&self, node: NodeId, writes: &[LogWrite]) {
        let mut state = self.lock();
        let known = state.nodes.entry(node).or_default();
        for write in writes {
            known.disk.write(write);
        }
        known.truncating = None;
    }

    /// Records that a node's log storage begins a purge.
    pub(super) fn purge_began(&self, node: NodeId, through: LogId) {
        let mut state = self.lock();
        let known = state.nodes.entry(node).or_default();
        known.purging = known.purging.max(through.index);
    }

    /// Records that a node's log storage has completed a purge.
    pub(super) fn purge_acknowledged(&self, node: NodeId, through: LogId) {
        self.lock().nodes.entry(node).or_default().disk.purge(through);
    }

    /// Records that a snapshot is durable.
    pub(super) fn snapshot_stored(&self, node: NodeId, last: LogId) {
        let mut state = self.lock();
        let known = state.nodes.entry(node).or_default();
        known.snapshot = std::cmp::max_by_key(known.snapshot, last, |id| id.index);
    }

    /// Checks that the recovered snapshot is at least as new as the last durable one.
    pub(super) fn snapshot_recovered(&self, node: NodeId, last: Option<LogId>) {
        let kept = self.lock().nodes.entry(node).or_default().snapshot;
        self.report(ensure(last.unwrap_or_default().index >= kept.index, FLUSHED_IS_KEPT, || {
            format!("n{node} had a durable snapshot that ends at {kept}, but recovered {last:?}")
        }));
    }
}

impl NodeState {
    /// Returns whether the recovered log was repaired. A repaired log may lack acknowledged entries.
    fn is_repaired(&self, found: &Kept) -> bool {
        let fence = found.hard_state.fence;
        fence.is_some() && fence != self.disk.hard_state.fence
    }

    /// Checks that the recovered log contains all acknowledged data, except for changes by a write or purge
    /// that was in progress.
    fn check_kept(&self, node: NodeId, found: &Kept) -> Result<(), Violation> {
        let (had, has) = (self.disk.hard_state, found.hard_state);
        let is_vote_kept = has.term > had.term
            || (has.term == had.term && (had.voted_for.is_none() || had.voted_for == has.voted_for));
        ensure(is_vote_kept, FLUSHED_IS_KEPT, || {
            format!("n{node} had {had:?} on its disk, but recovered {has:?}")
        })?;
        if self.is_repaired(found) {
            return ensure(has.fence >= Some(had.term), FLUSHED_IS_KEPT, || {
                format!("n{node} had {had:?} on its disk, but recovered {has:?}, whose fence is too low")
            });
        }
        let purged = found.purged();
        ensure(purged.index <= self.purging.max(self.disk.purged().index), FLUSHED_IS_KEPT, || {
            format!("n{node} recovered a log that is purged through {purged}, but no purge was requested")
        })?;
        let end = self.truncating.map_or(self.disk.last().index, LogIndex::previous);
        let first = self.disk.purged().index.max(purged.index).next();
        for index in (first.0..=end.0.min(self.disk.last().index.0)).map(LogIndex) {
            let (had, has) = (self.disk.id_at(index), found.id_at(index));
            ensure(had == has, FLUSHED_IS_KEPT, || {
                format!("n{node} had {had:?} on its disk, but recovered {has:?}")
            })?;
        }
        Ok(())
    }
}

impl State {
    fn add_to_hash(&mut self, value: u64) {
        self.hash = (self.hash.rotate_left(7) ^ value).wrapping_mul(0x517c_c1b7_2722_0a95);
    }

    fn deadline_passed(
        &mut self,
        node: NodeId,
        set_at: LogIndex,
        due: ClusterTime,
        at: LogIndex,
    ) -> Result<(), Violation> {
        let first = *self.deadlines.entry(set_at).or_insert_with(|| {
            self.coverage.note(coverage::DEADLINES, 1);
            at
        });
        ensure(first == at, DEADLINES, || {
            format!(
                "the deadline that {set_at} set passed at {at} on node {node}, but at {first} on another node"
            )
        })?;
        let committed = self.invariants.committed();
        let written = |index: LogIndex| {
            let (id, _) = committed.get(index.0 as usize - 1)?;
            Some((self.invariants.known(*id)?.time, *self.written_at.get(id)?))
        };
        let (Some((time, began)), Some((_, ended))) = (written(set_at), written(at)) else { return Ok(()) };
        let (wanted, waited) = (due.since(time), ended.since(began));
        // The time of the cluster is in whole milliseconds.
        ensure(self.clocks_differ || waited + Duration::from_millis(1) > wanted, DEADLINES, || {
            format!("the deadline that {set_at} set passed after {waited:?}, not after {wanted:?}")
        })
    }

    /// Returns the version of the application after a committed entry.
    fn version_after(&self, index: LogIndex) -> u32 {
        let committed = self.invariants.committed().iter().take(index.0 as usize);
        let version = committed.rev().find_map(|(id, _)| match &self.invariants.known(*id)?.payload {
            Payload::Membership(membership) => Some(membership.version()),
            _ => None,
        });
        version.unwrap_or(1)
    }

    /// Checks that a new version comes into force only after each member could apply it.
    fn check_version(&mut self, entry: &Entry) -> Result<(), Violation> {
        let Payload::Membership(membership) = &entry.payload else { return Ok(()) };
        let version = membership.version();
        if version <= self.version.max(1) {
            return Ok(());
        }
        self.version = version;
        let could_apply = |id: &NodeId| self.nodes.get(id).is_some_and(|node| node.version >= version);
        let old = membership.nodes().find(|id| !membership.is_witness(*id) && !could_apply(id));
        ensure(old.is_none(), VERSIONS, || {
            let old = old.unwrap_or_default();
            format!("version {version} is in force after {}, but node {old} was not upgraded", entry.id)
        })
    }

    fn count_input(&mut self, id: NodeId, input: &Input) {
        match input {
            Input::Read { id: read } | Input::LeaseRead { id: read } => self.invariants.begin_read(id, *read),
            Input::SnapshotTaken { .. } => self.coverage.note(coverage::SNAPSHOTS, 1),
            Input::SnapshotRestored { .. } => {
                self.coverage.note(coverage::INSTALLED, 1);
                let known = self.nodes.entry(id).or_default();
                known.applied = known.restoring;
            }
            _ => {}
        }
    }

    fn check_effect(&mut self, id: NodeId, now: Time, effect: &Effect) -> Result<(), Violation> {
        if let Effect::Write(write) = effect {
            write.entries.iter().try_for_each(|entry| self.check_version(entry))?;
        }
        let State { invariants, nodes, coverage, .. } = self;
        let known = nodes.entry(id).or_default();
        match effect {
            Effect::Write(write) => {
                let before = known.written.write(write);
                self.unchanged = self.unchanged.min(before.index);
                for entry in write.entries.iter() {
                    self.written_at.entry(entry.id).or_insert(now);
                }
                invariants.write(before, &write.entries)
            }
            Effect::Purge { through } => {
                known.written.purge(*through);
                Ok(())
            }
            Effect::Send { to, message } => {
                invariants.send(id, *to, known.disk.hard_state, known.last().index, message)
            }
            Effect::RestoreSnapshot { snapshot } => {
                known.restoring = snapshot.last;
                Ok(())
            }
            Effect::ReadReady { ids, read_index } => {
                ids.iter().try_for_each(|read| invariants.end_read(id, *read, *read_index))
            }
            Effect::RoleChanged { role: Role::Leader, .. } => {
                coverage.note(coverage::ELECTIONS, 1);
                Ok(())
            }
            Effect::FenceLifted { .. } => {
                coverage.note(coverage::FENCES_LIFTED, 1);
                Ok(())
            }
            Effect::MembershipChanged { .. } => {
                coverage.note(coverage::MEMBERSHIP_CHANGES, 1);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn step(&mut self, step: Step<'_>) -> Result<(), Violation> {
        let id = step.raft.id();
        self.coverage.note(coverage::STEPS, 1);
        step.inputs.iter().for_each(|input| self.count_input(id, input));
        self.unchanged = LogIndex(u64::MAX);
        let mut committed: Vec<Entry> = Vec::new();
        for effect in step.effects {
            self.check_effect(id, step.now, effect)?;
            if let Effect::Apply(entries) = effect {
                committed.extend(entries.iter().cloned());
            }
        }
        let known = self.nodes.entry(id).or_default();
        let lacks_state = step.raft.has_lost_state();
        if std::mem::replace(&mut known.lacks_state, lacks_state) && !lacks_state {
            self.coverage.note(coverage::RESTORED, 1);
        }
        let State { invariants, nodes, unchanged, .. } = self;
        let Some(known) = nodes.get(&id) else { return Ok(()) };
        let applied = Held { purged: known.applied, entries: &committed };
        let view = NodeView {
            raft: step.raft,
            log: &known.written,
            disk: known,
            applied: &applied,
            unchanged: *unchanged,
        };
        invariants.check(view, |node, entry| {
            nodes
                .get(&node)
                .is_some_and(|node| node.covers(entry) || lost_behind_fence(node.disk.hard_state, entry))
        })?;
        if let (Some(known), Some(last)) = (nodes.get_mut(&id), committed.last()) {
            known.applied = last.id;
        }
        for value in [
            id.0,
            step.now.0,
            step.raft.term().0,
            step.raft.last_log_id().index.0,
            step.raft.commit_index().0,
            (step.inputs.len() << 8 | step.effects.len()) as u64,
        ] {
            self.add_to_hash(value);
        }
        Ok(())
    }

    fn start(&mut self, raft: &Raft) -> Result<(), Violation> {
        let id = raft.id();
        let known = self.nodes.entry(id).or_default();
        known.written = Kept::by(raft);
        known.version = known.version.max(raft.version());
        known.lacks_state = raft.has_lost_state();
        let applied = raft.applied_index();
        known.applied = known.written.id_at(applied).unwrap_or_default();
        let log = Held { purged: known.written.purged(), entries: &[] };
        self.coverage.note(coverage::STARTS, 1);
        self.invariants.start(id, known.disk.hard_state, log)
    }
}

/// Observes the core of one node.
pub(super) struct CoreObserver(pub(super) Arc<Monitor>);

impl Observer for CoreObserver {
    fn started(&self, _now: Time, raft: &Raft) {
        let outcome = self.0.lock().start(raft);
        self.0.report(outcome);
    }

    fn stepped(&self, step: Step<'_>) {
        let outcome = self.0.lock().step(step);
        self.0.report(outcome);
    }
}

/// A workload's state machine on a node: adds sessions, and reports every output to the [`Monitor`].
pub(super) struct MonitoredStateMachine<W: Workload> {
    sessions: Sessions<DurableMachine<WithDeadline<W::Machine>>>,
    context: NodeContext,
    /// The index of the last applied entry.
    applied: LogIndex,
}

impl<W: Workload> MonitoredStateMachine<W> {
    /// If `database` is `None`, the state lives only in memory.
    pub(super) fn new(
        machine: W::Machine,
        database: Option<MemoryDatabase>,
        context: NodeContext,
    ) -> MonitoredStateMachine<W> {
        let machine = DurableMachine::new(WithDeadline::new(machine, context.clone()), database);
        MonitoredStateMachine { sessions: Sessions::new(machine), context, applied: LogIndex(0) }
    }

    pub(super) fn sessions(&self) -> &SessionTable {
        self.sessions.table()
    }

    /// Returns the index of the last applied entry, and the user's state machine.
    pub(super) fn state(&self) -> (LogIndex, &W::Machine) {
        (self.applied, self.sessions.machine().machine().machine())
    }
}

/// The key of the record that contains [`MonitoredStateMachine::applied`].
const APPLIED: &[u8] = b"monitor";

/// Returns a hash of an encoded output.
fn digest(bytes: &[u8]) -> u64 {
    let mut hash = FnvHasher::default();
    hash.write(bytes);
    hash.finish()
}

impl<W: Workload> BatchStateMachine for MonitoredStateMachine<W> {
    type Command = SessionCommand<Command<W>>;
    type Output = SessionOutput<Output<W>>;

    const ENCODING: raft_actor::Encoding = <W::Machine as BatchStateMachine>::ENCODING;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        let MonitoredStateMachine { sessions, context, applied } = self;
        let mut commands = MonitoredCommands { batch, context, applied, id: LogId::ZERO };
        sessions.apply_batch(&mut Batch::new(&mut commands))
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.sessions.next_deadline()
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        let Some(records) = self.sessions.load_records()? else { return Ok(None) };
        if let Some(applied) = records.get(APPLIED) {
            self.applied = LogIndex(postcard::from_bytes(applied)?);
        }
        Ok(Some(records))
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        self.sessions.sync()
    }

    fn version(&self) -> u32 {
        self.sessions.version()
    }

    fn since(command: &Self::Command) -> u32 {
        Sessions::<W::Machine>::since(command)
    }

    fn encode_command(command: &Self::Command) -> Result<Bytes, StateMachineError> {
        Sessions::<W::Machine>::encode_command(command)
    }

    fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        Sessions::<W::Machine>::decode_command(bytes)
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        let Some(view) = self.sessions.snapshot()? else { return Ok(None) };
        let applied = self.applied;
        Ok(Some(Box::new(move |writer| {
            writer.write_all(&applied.0.to_le_bytes())?;
            view(writer)
        })))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut applied = [0; 8];
        reader.read_exact(&mut applied)?;
        let applied = LogIndex(u64::from_le_bytes(applied));
        self.context.monitor.restoring(self.context.node, applied, self.version());
        let mut records = records.clone();
        records.insert(APPLIED.to_vec(), postcard::to_allocvec(&applied.0)?);
        self.sessions.restore(&records, reader)?;
        self.applied = applied;
        Ok(())
    }
}

/// Passes entries on, and reports every output to the [`Monitor`].
struct MonitoredCommands<'a, 'b, W: Workload> {
    batch: &'a mut Batch<'b, MonitoredStateMachine<W>>,
    context: &'a NodeContext,
    applied: &'a mut LogIndex,
    /// The last entry.
    id: LogId,
}

impl<W: Workload> BatchSource<Sessions<DurableMachine<WithDeadline<W::Machine>>>>
    for MonitoredCommands<'_, '_, W>
{
    fn next_entry(&mut self) -> Result<Option<BatchEntry<MonitoredStateMachine<W>>>, StateMachineError> {
        let next = self.batch.next_entry()?;
        if let Some((at, _)) = &next {
            (self.id, *self.applied) = (at.id, at.id.index);
        }
        Ok(next)
    }

    fn reply(&mut self, output: SessionOutput<Output<W>>) {
        let NodeContext { monitor, node, .. } = self.context;
        let encoded = MonitoredStateMachine::<W>::ENCODING.encode(&output).unwrap_or_default();
        monitor.applied(*node, self.id, digest(&encoded), |payload| {
            let Some(Payload::Command(bytes)) = payload else { return format!("with {output:?}") };
            match (MonitoredStateMachine::<W>::decode_command(bytes), &output) {
                (
                    Ok(SessionCommand::WithoutSession(command) | SessionCommand::InSession { command, .. }),
                    SessionOutput::Output(output),
                ) => format!("{command:?} with {output:?}"),
                (command, output) => format!("{command:?} with {output:?}"),
            }
        });
        self.batch.reply(output);
    }

    fn records(&mut self) -> Vec<RecordChange> {
        let applied = postcard::to_allocvec(&self.applied.0).unwrap_or_default();
        self.batch.records().chain([(APPLIED.to_vec(), Some(applied))]).collect()
    }
}
