//! A bounded exhaustive search. It tries every order in which the real cores of a small cluster can act, up
//! to a given depth.
//!
//! In each state, any message in flight can be delivered next, so messages can overtake each other, and any
//! disk can complete its oldest write. Within the [`Bounds`], election timeouts can also expire on any node,
//! leaders can send heartbeats, clients can propose and read, nodes can crash, and messages can be lost or
//! duplicated. Time is abstract: a timeout is an action, and it also makes all followers lose contact with
//! their leader. The search skips states that it has already visited. It recognizes them by a 64-bit hash of
//! the whole cluster and of the history that the invariants keep. All
//! [invariants](raft_actor_testkit::invariants) are checked after every step.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Debug, Write},
    hash::Hasher,
    rc::Rc,
    time::Duration,
};

use super::bare_cores::{BareCores, Event};
use fnv::FnvHasher;
use raft_actor::{
    config::Config,
    core::{Effect, Input},
    membership::Membership,
    message::ReadId,
    types::{NodeId, Role, Term},
};
use raft_actor_testkit::invariants::Violation;

/// Limits of a search: which actions it tries, and how often.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The number of nodes. All of them are voters.
    pub nodes: u64,
    /// The maximum number of consecutive actions.
    pub depth: usize,
    /// Whether the search starts with node 1 as the leader of term 1 and an idle cluster. Otherwise, it
    /// starts without a leader.
    pub elected: bool,
    /// The maximum number of election timeouts.
    pub timeouts: u8,
    /// The maximum number of heartbeat rounds that leaders send because time has passed.
    pub heartbeats: u8,
    /// The maximum number of commands that clients propose to leaders.
    pub proposals: u8,
    /// The maximum number of reads that clients start on leaders.
    pub reads: u8,
    /// The maximum number of crashes. A crashed node can restart at any time.
    pub crashes: u8,
    /// The maximum number of lost messages.
    pub drops: u8,
    /// The maximum number of duplicated messages.
    pub duplicates: u8,
    /// Whether a crash erases the node's disk. Raft does not tolerate this, so it serves to test the search
    /// itself.
    pub forgetful: bool,
}

/// The results of a search.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of different states.
    pub states: usize,
    /// The number of steps, including those that led to a known state.
    pub steps: usize,
    /// The maximum number of committed entries in one state, including the first entry of each new leader.
    pub committed_max: usize,
    /// The number of completed reads.
    pub reads_ready: usize,
    /// The highest term that had a leader.
    pub term_max: Term,
    /// The shortest sequence of actions that breaks an invariant, if there is one.
    pub violation: Option<(Vec<String>, Violation)>,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Deliver(usize),
    Drop(usize),
    Duplicate(usize),
    Flush(NodeId),
    Timeout(NodeId),
    Heartbeat(NodeId),
    Propose(NodeId),
    Read(NodeId),
    Crash(NodeId),
    /// A crash during the pending writes. Afterwards, the disk contains their term and vote, but none of
    /// their entries.
    Tear(NodeId),
    Restart(NodeId),
    /// The next of the further inputs.
    Input(NodeId),
}

/// The sequence of actions that led to a state, newest first.
struct Way {
    action: String,
    before: Option<Rc<Way>>,
}

#[derive(Clone)]
struct State {
    cores: BareCores,
    left: Bounds,
    /// The further inputs that no node has received yet, the next one last.
    inputs: Vec<Input>,
    /// A hash per node, so that each step has to hash only the node that changed.
    digests: BTreeMap<NodeId, u64>,
    way: Option<Rc<Way>>,
}

/// A hash of the `Debug` output of a value. It is the same in every run.
struct Digest(FnvHasher);

impl Write for Digest {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}

fn digest(value: &impl Debug) -> u64 {
    let mut digest = Digest(FnvHasher::default());
    // Writing to a hash cannot fail.
    let _ = write!(digest, "{value:?}");
    digest.0.finish()
}

