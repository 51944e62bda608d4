//! Tests a node with faulty peers. They can send any message at any time, with any numbers in it. The core
//! must keep working, and must not lose anything that it has to remember.

use std::{cell::Cell, collections::VecDeque, time::Duration};

use proptest::{prelude::*, test_runner::TestRunner};
use raft_actor::{
    config::Config,
    core::{Effect, Input, LogReader, Raft},
    entry::{Entries, Entry, LogState, LogWrite, Payload},
    message::{
        AppendEntries, AppendEntriesReply, AppendOutcome, Message, ReadId, ReadIndex, ReadIndexReply,
        Readiness, ReplicatedIndex, RequestVote, RequestVoteReply, TimeoutNow,
    },
    types::{HardState, LogId, LogIndex, NodeId, Role, Term, Time},
};
use raft_actor_testkit::seeds;
use raft_test_tools::bare_cores::Disk;

use super::{ONE, TWO, entry, from, voters};

/// Mostly small numbers, which can do the most harm; sometimes very large ones.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        12 => 0_u64..12,
        1 => (0_u64..3).prop_map(|below| u64::MAX - below),
        1 => Just(1 << 32),
        1 => any::<u64>(),
    ]
}

fn place() -> impl Strategy<Value = LogId> {
    (number(), number()).prop_map(|(term, index)| LogId::new(Term(term), LogIndex(index)))
}

fn payload() -> impl Strategy<Value = Payload> {
    prop_oneof![
        3 => proptest::collection::vec(any::<u8>(), 0..40).prop_map(|bytes| Payload::Command(bytes.into())),
        1 => Just(Payload::Noop),
        1 => (1_u64..5).prop_map(|count| Payload::Membership(Box::new(voters(count)))),
        // The constructors reject an empty membership, but a faulty peer can still send one.
        1 => Just(Payload::Membership(Box::default())),
    ]
}

/// Usually a sequence of entries that a correct leader could send; sometimes an arbitrary one.
fn append() -> BoxedStrategy<AppendEntries> {
    let entries = proptest::collection::vec((0_u64..3, place(), payload()), 0..6);
    (number(), place(), entries, number(), number(), 0_u32..8)
        .prop_map(|(term, prev, parts, commit, round, wild)| {
            let mut last = prev;
            let entries = parts.into_iter().map(|(rise, anywhere, payload)| {
                let next = LogId::new(
                    Term(last.term.0.saturating_add(rise).min(term)),
                    LogIndex(last.index.0.saturating_add(1)),
                );
                last = if wild == 0 { anywhere } else { next };
                Entry::new(last, payload)
            });
            let entries = entries.collect::<Vec<_>>().into();
            AppendEntries {
                term: Term(term),
                prev_log_id: prev,
                entries,
                leader_commit: LogIndex(commit),
                round,
                match_index: LogIndex(0),
            }
        })
        .boxed()
}

fn message() -> BoxedStrategy<Message> {
    let outcome = prop_oneof![
        number().prop_map(|index| AppendOutcome::Matched { match_index: LogIndex(index) }),
        (place(), place()).prop_map(|(rejected, hint)| AppendOutcome::Conflict { rejected, hint }),
        Just(AppendOutcome::StaleTerm),
    ];
    prop_oneof![
        4 => append().prop_map(Message::AppendEntries),
        2 => (number(), number(), outcome).prop_map(|(term, round, outcome)| {
            let (term, readiness) = (Term(term), Readiness { version: 1, needs_snapshot: None });
            Message::AppendEntriesReply(AppendEntriesReply { term, round, fenced: false, readiness, outcome })
        }),
        2 => (number(), place(), any::<bool>(), any::<bool>()).prop_map(
            |(term, last_log_id, pre_vote, leadership_transfer)| {
                let term = Term(term);
                Message::RequestVote(RequestVote { term, last_log_id, pre_vote, leadership_transfer })
            }
        ),
        2 => (number(), any::<bool>(), any::<bool>()).prop_map(|(term, vote_granted, pre_vote)| {
            Message::RequestVoteReply(RequestVoteReply { term: Term(term), vote_granted, pre_vote })
        }),
        1 => number().prop_map(|term| Message::TimeoutNow(TimeoutNow { term: Term(term) })),
        1 => (number(), number()).prop_map(|(term, index)| {
            Message::ReplicatedIndex(ReplicatedIndex { term: Term(term), index: LogIndex(index) })
        }),
        1 => (number(), number()).prop_map(|(term, id)| {
            Message::ReadIndex(ReadIndex { term: Term(term), id: ReadId(id) })
        }),
        1 => (number(), number(), proptest::option::of(number())).prop_map(|(term, id, index)| {
            let read_index = index.map(LogIndex);
            Message::ReadIndexReply(ReadIndexReply { term: Term(term), id: ReadId(id), read_index })
        }),
    ]
    .boxed()
}

