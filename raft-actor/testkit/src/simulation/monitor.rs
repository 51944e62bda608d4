//! Observes all nodes during a run. It checks every step against the invariants, compares the storage with
//! what it has acknowledged, and compares the outputs of the nodes. The first violation ends the run.

use std::{
    collections::BTreeMap,
    future::{Future, poll_fn},
    pin::pin,
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

use super::{
    DEADLINES, SAME_STATE, SNAPSHOTS_WORK, VERSIONS,
    coverage::{self, Coverage},
    faults::{Selections, Target},
};
use crate::invariants::{
    FLUSHED_IS_KEPT, Held, HeldLog, Invariants, Kept, NodeView, STATE_MACHINE_SAFETY, Violation, ensure,
    lost_behind_fence,
};
use parking_lot::Mutex;
use raft_actor::{
    core::{Effect, Input, Raft},
    entry::{Entry, LogState, LogWrite, Payload},
    message::ReadId,
    observer::{Observer, Step},
    types::{ClusterTime, GroupId, HardState, LogId, LogIndex, NodeId, Role, Time},
};

/// All parts of a run report their events here. In a sharded run, each group has a monitor of its own, too.
#[derive(Default)]
pub(super) struct Monitor {
    state: Mutex<State>,
    group: Option<GroupId>,
    /// All monitors of a run share this.
    verdict: Arc<Mutex<Verdict>>,
}

/// The first violation, and the task that waits for it.
#[derive(Default)]
struct Verdict {
    violation: Option<Violation>,
    waiting: Option<Waker>,
}

#[derive(Default)]
struct State {
    invariants: Invariants,
    nodes: BTreeMap<NodeId, NodeState>,
    /// The lost disks. With shards or self-repair, an empty node can start before its predecessor is removed,
    /// so a leader can still count what the predecessor has acknowledged.
    former_nodes: Vec<(NodeId, NodeState)>,
    /// A digest of each entry's output on the first node that applied it.
    outputs: BTreeMap<LogIndex, u64>,
    /// The first digest of the state after an entry, with its node, for each version and schema.
    digests: BTreeMap<(LogIndex, u32, u64), (u64, NodeId)>,
    /// When the leader wrote each entry.
    written_at: BTreeMap<LogId, Time>,
    /// The entry at which each deadline has passed on the first node, by the index of the entry that set it.
    deadlines: BTreeMap<LogIndex, LogIndex>,
    /// Whether a fault has changed a clock. The times of nodes are then no longer comparable.
    clocks_differ: bool,
    /// The newest version of the application that was in force on any node.
    version: u32,
    /// The last entry that any node has applied, now and at the start of each read.
    applied: LogIndex,
    applied_before_read: BTreeMap<(NodeId, ReadId), LogIndex>,
    /// Whether the leaders apply first. A follower's read then need not cover what is only committed.
    leaders_apply_first: bool,
    /// The newest version that each node could apply in any of its builds. All groups share this.
    builds: Arc<Mutex<BTreeMap<NodeId, u32>>>,
    coverage: Coverage,
    hash: u64,
    /// The current step has not changed the node's log up to this index.
    unchanged: LogIndex,
    selections: Selections,
    groups: BTreeMap<GroupId, Arc<Monitor>>,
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
    /// The hard states of the writes in progress. A crash may keep any of them.
    storing: Vec<HardState>,
    /// The last entry of the newest durable snapshot. After a restart, the node continues from there, even if
    /// its log does not contain this entry.
    snapshot: LogId,
    /// Whether a fault has hidden or damaged that snapshot.
    may_lack_snapshot: bool,
    /// Whether a fault has touched its files. A repair may then purge what the snapshot covers.
    is_damaged: bool,
    /// Whether the node waits for a snapshot, because it has lost its state.
    lacks_state: bool,
    /// Whether the state machine has failed on an entry since the last restore.
    has_failed: bool,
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
    /// Returns the monitor of one group of a sharded cluster.
    pub(super) fn of_group(&self, group: GroupId) -> Arc<Monitor> {
        let State { groups, builds, .. } = &mut *self.state.lock();
        let new = || {
            let state = Mutex::new(State { builds: builds.clone(), ..State::default() });
            Arc::new(Monitor { state, group: Some(group), verdict: self.verdict.clone() })
        };
        groups.entry(group).or_insert_with(new).clone()
    }

    /// Records that a node starts with a build for this version.
    pub(super) fn build_started(&self, node: NodeId, version: u32) {
        let state = self.state.lock();
        let mut builds = state.builds.lock();
        builds.entry(node).and_modify(|newest| *newest = version.max(*newest)).or_insert(version);
    }

    /// Records that a sharded cluster has ended. Keeps the counts and the hashes of its groups.
    pub(super) fn end_groups(&self) {
        let mut state = self.state.lock();
        for group in std::mem::take(&mut state.groups).into_values() {
            state.coverage.add(&group.coverage());
            state.add_to_hash(group.hash());
        }
    }

    /// Returns the result of `run`, or the first violation as soon as there is one.
    pub(super) async fn until_violation<T>(
        &self,
        run: impl Future<Output = Result<T, Violation>>,
    ) -> Result<T, Violation> {
        let mut run = pin!(run);
        poll_fn(|task| {
            {
                let mut verdict = self.verdict.lock();
                if let Some(violation) = verdict.violation.take() {
                    return Poll::Ready(Err(violation));
                }
                verdict.waiting = Some(task.waker().clone());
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
        let Err(mut violation) = outcome else { return };
        if let Some(group) = self.group {
            violation.what = format!("in group {group}, {}", violation.what);
        }
        let waiting = {
            let mut verdict = self.verdict.lock();
            verdict.violation.get_or_insert(violation);
            verdict.waiting.take()
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    pub(super) fn note(&self, name: &'static str) {
        self.state.lock().coverage.note(name, 1);
    }

    pub(super) fn coverage(&self) -> Coverage {
        let state = self.state.lock();
        let mut coverage = state.coverage.clone();
        coverage.note(coverage::COMMITTED, state.invariants.committed().len() as u64);
        coverage
    }

    /// Records that a fault has selected this node.
    pub(super) fn selected(&self, target: Target, node: Option<NodeId>) {
        self.state.lock().selections.extend(node.map(|node| (target, node)));
    }

    pub(super) fn selections(&self) -> Selections {
        self.state.lock().selections.clone()
    }

    pub(super) fn hash(&self) -> u64 {
        self.state.lock().hash
    }

    pub(super) fn add_to_hash(&self, value: u64) {
        self.state.lock().add_to_hash(value);
    }

    /// Returns the highest index that any node knows to be committed.
    pub(super) fn committed(&self) -> LogIndex {
        LogIndex(self.state.lock().invariants.committed().len() as u64)
    }

    /// Returns all committed entries, in order.
    pub(super) fn committed_entries(&self) -> Vec<Entry> {
        let state = self.state.lock();
        let committed = state.invariants.committed().iter();
        committed.filter_map(|(id, _)| state.invariants.known(*id).cloned()).collect()
    }

    pub(super) fn entry(&self, id: LogId) -> Option<Entry> {
        self.state.lock().invariants.known(id).cloned()
    }

    /// Forgets a node that has lost its disk and comes back as a new node with the same id.
    pub(super) fn forget(&self, id: NodeId) {
        let mut state = self.state.lock();
        let former = state.nodes.remove(&id).filter(|_| self.group.is_some());
        state.former_nodes.extend(former.map(|former| (id, former)));
        state.invariants.forget(id);
        state.groups.values().for_each(|group| group.forget(id));
    }

    /// Forgets a node that has lost its disk, and stays a member.
    pub(super) fn disk_was_lost(&self, id: NodeId) {
        let mut state = self.state.lock();
        let former = state.nodes.remove(&id);
        state.former_nodes.extend(former.map(|former| (id, former)));
        drop(state);
        self.forget(id);
    }

    /// Records that a lost disk returns.
    pub(super) fn disk_returns(&self, id: NodeId) {
        self.disk_was_lost(id);
        let mut state = self.state.lock();
        state.nodes.entry(id).or_default().is_replaced = true;
        state.groups.values().for_each(|group| group.disk_returns(id));
    }

    /// Records that an old copy replaces a node's disk.
    pub(super) fn disk_was_replaced(&self, id: NodeId) {
        self.forget(id);
        self.state.lock().nodes.entry(id).or_default().is_replaced = true;
    }

    /// Records that a fault has damaged or hidden files of a node.
    pub(super) fn files_were_damaged(&self, id: NodeId) {
        let mut state = self.state.lock();
        let known = state.nodes.entry(id).or_default();
        (known.may_lack_snapshot, known.is_damaged) = (true, true);
        state.groups.values().for_each(|group| group.files_were_damaged(id));
    }

    /// Records that a fault removes the state of a node.
    pub(super) fn state_was_lost(&self, id: NodeId) {
        self.state.lock().nodes.entry(id).or_default().lacks_state = true;
    }

    /// Returns whether the node waits for a snapshot, because it has lost its state.
    pub(super) fn lacks_state(&self, id: NodeId) -> bool {
        self.state.lock().nodes.get(&id).is_some_and(|node| node.lacks_state)
    }

    /// Records that a node restores a state that contains the entries up to `applied`. Checks that its build
    /// can apply the version of that state.
    pub(super) fn restoring(&self, node: NodeId, applied: LogIndex, build: u32) {
        let version = self.state.lock().version_after(applied);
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
            let mut state = self.state.lock();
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

    /// Checks that the state after an entry has the same digest on all nodes of a build.
    pub(super) fn compare_state(
        &self,
        node: NodeId,
        index: LogIndex,
        machine: &impl raft_actor::StateMachine,
    ) {
        let value = match machine.digest().map(raft_actor::Digest::compute) {
            None => return,
            Some(Ok(value)) => value,
            Some(Err(error)) => return self.fail(SAME_STATE, format!("node {node} has no digest: {error}")),
        };
        let key = (index, machine.version(), value.schema);
        let (hash, first) = *self.state.lock().digests.entry(key).or_insert((value.hash, node));
        self.report(ensure(hash == value.hash, SAME_STATE, || {
            let other = if first == node {
                "its own before a restart".to_owned()
            } else {
                format!("that of node {first}")
            };
            format!(
                "at index {index}, the state of node {node} differs from {other}; either `apply` is not \
                 deterministic (a clock, random numbers, the order of a hash map), or a snapshot omits data"
            )
        }));
    }

    /// Records that a fault changes the clock of a node.
    pub(super) fn clock_changed(&self) {
        self.state.lock().clocks_differ = true;
    }

    /// Records that a deadline has passed on a node, at the entry `at`. Checks that this is the same entry on
    /// all nodes, and that it was not written too early.
    pub(super) fn deadline_passed(&self, node: NodeId, set_at: LogIndex, due: ClusterTime, at: LogIndex) {
        let outcome = self.state.lock().deadline_passed(node, set_at, due, at);
        self.report(outcome);
    }

    /// Records the state that a node's log storage has recovered, and checks it against the acknowledged
    /// writes.
    pub(super) fn log_recovered(&self, node: NodeId, found: &LogState) {
        let outcome = {
            let mut state = self.state.lock();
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
            known.storing.clear();
            (known.truncating, known.purging) = (None, known.disk.purged().index);
            outcome
        };
        self.report(outcome);
    }

    /// Records that a node's log storage receives these writes.
    pub(super) fn write_began(&self, node: NodeId, writes: &[LogWrite]) {
        let mut state = self.state.lock();
        let known = state.nodes.entry(node).or_default();
        let lowest = writes.iter().filter_map(|write| write.truncate_from).min();
        known.truncating = known.truncating.into_iter().chain(lowest).min();
        known.storing.extend(writes.iter().filter_map(|write| write.hard_state));
    }

    /// Records that a node's log storage has acknowledged these writes.
    pub(super) fn write_acknowledged(&self, node: NodeId, writes: &[LogWrite]) {
        let mut state = self.state.lock();
        let known = state.nodes.entry(node).or_default();
        for write in writes {
            known.disk.write(write);
        }
        known.truncating = None;
        known.storing.clear();
    }

    /// Records that a node's log storage begins a purge, and checks that a snapshot covers it.
    pub(super) fn purge_began(&self, node: NodeId, through: LogId) {
        let outcome = {
            let State { nodes, invariants, .. } = &mut *self.state.lock();
            let known = nodes.entry(node).or_default();
            known.purging = known.purging.max(through.index);
            invariants.purged(node, through, known.snapshot)
        };
        self.report(outcome);
    }

    /// Records that a node's log storage has completed a purge.
    pub(super) fn purge_acknowledged(&self, node: NodeId, through: LogId) {
        self.state.lock().nodes.entry(node).or_default().disk.purge(through);
    }

    /// Records that a snapshot is durable.
    pub(super) fn snapshot_stored(&self, node: NodeId, last: LogId) {
        let mut state = self.state.lock();
        let known = state.nodes.entry(node).or_default();
        known.may_lack_snapshot &= last.index <= known.snapshot.index;
        known.snapshot = std::cmp::max_by_key(known.snapshot, last, |id| id.index);
    }

    /// Checks that the recovered snapshot is at least as new as the last durable one.
    pub(super) fn snapshot_recovered(&self, node: NodeId, last: Option<LogId>) {
        let kept = self
            .state
            .lock()
            .nodes
            .get(&node)
            .filter(|it| !it.may_lack_snapshot)
            .map_or(LogId::ZERO, |it| it.snapshot);
        self.report(ensure(last.unwrap_or_default().index >= kept.index, FLUSHED_IS_KEPT, || {
            format!("n{node} had a durable snapshot that ends at {kept}, but recovered {last:?}")
        }));
        self.snapshot_stored(node, last.unwrap_or_default());
    }
}

impl NodeState {
    /// Returns whether the recovered log was repaired. A repaired log may lack acknowledged entries.
    fn is_repaired(&self, found: &Kept) -> bool {
        let fence = found.hard_state.fence;
        fence.is_some() && fence != self.disk.hard_state.fence && !self.storing.contains(&found.hard_state)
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
        let covered = if self.is_damaged { self.purged() } else { self.disk.purged() };
        ensure(purged.index <= self.purging.max(covered.index), FLUSHED_IS_KEPT, || {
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
        let builds = self.builds.lock();
        let could_apply = |id: &NodeId| builds.get(id) >= Some(&version);
        let old = membership.nodes().find(|id| !membership.is_witness(*id) && !could_apply(id));
        ensure(old.is_none(), VERSIONS, || {
            let old = old.unwrap_or_default();
            format!("version {version} is in force after {}, but node {old} was not upgraded", entry.id)
        })
    }

    fn count_input(&mut self, id: NodeId, input: &Input) {
        match input {
            Input::Read { id: read } | Input::LeaseRead { id: read } => {
                self.invariants.begin_read(id, *read);
                self.applied_before_read.insert((id, *read), self.applied);
            }
            Input::ApplyBegun { .. } => self.leaders_apply_first = true,
            Input::Applied { index } => self.applied = self.applied.max(*index),
            Input::SnapshotTaken { .. } => self.coverage.note(coverage::SNAPSHOTS, 1),
            Input::PlannedTransfer { .. } => self.coverage.note(coverage::PLANNED_TRANSFERS, 1),
            Input::SnapshotRestored { .. } => {
                self.coverage.note(coverage::INSTALLED, 1);
                let known = self.nodes.entry(id).or_default();
                known.applied = known.restoring;
                if std::mem::take(&mut known.has_failed) {
                    self.invariants.drop_unapplied(id, known.applied.index);
                }
            }
            Input::ApplyFailed { failure } => {
                // The state machine drops its pending entries, and gets them again after a skip.
                let (known, last) = (self.nodes.entry(id).or_default(), failure.index().previous());
                (known.applied, known.has_failed) = (known.written.id_at(last).unwrap_or_default(), true);
                self.invariants.drop_unapplied(id, last);
            }
            Input::StateLost => self.nodes.entry(id).or_default().has_failed = true,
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
                let is_fresh = |read: &&ReadId| {
                    let applied = self.applied_before_read.get(&(id, **read));
                    self.leaders_apply_first && applied.is_some_and(|applied| applied <= read_index)
                };
                let mut others = ids.iter().filter(|read| !is_fresh(read));
                others.try_for_each(|read| invariants.end_read(id, *read, *read_index))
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
        for input in step.inputs {
            if matches!(input, Input::StateLost) {
                self.coverage.note("databases found damaged", 1);
            }
            if let Input::SnapshotFailed { reason } = input {
                return Err(Violation { invariant: SNAPSHOTS_WORK, what: format!("node {id}: {reason}") });
            }
        }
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
        let State { invariants, nodes, former_nodes, unchanged, .. } = self;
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
            let former = former_nodes.iter().filter(|(id, _)| *id == node).map(|(_, former)| former);
            let mut disks = nodes.get(&node).into_iter().chain(former);
            disks.any(|node| node.covers(entry) || lost_behind_fence(node.disk.hard_state, entry))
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
        let outcome = self.0.state.lock().start(raft);
        self.0.report(outcome);
    }

    fn stepped(&self, step: Step<'_>) {
        let outcome = self.0.state.lock().step(step);
        self.0.report(outcome);
    }
}
