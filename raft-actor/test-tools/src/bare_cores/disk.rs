//! The disk and the state machine of a node in a cluster of cores. The state consists of all commands in
//! order, with a comma after each, so the bytes of a snapshot show what it covers.

use std::collections::BTreeMap;

use bytes::Bytes;

use raft_actor::{
    entry::{Entry, LogState, LogWrite, Payload, SnapshotMeta, TermMap},
    membership::Membership,
    types::{ClusterTime, HardState, LogId, LogIndex, NodeId},
};
use raft_actor_testkit::invariants::{Held, lost_behind_fence};

/// The contents of a node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// The incarnation of the log, or 0 if it has none.
    pub incarnation: u64,
    /// Term and vote.
    pub hard_state: HardState,
    /// The last purged entry.
    pub purged: LogId,
    /// The log entries after `purged`.
    pub entries: Vec<Entry>,
    /// Complete snapshots with their data, by id.
    pub snapshots: BTreeMap<u64, (SnapshotMeta, Bytes)>,
    /// The received part of a snapshot from the leader.
    pub receiving: Option<(SnapshotMeta, Vec<u8>)>,
}

impl Disk {
    /// Returns the log in its present state.
    pub fn log(&self) -> Held<'_> {
        Held { purged: self.purged, entries: &self.entries }
    }

    /// Returns the newest complete snapshot.
    pub fn newest(&self) -> Option<&(SnapshotMeta, Bytes)> {
        self.snapshots.values().max_by_key(|(snapshot, _)| snapshot.last.index)
    }

    /// Returns the log that a node recovers after a restart. If the log does not contain the last entry of
    /// the newest snapshot, the snapshot replaces the log (Raft Figure 13, 7).
    pub fn recovered(&self) -> Held<'_> {
        match self.newest() {
            Some((newest, _)) if !self.log().covers(newest.last) => {
                Held { purged: newest.last, entries: &[] }
            }
            _ => self.log(),
        }
    }

    /// Replaces the log with the result of [`Disk::recovered`] and returns the state for the core.
    pub(super) fn recover(&mut self) -> LogState {
        let Held { purged, entries } = self.recovered();
        (self.purged, self.entries) = (purged, entries.to_vec());
        let terms = TermMap::new(purged);
        let Disk { incarnation, hard_state, .. } = *self;
        let mut state = LogState { incarnation, hard_state, terms, ..LogState::default() };
        self.entries.iter().for_each(|entry| state.push(entry));
        state.tail = self.entries.clone().into();
        state
    }

    /// Returns whether a node with this disk never votes for a candidate that lacks the committed entry.
    pub(super) fn vouches_for(&self, entry: LogId) -> bool {
        self.recovered().covers(entry) || lost_behind_fence(self.hard_state, entry)
    }

    /// Removes the entries from `from` on, even acknowledged ones, and fences the node.
    pub(super) fn damage(&mut self, from: LogIndex) {
        self.entries.truncate(self.place(from));
        self.hard_state = self.hard_state.fenced().unwrap_or(self.hard_state);
    }

    /// Returns the number of entries before `index`.
    fn place(&self, index: LogIndex) -> usize {
        index.previous().0.saturating_sub(self.purged.index.0) as usize
    }

    /// Returns the entries from `first` through `last`, or up to the end of the log. Returns `None` if
    /// `first` was purged.
    pub fn read(&self, first: LogIndex, last: LogIndex) -> Option<Vec<Entry>> {
        let end = self.place(last.next()).min(self.entries.len());
        let is_held = first > self.purged.index;
        is_held.then(|| self.entries.get(self.place(first)..end)).flatten().map(<[Entry]>::to_vec)
    }

    /// Carries out a write.
    pub fn write(&mut self, write: &LogWrite) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some(from) = write.truncate_from {
            self.entries.truncate(self.place(from));
        }
        self.entries.extend(write.entries.iter().cloned());
    }

    /// Applies a group of writes as a crash may leave it: the term and vote of all writes, but only the first
    /// `entries` entries.
    pub(super) fn write_part(&mut self, writes: &[LogWrite], mut entries: usize) {
        let held = writes.iter().rev().find_map(|write| write.hard_state);
        for write in writes {
            if entries == 0 {
                break;
            }
            let count = write.entries.len().min(entries);
            self.write(&LogWrite { entries: write.entries.slice(0, count), ..write.clone() });
            entries = if count < write.entries.len() { 0 } else { entries - count };
        }
        self.hard_state = held.unwrap_or(self.hard_state);
    }

    pub(super) fn purge(&mut self, through: LogId) {
        self.entries.drain(..self.place(through.index.next()).min(self.entries.len()));
        self.purged = through;
    }

    /// Adds the new bytes of a snapshot chunk, unless it leaves a gap. Returns the number of bytes received
    /// so far.
    pub(super) fn receive(&mut self, snapshot: &SnapshotMeta, offset: u64, data: &[u8]) -> u64 {
        let there = self.receiving.take().filter(|(receiving, _)| receiving.id == snapshot.id);
        let (_, mut bytes) = there.unwrap_or_else(|| (snapshot.clone(), Vec::new()));
        if let Some(new) = bytes.len().checked_sub(offset as usize).and_then(|known| data.get(known..)) {
            bytes.extend_from_slice(new);
        }
        let next_offset = bytes.len() as u64;
        self.receiving = Some((snapshot.clone(), bytes));
        next_offset
    }

    /// Adds the received snapshot to the complete snapshots of this disk.
    pub(super) fn adopt(&mut self, snapshot: &SnapshotMeta) {
        if let Some((snapshot, bytes)) = self.receiving.take_if(|(receiving, _)| receiving.id == snapshot.id)
        {
            self.snapshots.insert(snapshot.id, (snapshot, bytes.into()));
        }
    }

    /// Removes all snapshots except the newest one and those in `ids`.
    pub(super) fn retain(&mut self, ids: &[u64]) {
        let newest = self.newest().map(|(newest, _)| newest.id);
        self.snapshots.retain(|id, _| Some(*id) == newest || ids.contains(id));
    }
}

