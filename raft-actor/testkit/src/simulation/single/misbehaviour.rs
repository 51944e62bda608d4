//! Simulates a misbehaving member: for a while, other nodes receive malformed and absurd messages from it.
//! They come in addition to its correct messages, or replace them.
//!
//! # What a cluster must survive
//!
//! The simulation sends only messages that a correct node never sends, and that a receiver can distinguish
//! from correct ones:
//!
//! * terms that no cluster reaches by elections;
//! * entries whose commands cannot be decoded, sometimes followed by a request to start an election;
//! * entries at impossible positions, and positions that no log has;
//! * acknowledgements of entries that do not exist, and replies without a request;
//! * snapshots that cannot be restored.
//!
//! A node may stop because of such a message. It is then restarted, and must continue with its data. When the
//! member behaves correctly again, the cluster must have a leader and all acknowledged writes.
//!
//! # What is left out
//!
//! Raft trusts its members. False messages that look correct can break every implementation:
//!
//! * a vote that the node did not cast;
//! * an acknowledgement of an entry that exists but was not flushed;
//! * an entry that can be applied but contradicts a committed one;
//! * a claim that an uncommitted entry is committed;
//! * a snapshot that can be restored but contains a different state;
//! * with leases, a request to start an election, because such an election does not wait for the end of the
//!   lease.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use super::{
    run::{Run, SimulatedNode},
    state_machine::MonitoredStateMachine,
};
use crate::simulation::{Chance, Workload, faults::Target};
use raft_actor::{
    entry::{Entry, Payload, SnapshotMeta},
    message::{
        AppendEntries, AppendEntriesReply, AppendOutcome, Envelope, ForwardWritesReply, InstallSnapshot,
        InstallSnapshotReply, Message, ReadId, ReadIndex, ReadIndexReply, Readiness, RequestVote,
        RequestVoteReply, TimeoutNow,
    },
    runtime::timeout,
    sessions::Sessions,
    state_machine::{BatchStateMachine, Records},
    status::Status,
    types::{ClusterTime, GroupId, LogId, LogIndex, NodeId, SenderIdentity, Term},
};

/// For how long after the last bad message a node may still stop because of it.
const DELAYED_EFFECT_MAX: Duration = Duration::from_secs(10);

/// More entries than any simulated log has.
const FAR: u64 = 1_000_000_000;

/// The messages of a misbehaving member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::simulation) enum BadMessages {
    FarTerms,
    UndecodableCommands,
    ImpossibleEntries,
    AbsurdReplies,
    UnreadableSnapshots,
}

impl BadMessages {
    pub(in crate::simulation) const ALL: [BadMessages; 5] = [
        BadMessages::FarTerms,
        BadMessages::UndecodableCommands,
        BadMessages::ImpossibleEntries,
        BadMessages::AbsurdReplies,
        BadMessages::UnreadableSnapshots,
    ];

    /// Returns a human-readable name.
    pub(in crate::simulation) fn name(self) -> &'static str {
        match self {
            BadMessages::FarTerms => "terms far ahead",
            BadMessages::UndecodableCommands => "commands that cannot be decoded",
            BadMessages::ImpossibleEntries => "entries at impossible positions",
            BadMessages::AbsurdReplies => "absurd replies",
            BadMessages::UnreadableSnapshots => "snapshots that cannot be restored",
        }
    }
}

impl<W: Workload> Run<W> {
    /// Makes a member misbehave. If `is_silent` is true, its correct messages are lost during this time.
    pub(super) async fn misbehave(
        self: &Arc<Self>,
        target: Target,
        kind: BadMessages,
        is_silent: bool,
        lasts: Duration,
    ) -> Option<()> {
        let from = self.pick_id(target)?;
        let others: Vec<_> = self.ids().into_keys().filter(|id| *id != from).collect();
        if is_silent {
            others.iter().for_each(|other| self.network.cut(from, *other));
        }
        let mut chance = Chance::stream(target, kind.name(), 0);
        let end = self.runtime.now().after(lasts);
        while self.runtime.now() < end {
            let (is_for_all, only) = (chance.once_in(2), chance.number());
            let targets = self.running().into_iter().filter(|node| node.id() != from);
            let targets: Vec<_> = match is_for_all {
                true => targets.collect(),
                false => self.pick_running(only).filter(|node| node.id() != from).into_iter().collect(),
            };
            for node in targets {
                self.send_bad_messages(from, &node, kind, &mut chance).await;
            }
            self.sleep(chance.millis(1, 300)).await;
        }
        others.iter().for_each(|other| self.network.repair(from, *other));
        Some(())
    }