/// Something that happens to the node: usually a message from a peer, otherwise a local event.
#[derive(Clone, Debug)]
enum Event {
    Mail(u64, Message),
    /// A message with the node's current term, like a late or unusual answer from a correct peer.
    MailOfNow(u64, Message),
    /// Entries that a leader of the current or a later term could send. They fit the node's own log, and
    /// start `back` entries before its end.
    Fitting {
        later: u64,
        back: u64,
        count: u64,
        uncommitted: u64,
    },
    Flush,
    Wait(u64),
    Win,
    Own(Input),
}

fn event() -> BoxedStrategy<Event> {
    prop_oneof![
        6 => (0_u64..6, message()).prop_map(|(from, message)| Event::Mail(from, message)),
        6 => (2_u64..4, message()).prop_map(|(from, message)| Event::MailOfNow(from, message)),
        4 => (0_u64..2, 0_u64..3, 0_u64..4, 0_u64..4).prop_map(|(later, back, count, uncommitted)| {
            Event::Fitting { later, back, count, uncommitted }
        }),
        6 => Just(Event::Flush),
        2 => (0_u64..700).prop_map(Event::Wait),
        2 => Just(Event::Win),
        1 => Just(Event::Own(Input::StartElection)),
        1 => Just(Event::Own(Input::Propose { commands: vec!["one".into(), "two".into()] })),
        1 => number().prop_map(|id| Event::Own(Input::Read { id: ReadId(id) })),
        1 => proptest::option::of(1_u64..5).prop_map(|to| Event::Own(Input::Transfer { to: to.map(NodeId) })),
        1 => (1_u64..5).prop_map(|peer| Event::Own(Input::PeerDisconnected { peer: NodeId(peer) })),
        1 => (1_u64..5).prop_map(|peer| Event::Own(Input::PeerExited { peer: NodeId(peer) })),
    ]
    .boxed()
}

fn set_term(message: &mut Message, now: Term) {
    match message {
        Message::RequestVote(message) => message.term = now,
        Message::RequestVoteReply(message) => message.term = now,
        Message::AppendEntries(message) => message.term = now,
        Message::AppendEntriesReply(message) => message.term = now,
        Message::TimeoutNow(message) => message.term = now,
        Message::ReplicatedIndex(message) => message.term = now,
        Message::ReadIndex(message) => message.term = now,
        Message::ReadIndexReply(message) => message.term = now,
        _ => {}
    }
}

/// The node under test, and its disk.
struct Target {
    raft: Raft,
    now: Time,
    disk: Disk,
    writes: VecDeque<LogWrite>,
    /// The contents of the disk after all pending writes.
    written: Disk,
    applied: u64,
    truncations: u64,
}