/// Searches all states within `bounds`, in order of their depth, and stops at the first broken invariant.
pub fn search(bounds: Bounds) -> Result<Report, Violation> {
    search_with(bounds, &[])
}

/// Like [`search`], with further inputs. They occur in this order, each at any time and on any node.
pub fn search_with(bounds: Bounds, inputs: &[Input]) -> Result<Report, Violation> {
    let mut report = Report::default();
    let start = State { inputs: inputs.iter().rev().cloned().collect(), ..State::start(bounds)? };
    let mut seen = BTreeSet::from([start.hash()]);
    let mut level = vec![start];
    for _ in 0..bounds.depth {
        let mut next = Vec::new();
        for state in &level {
            for action in state.actions() {
                report.steps += 1;
                let mut after = state.clone();
                if let Err(violation) = after.act(action, &mut report) {
                    // The search goes level by level, so no shorter sequence breaks an invariant.
                    report.states = seen.len();
                    report.violation = Some((after.way(), violation));
                    return Ok(report);
                }
                if seen.insert(after.hash()) {
                    next.push(after);
                }
            }
        }
        level = next;
    }
    report.states = seen.len();
    Ok(report)
}

impl State {
    fn start(bounds: Bounds) -> Result<State, Violation> {
        // With these timeouts, followers lose contact with their leader as soon as the clock moves. Only
        // actions move the clock.
        let mut config = Config::default();
        config.self_repair = false;
        config.heartbeat_interval = Duration::from_nanos(1);
        config.election_timeout_min = Duration::from_nanos(1);
        config.election_timeout_max = Duration::from_secs(1 << 32);
        let ids = (1..=bounds.nodes).map(NodeId);
        let members = ids.clone().map(|id| (id, String::new()));
        let base = Membership::new(members)
            .map_err(|error| Violation { invariant: "a cluster has nodes", what: error.to_string() })?;
        let seeds = ids.clone().map(|id| (id, 1)).collect();
        let mut cores = BareCores::new(&base, ids.map(|id| (id, config.clone())).collect(), seeds)?;
        if bounds.elected {
            cores.input(NodeId(1), Input::StartElection)?;
            cores.settle()?;
        }
        cores.events.clear();
        let digests = cores.nodes().iter().map(|(id, node)| (*id, digest(node))).collect();
        Ok(State { cores, left: bounds, inputs: Vec::new(), digests, way: None })
    }

    fn hash(&self) -> u64 {
        let mut wire: Vec<u64> = self.cores.wire.iter().map(digest).collect();
        wire.sort_unstable();
        digest(&(&self.digests, wire, self.cores.now, self.cores.invariants(), self.left, self.inputs.len()))
    }

    fn actions(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        let wire = &self.cores.wire;
        for place in 0..wire.len() {
            if wire[..place].contains(&wire[place]) {
                continue;
            }
            actions.push(Action::Deliver(place));
            actions.extend((self.left.drops > 0).then_some(Action::Drop(place)));
            actions.extend((self.left.duplicates > 0).then_some(Action::Duplicate(place)));
        }
        for (id, node) in self.cores.nodes() {
            let Some(raft) = &node.raft else {
                actions.push(Action::Restart(*id));
                continue;
            };
            let leads = raft.role() == Role::Leader;
            actions.extend((!node.unflushed.is_empty()).then_some(Action::Flush(*id)));
            actions.extend((self.left.timeouts > 0 && !leads).then_some(Action::Timeout(*id)));
            actions.extend((self.left.heartbeats > 0 && leads).then_some(Action::Heartbeat(*id)));
            actions.extend((self.left.proposals > 0 && leads).then_some(Action::Propose(*id)));
            actions.extend((self.left.reads > 0 && leads).then_some(Action::Read(*id)));
            actions.extend((self.left.crashes > 0).then_some(Action::Crash(*id)));
            actions.extend((!self.inputs.is_empty()).then_some(Action::Input(*id)));
            let is_writing = self.left.crashes > 0 && !node.unflushed.is_empty() && !self.left.forgetful;
            actions.extend(is_writing.then_some(Action::Tear(*id)));
        }
        actions
    }