    async fn send_bad_messages(
        &self,
        from: NodeId,
        node: &SimulatedNode<W>,
        kind: BadMessages,
        chance: &mut Chance,
    ) {
        // A paused node does not return its status.
        let Some(status) = timeout(&*self.runtime, Duration::from_secs(1), node.status()).await else {
            return;
        };
        self.bad_messages_until.fetch_max(self.runtime.now().after(DELAYED_EFFECT_MAX).0, Ordering::Relaxed);
        for messages in self.forge(&status, kind, chance) {
            let envelope = |message| Envelope {
                group: GroupId(0),
                from,
                to: status.id,
                identity: SenderIdentity::default(),
                message,
            };
            node.inbox().deliver(messages.into_iter().map(envelope).collect());
            self.sleep(chance.millis(0, 20)).await;
        }
    }

    /// Creates batches of messages for a node with this status.
    fn forge(&self, status: &Status, kind: BadMessages, chance: &mut Chance) -> Vec<Vec<Message>> {
        match kind {
            BadMessages::FarTerms => vec![far_terms(status, chance)],
            BadMessages::UndecodableCommands => self.undecodable_commands(status, chance),
            BadMessages::ImpossibleEntries => vec![vec![impossible_entries(status, chance)]],
            BadMessages::AbsurdReplies => vec![vec![absurd_reply(status, chance)]],
            BadMessages::UnreadableSnapshots => {
                let snapshot = self.unreadable_snapshot(status, chance);
                // The first messages only make the receiver store the new term. After that, it accepts the
                // snapshot.
                vec![vec![snapshot]; 5]
            }
        }
    }

    fn undecodable_commands(&self, status: &Status, chance: &mut Chance) -> Vec<Vec<Message>> {
        if status.last_log_id.index > status.commit_index {
            // The message also claims that the logs match up to this entry. That is certain only if the entry
            // is committed.
            return Vec::new();
        }
        let term = status.term.next().unwrap_or_default();
        let mut last = status.last_log_id;
        let mut entries = Vec::new();
        for _ in 0..=chance.below(3) {
            let mut command = noise(chance);
            while MonitoredStateMachine::<W>::decode_command(&command).is_ok() {
                command = noise(chance);
            }
            last = LogId::new(term, last.index.next());
            entries.push(Entry::new(last, Payload::Command(command)));
        }
        let append = AppendEntries {
            term,
            prev_log_id: status.last_log_id,
            entries: entries.into(),
            leader_commit: LogIndex(*chance.pick(&[0, last.index.0, u64::MAX])),
            round: 0,
            match_index: LogIndex(*chance.pick(&[0, last.index.0 + FAR, u64::MAX])),
        };
        let mut batches = vec![vec![Message::AppendEntries(append)]];
        if !self.config.lease_reads {
            batches.push(vec![Message::TimeoutNow(TimeoutNow { term })]);
        }
        batches
    }

    fn unreadable_snapshot(&self, status: &Status, chance: &mut Chance) -> Message {
        let mut data = noise(chance);
        let is_readable = |data: &Bytes| {
            let mut machine = Sessions::new(self.simulation.workload.machine());
            machine.restore(&Records::new(), &mut data.get(8..).unwrap_or_default()).is_ok()
        };
        while is_readable(&data) {
            data = noise(chance);
        }
        let term = status.term.next().unwrap_or_default();
        let mut snapshot = SnapshotMeta {
            id: chance.number(),
            last: LogId::new(term, LogIndex(status.last_log_id.index.0 + FAR)),
            time: ClusterTime(chance.number()),
            membership: Box::new(status.membership.clone()),
            membership_log_id: status.membership_log_id,
            size_bytes: data.len() as u64,
            without_state: false,
        };
        match chance.below(10) {
            0 => snapshot.size_bytes = 1 << 63,
            1 => snapshot.without_state = true,
            2 => snapshot.last.index = LogIndex(u64::MAX - 1),
            3 => snapshot.membership = Box::default(),
            _ => {}
        }
        Message::InstallSnapshot(InstallSnapshot { term, snapshot, offset: 0, data, done: true })
    }
}

fn absurd_readiness(chance: &mut Chance) -> Readiness {
    let needs_snapshot = chance.once_in(2).then(|| LogIndex(*chance.pick(&[0, 1, u64::MAX])));
    Readiness { version: *chance.pick(&[0, 1, u32::MAX]), needs_snapshot }
}