/// Pending work on the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogWork {
    /// Writes to the log.
    Write(LogWrite),
    /// Purges the log through this entry.
    Purge(LogId),
}

/// Pending work on snapshots. It is independent of the work on the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotWork {
    /// Writes a snapshot of the node's own state.
    Take(SnapshotMeta, Bytes),
    /// Stores a chunk of a snapshot from the leader.
    Store(SnapshotMeta, u64, Bytes),
    /// Completes a snapshot from the leader after its last chunk.
    Finish(SnapshotMeta),
}

/// Pending work of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MachineWork {
    /// Applies entries.
    Apply(Vec<Entry>),
    /// Creates a view of the state for a snapshot.
    Take,
    /// Replaces the state with that of a snapshot.
    Restore(SnapshotMeta),
}

/// The state machine of a node in its current run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// The last entry covered by the state at the start of the run, or by the last snapshot restored since.
    pub restored: LogId,
    /// The entries applied since then.
    pub applied: Vec<Entry>,
    /// All commands so far.
    pub state: Vec<u8>,
    membership: (LogId, Membership),
    /// The time of the last entry.
    time: ClusterTime,
}

impl Machine {
    /// Returns the applied entries.
    pub fn log(&self) -> Held<'_> {
        Held { purged: self.restored, entries: &self.applied }
    }

    pub(super) fn apply(&mut self, entries: Vec<Entry>) {
        for entry in &entries {
            self.time = entry.time;
            match &entry.payload {
                Payload::Command(command) => {
                    self.state.extend_from_slice(command);
                    self.state.push(b',');
                }
                Payload::Membership(membership) => self.membership = (entry.id, (**membership).clone()),
                Payload::Noop => {}
            }
        }
        self.applied.extend(entries);
    }

    /// Replaces the whole state with that of a snapshot (Raft Figure 13, 8).
    pub(super) fn restore(&mut self, (snapshot, bytes): &(SnapshotMeta, Bytes)) {
        *self = Machine {
            restored: snapshot.last,
            applied: Vec::new(),
            state: bytes.to_vec(),
            membership: (snapshot.membership_log_id, (*snapshot.membership).clone()),
            time: snapshot.time,
        };
    }

    /// Returns a snapshot of the applied entries. It contains the membership at the last applied entry. A
    /// later membership in the log may never be committed.
    pub(super) fn snapshot(&self, node: NodeId, base: &Membership) -> (SnapshotMeta, Bytes) {
        let last = self.log().last();
        let (membership_log_id, membership) = self.membership.clone();
        let is_base = membership_log_id == LogId::ZERO;
        let membership = Box::new(if is_base { base.clone() } else { membership });
        let without_state = membership.is_witness(node);
        let state = if without_state { Bytes::new() } else { self.state.clone().into() };
        let size_bytes = state.len() as u64;
        // Snapshots of different nodes get different ids even at the same index, because their data may
        // differ.
        let id = last.index.0 * 100 + node.0;
        let time = self.time;
        (SnapshotMeta { id, last, time, membership, membership_log_id, size_bytes, without_state }, state)
    }
}
