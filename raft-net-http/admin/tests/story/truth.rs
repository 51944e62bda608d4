//! What has really happened: the steps of each core. The events play no part in it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Range, RangeInclusive},
    sync::{Arc, Mutex},
};

use raft_actor::{
    Config, NodeId,
    core::{Effect, Input, Raft},
    events::EventKind,
    membership::Membership,
    message::Message,
    observer::{Observer, Step},
    types::Time,
};
use raft_actor_protocol::{events::ChangeEvent, internal::story::Sentence};

/// The wall clocks differ by less than this, in milliseconds.
pub(super) const SKEW_MAX: u64 = 40;

/// Nodes share a sentence for this long.
const TOGETHER: u64 = 1000;

/// How many kinds of sentences combine several events.
pub(super) const KINDS: usize = 10;

pub(super) fn milliseconds(time: Time) -> u64 {
    // No span reaches back before the first moment.
    100_000 + time.since(Time(0)).as_millis() as u64
}

/// A core after a step.
#[derive(Clone)]
struct State {
    time: u64,
    term: u64,
    leader: Option<u64>,
    vote: Option<u64>,
    members: Membership,
    /// The senders of the messages in this step, and whether each answers the leader's entries.
    heard: Vec<(u64, bool)>,
}

#[derive(Clone, Default)]
pub(super) struct Truth {
    states: Arc<Mutex<States>>,
    checked: Arc<Mutex<BTreeSet<&'static str>>>,
}

#[derive(Default)]
struct States(BTreeMap<u64, Vec<State>>);

struct Recorder(NodeId, Truth);

impl Observer for Recorder {
    fn started(&self, now: Time, raft: &Raft) {
        self.note(now, &[], &[], raft);
    }

    fn stepped(&self, step: Step<'_>) {
        self.note(step.now, step.inputs, step.effects, step.raft);
    }
}

impl Recorder {
    fn note(&self, now: Time, inputs: &[Input], effects: &[Effect], raft: &Raft) {
        let sender = |input: &Input| match input {
            Input::Receive { from, message, .. } => {
                Some((from.0, matches!(message, Message::AppendEntriesReply(it) if it.term == raft.term())))
            }
            _ => None,
        };
        let last = State {
            time: milliseconds(now),
            term: raft.term().0,
            leader: raft.leader().map(|it| it.0),
            vote: raft.voted_for().map(|it| it.0),
            members: raft.membership().clone(),
            heard: inputs.iter().filter_map(sender).collect(),
        };
        // After a pause, one step can pass through several terms.
        let passed = effects.iter().filter_map(|effect| match effect {
            Effect::RoleChanged { term, leader, .. } => {
                Some(State { term: term.0, leader: leader.map(|it| it.0), vote: None, ..last.clone() })
            }
            _ => None,
        });
        self.1.states.lock().unwrap().0.entry(self.0.0).or_default().extend(passed.chain([last.clone()]));
    }
}

impl Truth {
    pub(super) fn of(&self, node: NodeId) -> Arc<dyn Observer> {
        Arc::new(Recorder(node, self.clone()))
    }