/// Returns up to 40 random bytes. The first ones are 0xff, because few formats accept that as a length or a
/// type.
fn noise(chance: &mut Chance) -> Bytes {
    let tail = (0..chance.below(32)).map(|_| chance.number() as u8);
    [0xff; 9].into_iter().chain(tail).collect()
}

/// Creates messages with rising terms, usually in very large steps.
fn far_terms(status: &Status, chance: &mut Chance) -> Vec<Message> {
    let jump = *chance.pick(&[1, 1 << 32, (1 << 32) + 1, 1 << 40, u64::MAX / 2, u64::MAX]);
    let most = u64::MAX - chance.below(2);
    let mut term = status.term.0;
    let count = 1 + chance.below(8);
    let messages = (0..count).map(|_| {
        term = term.saturating_add(jump).min(most);
        message_of(Term(term), chance)
    });
    messages.collect()
}

/// Creates a message that contains nothing useful except its term.
fn message_of(term: Term, chance: &mut Chance) -> Message {
    let (id, is_pre_vote) = (ReadId(chance.number()), chance.once_in(2));
    match chance.below(7) {
        0 => Message::RequestVote(RequestVote {
            term,
            last_log_id: LogId::ZERO,
            pre_vote: is_pre_vote,
            leadership_transfer: chance.once_in(2),
        }),
        1 => Message::RequestVoteReply(RequestVoteReply { term, vote_granted: false, pre_vote: is_pre_vote }),
        2 => Message::ReadIndex(ReadIndex { term, id }),
        3 => Message::ReadIndexReply(ReadIndexReply { term, id, read_index: None }),
        4 => {
            let (snapshot_id, next_offset, installed) = (id.0, 0, false);
            Message::InstallSnapshotReply(InstallSnapshotReply { term, snapshot_id, next_offset, installed })
        }
        _ => {
            let outcome = AppendOutcome::StaleTerm;
            Message::AppendEntriesReply(AppendEntriesReply {
                term,
                round: 0,
                fenced: false,
                readiness: absurd_readiness(chance),
                outcome,
            })
        }
    }
}

/// Creates entries that no log can contain, or entries that follow one that the receiver cannot have.
fn impossible_entries(status: &Status, chance: &mut Chance) -> Message {
    let term = if chance.once_in(2) { status.term } else { status.term.next().unwrap_or_default() };
    let last = status.last_log_id;
    let next = last.index.next();
    let noop = |term, index| Entry::new(LogId::new(term, index), Payload::Noop);
    let beyond = LogIndex(last.index.0 + FAR);
    let (prev_log_id, entries) = match chance.below(6) {
        0 => (last, vec![noop(term, next), noop(term, next.next().next())]),
        1 => (last, vec![noop(Term(term.0 + 1), next)]),
        2 => (last, vec![noop(Term(0), next)]),
        3 => (LogId::new(Term(0), last.index.next()), vec![noop(term, next.next())]),
        4 => (LogId::new(term, LogIndex(u64::MAX)), vec![noop(term, LogIndex(0))]),
        _ => (LogId::new(term, beyond), vec![noop(term, beyond.next())]),
    };
    Message::AppendEntries(AppendEntries {
        term,
        prev_log_id,
        entries: entries.into(),
        leader_commit: LogIndex(u64::MAX),
        round: u64::MAX,
        match_index: LogIndex(*chance.pick(&[0, u64::MAX])),
    })
}

/// Creates a reply without a request, or a reply about entries that do not exist.
fn absurd_reply(status: &Status, chance: &mut Chance) -> Message {
    let term = status.term;
    let beyond = LogIndex(*chance.pick(&[status.last_log_id.index.0 + FAR, u64::MAX - 1, u64::MAX]));
    let readiness = absurd_readiness(chance);
    let answer = |outcome| {
        Message::AppendEntriesReply(AppendEntriesReply {
            term,
            round: u64::MAX,
            fenced: false,
            readiness,
            outcome,
        })
    };
    let id = chance.number();
    match chance.below(6) {
        0 | 1 => answer(AppendOutcome::Matched { match_index: beyond }),
        2 => {
            let (rejected, hint) = (LogId::new(term, beyond), LogId::new(Term(u64::MAX), beyond));
            answer(AppendOutcome::Conflict { rejected, hint })
        }
        3 => Message::ReadIndexReply(ReadIndexReply { term, id: ReadId(id), read_index: Some(beyond) }),
        4 => Message::ForwardWritesReply(ForwardWritesReply { id, results: Vec::new() }),
        _ => Message::InstallSnapshotReply(InstallSnapshotReply {
            term,
            snapshot_id: id,
            next_offset: u64::MAX,
            installed: true,
        }),
    }
}