impl Target {
    fn new(terms: &[u64], config: &Config, tail_max: usize) -> Target {
        let term = Term(terms.last().copied().unwrap_or_default());
        let hard_state = HardState { term, voted_for: None, fence: None };
        let entries: Vec<Entry> = terms.iter().zip(1..).map(|(term, index)| entry(*term, index)).collect();
        let mut state = LogState::from_entries(hard_state, entries.clone());
        let skipped = state.tail.len().saturating_sub(tail_max);
        state.tail = state.tail.slice(skipped, state.tail.len());
        let disk = Disk { hard_state, entries, ..Disk::default() };
        let raft = Raft::new(ONE, config, 7, Time(1), state, voters(3));
        let (writes, written) = (VecDeque::new(), disk.clone());
        Target { raft, now: Time(1), disk, writes, written, applied: 0, truncations: 0 }
    }

    /// Returns whether the input causes the only intended panic: a leader contradicts a committed entry.
    fn is_contradiction(&self, input: &Input) -> bool {
        let Input::Receive { message: Message::AppendEntries(append), .. } = input else { return false };
        let raft = &self.raft;
        append.entries.iter().any(|entry| {
            entry.id.index <= raft.commit_index() && raft.term_at(entry.id.index) != Some(entry.id.term)
        })
    }

    fn input(&mut self, input: Input) -> bool {
        if self.is_contradiction(&input) {
            return false;
        }
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            let before = self.raft.clone();
            for effect in self.raft.step(self.now, input) {
                self.carry_out(effect, &mut inputs);
            }
            let raft = &self.raft;
            assert!(raft.term() >= before.term(), "the term never decreases");
            assert!(
                raft.term() > before.term()
                    || before.voted_for().is_none()
                    || raft.voted_for() == before.voted_for(),
                "a vote is final"
            );
            assert!(raft.commit_index() >= before.commit_index(), "the commit index never decreases");
            assert!(raft.commit_index() <= raft.last_log_id().index);
            assert!(raft.flushed_index() <= raft.last_log_id().index);
            assert!(raft.applied_index() <= raft.commit_index());
            assert!(raft.last_log_id().term <= raft.term());
            assert!(raft.deadline() > self.now, "the next tick is in the future");
        }
        true
    }

    fn carry_out(&mut self, effect: Effect, inputs: &mut Vec<Input>) {
        match effect {
            Effect::Write(write) => {
                self.truncations += u64::from(write.truncate_from.is_some());
                self.written.write(&write);
                self.writes.push_back(write);
            }
            Effect::ReadLog { reader, first, last, .. } => {
                let entries = self.written.read(first, last).expect("nothing is purged");
                let is_flushed = last.0 as usize <= self.disk.entries.len();
                assert!(is_flushed || reader != LogReader::Applier, "only flushed entries are applied");
                inputs.push(Input::LogRead { reader, entries: entries.into() });
            }
            Effect::Apply(entries) => {
                self.check_applied(&entries);
                inputs.push(Input::Applied { index: LogIndex(self.applied) });
            }
            Effect::Send { message: Message::RequestVoteReply(reply), .. }
                if reply.vote_granted && !reply.pre_vote =>
            {
                assert!(self.disk.hard_state.term >= reply.term, "a vote is flushed before it is sent");
            }
            Effect::Send { message: Message::AppendEntriesReply(reply), .. } => {
                assert!(self.disk.hard_state.term >= reply.term, "a term is flushed before it is sent");
                if let AppendOutcome::Matched { match_index } = reply.outcome {
                    assert!(
                        match_index.0 as usize <= self.disk.entries.len(),
                        "entries are flushed before they are acknowledged"
                    );
                }
            }
            _ => {}
        }
    }

    fn check_applied(&mut self, entries: &Entries) {
        for entry in entries.iter() {
            assert_eq!(entry.id.index.0, self.applied + 1, "each entry is applied once, in order");
            self.applied += 1;
            assert_eq!(
                self.disk.entries[self.applied as usize - 1],
                *entry,
                "an entry is flushed before it is applied"
            );
        }
    }

    fn flush(&mut self) {
        if let Some(write) = self.writes.pop_front() {
            self.disk.write(&write);
            self.input(Input::Flushed { sequence: write.sequence });
        }
    }

    /// Sends the node the votes that it needs to become leader.
    fn win(&mut self) {
        self.input(Input::StartElection);
        let Some(next) = self.raft.term().next() else { return };
        for (term, pre_vote) in [(next, true), (self.raft.term(), false)] {
            while !self.writes.is_empty() {
                self.flush();
            }
            let term = if pre_vote { term } else { self.raft.term() };
            let reply = RequestVoteReply { term, vote_granted: true, pre_vote };
            self.input(from(TWO, Message::RequestVoteReply(reply)));
        }
    }

    fn fitting(&self, later: u64, back: u64, count: u64, uncommitted: u64) -> Message {
        let raft = &self.raft;
        let term = Term(raft.term().0.saturating_add(later));
        let index = LogIndex(raft.last_log_id().index.0.saturating_sub(back));
        let before = raft.term_at(index).unwrap_or_default();
        let entries = (1..=count).map(|offset| {
            Entry::new(LogId::new(term, LogIndex(index.0 + offset)), Payload::Command("fits".into()))
        });
        Message::AppendEntries(AppendEntries {
            term,
            prev_log_id: LogId::new(before, index),
            entries: entries.collect::<Vec<_>>().into(),
            leader_commit: LogIndex((index.0 + count).saturating_sub(uncommitted)),
            round: 0,
            match_index: LogIndex(0),
        })
    }

    fn meet(&mut self, event: Event) -> bool {
        match event {
            Event::Mail(node, message) => self.input(from(NodeId(node), message)),
            Event::MailOfNow(node, mut message) => {
                set_term(&mut message, self.raft.term());
                self.input(from(NodeId(node), message))
            }
            Event::Fitting { later, back, count, uncommitted } => {
                let message = self.fitting(later, back, count, uncommitted);
                self.input(from(TWO, message))
            }
            Event::Flush => {
                self.flush();
                true
            }
            Event::Wait(milliseconds) => {
                self.now = self.now.after(Duration::from_millis(milliseconds));
                self.input(Input::Tick)
            }
            Event::Win => {
                self.win();
                true
            }
            Event::Own(input) => self.input(input),
        }
    }
}