    pub(super) fn checked_kinds(&self) -> BTreeSet<&'static str> {
        self.checked.lock().unwrap().clone()
    }

    /// `events` only confirms the sentences that repeat a single event.
    pub(super) fn check(&self, sentences: &[Sentence], events: &[ChangeEvent]) {
        let states = self.states.lock().unwrap();
        for sentence in sentences {
            let (kind, is_true) = states.judge(sentence, events);
            let all = Vec::from_iter(sentences.iter().map(|it| format!("{} {}", it.time, it.text)));
            assert!(is_true, "{kind}: {sentence:?} is false, in {all:#?}");
            self.checked.lock().unwrap().insert(kind);
        }
    }

    /// With all events, each election and each long outage since the oldest sentence has a sentence.
    pub(super) fn check_nothing_is_omitted(&self, sentences: &[Sentence]) {
        let (states, since) = (self.states.lock().unwrap(), sentences.last().unwrap().time);
        for (node, states) in &states.0 {
            let led = Vec::from_iter(states.iter().filter(|it| it.leader == Some(*node)));
            for term in led.chunk_by(|one, next| one.term == next.term) {
                let won: String = format!("Node {node} won term {}", term[0].term);
                let is_told: bool = sentences.iter().any(|it| it.text.starts_with(&won));
                assert!(is_told || term[0].time <= since, "{won} is missing in {sentences:#?}");
                for peer in term[0].members.nodes().map(|it| it.0) {
                    let replies = Vec::from_iter(term.iter().filter(|it| it.heard.contains(&(peer, true))));
                    let is_outage = |it: &&[&&State; 2]| it[0].time > since && it[1].time > it[0].time + 2000;
                    // A leader that was paused itself has missed nobody.
                    let has_run = |it: &&[&&State; 2]| {
                        term.iter().any(|step| (it[0].time + 1000..it[1].time - 500).contains(&step.time))
                    };
                    for [_, back] in replies.array_windows().filter(is_outage).filter(has_run) {
                        let again: String = format!("Node {peer} responds to node {node} again after");
                        let tells = |it: &Sentence| it.text.starts_with(&again) && it.time >= back.time;
                        assert!(sentences.iter().any(tells), "{again} at {} in {sentences:#?}", back.time);
                    }
                }
            }
        }
    }
}

fn numbers(text: &str) -> Vec<u64> {
    text.split(|it: char| !it.is_ascii_digit()).filter_map(|it| it.parse().ok()).collect()
}

/// Returns the milliseconds that a span such as "1.2 s." can stand for.
fn span(text: &str) -> RangeInclusive<u64> {
    let (amount, unit) = match (&numbers(text)[..], text.ends_with(" ms.")) {
        ([amount], true) => (*amount, 1),
        ([seconds, tenths], _) => (seconds * 10 + tenths, 100),
        (amount, _) => (amount[0], if text.ends_with(" s.") { 1000 } else { 60_000 }),
    };
    amount * unit..=(amount + 1) * unit
}

impl States {
    fn during(&self, node: u64, times: RangeInclusive<u64>) -> Range<usize> {
        let before = |time: u64| self.0[&node].partition_point(|it| it.time < time);
        before(*times.start())..before(times.end() + 1).max(before(*times.start()))
    }

    /// Returns the steps of a node around a time on a wall clock, each with the step before it.
    fn around(&self, node: u64, time: u64, later: u64) -> impl Iterator<Item = &[State; 2]> {
        let (states, Range { start, end }) =
            (&self.0[&node], self.during(node, time - SKEW_MAX..=time + later));
        states[start.saturating_sub(1)..states.len().min(end + 1)].array_windows()
    }

    fn has_reply(&self, leader: u64, peer: u64, times: RangeInclusive<u64>) -> bool {
        let replies = |it: &State| it.leader == Some(leader) && it.heard.contains(&(peer, true));
        self.0[&leader][self.during(leader, times)].iter().any(replies)
    }