    fn act(&mut self, action: Action, report: &mut Report) -> Result<(), Violation> {
        let description = match action {
            Action::Deliver(place) | Action::Drop(place) | Action::Duplicate(place) => {
                format!("{action:?}: {:?}", self.cores.wire[place])
            }
            Action::Input(_) => format!("{action:?}: {:?}", self.inputs.last()),
            _ => format!("{action:?}"),
        };
        self.way = Some(Rc::new(Way { action: description, before: self.way.take() }));
        let changed = self.carry_out(action)?;
        if let Some(node) = changed.and_then(|id| self.cores.nodes().get(&id)) {
            self.digests.insert(changed.unwrap_or_default(), digest(node));
        }
        for (node, event) in std::mem::take(&mut self.cores.events) {
            let leads = self.cores.raft(node).filter(|raft| raft.role() == Role::Leader);
            report.term_max = report.term_max.max(leads.map_or(Term(0), |raft| raft.term()));
            let is_ready = matches!(event, Event::Did(Effect::ReadReady { .. }));
            report.reads_ready += usize::from(is_ready);
        }
        report.committed_max = report.committed_max.max(self.cores.invariants().committed().len());
        Ok(())
    }

    /// Carries out an action and returns the node that has changed.
    fn carry_out(&mut self, action: Action) -> Result<Option<NodeId>, Violation> {
        let to = |state: &State, place: usize| state.cores.wire[place].to;
        let node = match action {
            Action::Deliver(place) => {
                let node = to(self, place);
                self.cores.deliver(place)?;
                node
            }
            Action::Drop(place) => {
                self.left.drops -= 1;
                self.cores.wire.remove(place);
                return Ok(None);
            }
            Action::Duplicate(place) => {
                self.left.duplicates -= 1;
                let (node, twin) = (to(self, place), self.cores.wire[place].clone());
                self.cores.wire.push(twin);
                self.cores.deliver(place)?;
                node
            }
            Action::Flush(node) => self.cores.flush(node).map(|_| node)?,
            Action::Timeout(node) => {
                self.left.timeouts -= 1;
                self.cores.now = self.cores.now.after(Duration::from_nanos(1));
                self.cores.input(node, Input::StartElection).map(|()| node)?
            }
            Action::Heartbeat(node) => {
                self.left.heartbeats -= 1;
                self.cores.now = self.cores.now.after(Duration::from_nanos(1));
                self.cores.input(node, Input::Tick).map(|()| node)?
            }
            Action::Propose(node) => {
                self.left.proposals -= 1;
                let command = format!("x{}", self.left.proposals);
                self.cores.input(node, Input::Propose { commands: vec![command.into()] }).map(|()| node)?
            }
            Action::Read(node) => {
                self.left.reads -= 1;
                let id = ReadId(u64::from(self.left.reads));
                self.cores.input(node, Input::Read { id }).map(|()| node)?
            }
            Action::Crash(node) => {
                self.left.crashes -= 1;
                self.cores.crash(node);
                if self.left.forgetful {
                    self.cores.wipe(node);
                }
                node
            }
            Action::Tear(node) => {
                self.left.crashes -= 1;
                self.cores.crash_while_writing(node, usize::MAX, 0).map(|()| node)?
            }
            Action::Input(node) => {
                self.cores.inputs(node, Vec::from_iter(self.inputs.pop())).map(|()| node)?
            }
            Action::Restart(node) => self.cores.restart(node).map(|()| node)?,
        };
        Ok(Some(node))
    }

    fn way(&self) -> Vec<String> {
        let mut actions = Vec::new();
        let mut at = self.way.as_ref();
        while let Some(way) = at {
            actions.push(way.action.clone());
            at = way.before.as_ref();
        }
        actions.reverse();
        actions
    }
}