/// Counts what happened during the test.
#[derive(Debug, Default)]
struct Counts {
    leaders: Cell<u64>,
    commits: Cell<u64>,
    truncations: Cell<u64>,
}

fn count(cell: &Cell<u64>, more: u64) {
    cell.set(cell.get() + more);
}

#[test]
fn no_messages_cause_a_panic_or_data_loss() {
    let cases = seeds(80) as u32;
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let mut runner = TestRunner::new(config);
    let terms = proptest::collection::vec(1_u64..4, 0..8);
    let events = proptest::collection::vec(event(), 1..60);
    let counts = Counts::default();
    let outcome = runner.run(&(terms, 0_usize..10, any::<bool>(), events), |given| {
        let (mut terms, tail_max, small, events) = given;
        terms.sort_unstable();
        let mut config = Config::default();
        if small {
            config.append_entries_max = 2;
            config.inflight_max = 1;
            config.log_cache_bytes_max = 0;
        }
        let mut target = Target::new(&terms, &config, tail_max);
        for event in events {
            target.meet(event);
            count(&counts.leaders, u64::from(target.raft.role() == Role::Leader));
        }
        count(&counts.commits, target.applied);
        count(&counts.truncations, target.truncations);
        // The node must still work: after its pending writes are done, it can be elected.
        while !target.writes.is_empty() {
            target.flush();
        }
        if target.raft.term().0 < u64::MAX - 4 && *target.raft.membership() == voters(3) {
            target.now = target.now.after(Duration::from_secs(2));
            target.input(Input::Tick);
            target.win();
            prop_assert_eq!(target.raft.role(), Role::Leader);
        }
        Ok(())
    });
    outcome.expect("the core tolerates all messages");
    println!("{counts:?}");
    let least = [&counts.leaders, &counts.commits, &counts.truncations].map(Cell::get).into_iter().min();
    assert!(least > Some(20), "each event occurs more than 20 times: {counts:?}");
}