    fn judge(&self, Sentence { time, text, .. }: &Sentence, events: &[ChangeEvent]) -> (&'static str, bool) {
        let (time, all) = (*time, numbers(text));
        let (&last, subjects) = all.split_last().unwrap();
        let becomes = |node: u64, later: u64, holds: &dyn Fn(&State, &State) -> bool| {
            self.around(node, time, later).any(|[before, after]| holds(before, after))
        };
        let knows = |leader: u64| {
            let is_led = |it: &State| it.leader == Some(leader) && it.term == last;
            becomes(all[0], 0, &|before, after| is_led(before) || is_led(after))
        };
        let loses =
            |node: &u64| becomes(*node, TOGETHER, &|was, is| was.leader == Some(last) && is.leader.is_none());
        let changes = |holds: fn(&Membership, NodeId) -> bool| {
            let is_made = |node: u64, was: &State, is: &State| {
                is.leader == Some(node) && was.members != is.members && holds(&is.members, NodeId(last))
            };
            ("members", self.0.keys().any(|node| becomes(*node, 0, &|was, is| is_made(*node, was, is))))
        };
        match text {
            _ if text.contains(" won term ") => {
                (if text.contains(" vote") { "votes" } else { "won" }, self.has_won(time, text))
            }
            _ if text.contains(" knows node ") => ("knows", knows(all[1])),
            _ if text.contains(" leads in term ") => ("knows", knows(all[0])),
            _ if text.contains(" no longer leads") => ("stepped down", loses(&last)),
            _ if text.contains(" lost its leader") || text.contains(" lost their leader") => {
                ("lost", subjects.iter().all(loses))
            }
            _ if text.contains(" from a leader again") => {
                ("hears", all.iter().all(|node| becomes(*node, TOGETHER, &|_, is| is.leader.is_some())))
            }
            _ if text.contains(" not respond to ") => {
                let timeout = Config::default().election_timeout_min.as_millis() as u64;
                let misses = |peer: u64, it: &State| {
                    it.leader == Some(last)
                        && !self.has_reply(last, peer, it.time - timeout / 2..=it.time - 1)
                };
                ("silent", subjects.iter().all(|peer| becomes(last, TOGETHER, &|_, is| misses(*peer, is))))
            }
            _ if text.contains(" responds to ") => {
                let silence = text.split_once(" after ").map(|(_, it)| *span(it).start());
                let was_silent = |it: u64| !self.has_reply(all[1], all[0], time - it..=time - TOGETHER / 4);
                let responds: bool = self.has_reply(all[1], all[0], time - TOGETHER / 4..=time);
                ("responds", responds && silence.is_none_or(was_silent))
            }
            _ if text.contains(" was removed") => changes(|it, node| !it.contains(node)),
            _ if text.contains(" is a voter") => changes(|it, node| it.is_voter(node)),
            _ if text.contains(" was added") || text.contains(" is a learner") => {
                changes(|it, node| it.contains(node) && !it.is_voter(node))
            }
            _ if text.contains(" took ") => {
                let is_taken = |it: &&ChangeEvent| matches!(it.change, EventKind::SnapshotTaken { .. });
                let mut nodes = numbers(text.split(" took ").next().unwrap()).into_iter();
                let taken =
                    events.iter().filter(is_taken).filter(|it| (time..time + 10_000).contains(&it.time));
                ("snapshot", nodes.all(|node| taken.clone().any(|it| it.node.0 == node)))
            }
            _ => ("single event", events.iter().any(|it| it.time == time && all.contains(&it.node.0))),
        }
    }

    fn has_won(&self, time: u64, text: &str) -> bool {
        let (text, alone) =
            text.split_once(" The winner had no leader for ").map_or((text, None), |it| (it.0, Some(it.1)));
        let [leader, term, ref voters @ ..] = numbers(text)[..] else { return false };
        let states: &[State] = &self.0[&leader];
        let Some(at) = states.iter().position(|it| it.leader == Some(leader) && it.term == term) else {
            return false;
        };
        let (won, before) = (states[at].time, &states[..at]);
        let has_voted = |node: &u64| self.0[node].iter().any(|it| it.term == term && it.vote == Some(leader));
        let is_quorum: bool =
            states[at - 1].members.has_quorum(|it| it.0 == leader || voters.contains(&it.0));
        // The span begins between the last message of a leader and the step that gives it up.
        let is_true_span = |span: RangeInclusive<u64>| {
            let hears = |it: &&State| it.heard.iter().any(|(from, _)| it.leader == Some(*from));
            let heard: u64 = before.iter().rfind(hears).map_or(0, |it| it.time);
            let led: u64 =
                before.iter().rposition(|it| it.leader.is_some()).map_or(won, |at| states[at + 1].time);
            won - span.start() + 2 >= heard && won - span.end() <= led + 2
        };
        (won..won + SKEW_MAX).contains(&time)
            && (voters.is_empty() || (is_quorum && voters.iter().all(has_voted)))
            && alone.map(span).is_none_or(is_true_span)
    }
}
