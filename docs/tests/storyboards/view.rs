//! The parts of a run that the pictures show: the nodes with their logs, the messages in flight, and the
//! client.

use std::collections::{BTreeMap, BTreeSet};

use raft_actor::{
    core::Effect,
    entry::{Entry, Payload},
    membership::Membership,
    message::{AppendEntries, AppendOutcome, Message},
    types::{LogId, LogIndex, NodeId, Role},
};
use raft_test_tools::{
    bare_cores::{BareCores, CoreNode, Event},
    script::Frame,
};

use super::machine;

/// A moment of a run, ready to be drawn.
#[derive(Clone, Debug)]
pub(super) struct View {
    pub(super) caption: String,
    pub(super) nodes: BTreeMap<u64, Node>,
    pub(super) flying: Vec<Flying>,
    /// Pairs of nodes without a connection.
    pub(super) cuts: BTreeSet<(u64, u64)>,
    pub(super) client: Option<Exchange>,
    /// The members according to the newest leader's log.
    pub(super) members: Membership,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Follower,
    Learner,
    Candidate,
    Leader,
    Down,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) part: Part,
    pub(super) term: u64,
    pub(super) vote: Option<u64>,
    pub(super) leader: Option<u64>,
    /// The time until the node starts an election, in milliseconds.
    pub(super) wait: u64,
    /// Votes that a candidate has received. 0 during a pre-vote.
    pub(super) votes: usize,
    pub(super) log: Vec<Block>,
    /// The index of the last entry that the node knows to be committed. If the node is down, this is the last
    /// known value.
    commit_index: LogIndex,
    pub(super) state: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Snapshot,
    Writing,
    OnDisk,
    Committed,
    Doomed,
}

/// An entry of a log, or the snapshot at its beginning.
#[derive(Clone, Debug)]
pub(super) struct Block {
    pub(super) kind: Kind,
    pub(super) term: u64,
    /// The text is empty for the first entry of a leader's term.
    pub(super) text: String,
}

/// A message that is in flight, or that was lost because the connection is cut or the receiver is down.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Flying {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) sign: Sign,
    pub(super) is_lost: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Sign {
    Heartbeat,
    /// A request for a vote.
    Ask(&'static str),
    Yes(&'static str),
    No(String),
    /// AppendEntries or a snapshot from a leader.
    Entries(String),
    /// Any other message to a leader, or a message about a read.
    Word(String),
}

/// The request of a client, and the response of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct Exchange {
    pub(super) node: u64,
    pub(super) asks: Option<String>,
    pub(super) answer: Option<String>,
    pub(super) has_failed: bool,
    is_waiting: bool,
    /// The command or the number of the read that the client waits for.
    waits_for: String,
}

/// Returns the view of each frame in a run, in order.
pub(super) fn views(frames: Vec<Frame>) -> Vec<View> {
    let mut views: Vec<View> = Vec::new();
    for frame in frames {
        let before = views.last();
        let client = exchange(&frame, before.and_then(|view| view.client.clone()));
        let view = view(frame, before, client);
        views.push(view);
    }
    let is_total = |node: &Node| node.state.as_ref().is_some_and(|state| state.starts_with("total"));
    if views.iter().any(|view| view.nodes.values().any(is_total)) {
        let nodes = views.iter_mut().flat_map(|view| view.nodes.values_mut());
        for node in nodes.filter(|node| node.part != Part::Down) {
            node.state.get_or_insert_with(|| "total 0".to_owned());
        }
    }
    if let Some(client) = views.iter().find_map(|view| view.client.clone()) {
        let idle = Exchange { node: client.node, ..Exchange::default() };
        for view in &mut views {
            view.client.get_or_insert_with(|| idle.clone());
        }
    }
    views
}

fn view(frame: Frame, before: Option<&View>, client: Option<Exchange>) -> View {
    let cores = &frame.cores;
    let mut flying: Vec<Flying> = Vec::new();
    for mail in &cores.wire {
        flying.extend(sign(cores, mail.to, &mail.message).map(|sign| fly(mail.from, mail.to, sign, false)));
    }
    // If a node has failed, the messages that were in flight to it are lost.
    let is_lost = |from: NodeId, to: NodeId| {
        let has_failed = cores.raft(to).is_none() && !cores.wire.iter().any(|mail| mail.to == to);
        has_failed || cores.is_cut(from, to)
    };
    for (from, event) in &frame.events {
        if let Event::Did(Effect::Send { to, message }) = event
            && is_lost(*from, *to)
            && let Some(sign) = sign(cores, *to, message)
        {
            flying.push(fly(*from, *to, sign, true));
        }
    }
    flying.dedup();
    let ids = || cores.nodes().keys();
    let cuts = ids().flat_map(|one| ids().map(move |other| (*one, *other)));
    let cuts = cuts.filter(|(one, other)| cores.is_cut(*one, *other)).map(|(one, other)| (one.0, other.0));
    let newest = cores.nodes().values().filter_map(|node| node.raft.as_ref()).max_by_key(|raft| {
        let status = raft.status(cores.now);
        (status.role == Role::Leader, status.term, status.membership_log_id)
    });
    let members = newest.map(|raft| raft.status(cores.now).membership).unwrap_or_default();
    let nodes = cores.nodes().iter().map(|(id, node)| {
        let known = before.and_then(|before| before.nodes.get(&id.0));
        (id.0, see(cores, *id, node, &members, known))
    });
    let nodes = nodes.collect();
    View { nodes, flying, cuts: cuts.collect(), client, members, caption: frame.caption }
}

fn fly(from: NodeId, to: NodeId, sign: Sign, is_lost: bool) -> Flying {
    Flying { from: from.0, to: to.0, sign, is_lost }
}

fn see(cores: &BareCores, id: NodeId, node: &CoreNode, members: &Membership, known: Option<&Node>) -> Node {
    let Some(raft) = &node.raft else {
        let held = node.disk.hard_state;
        let (term, vote) = (held.term.0, held.voted_for.map(|node| node.0));
        let commit_index = known.map_or(LogIndex(0), |node| node.commit_index);
        let log = blocks(cores, node, commit_index);
        let (part, leader, wait, votes, state) = (Part::Down, None, 0, 0, None);
        return Node { part, term, vote, leader, wait, votes, log, commit_index, state };
    };
    let status = raft.status(cores.now);
    let part = match status.role {
        Role::Leader => Part::Leader,
        Role::Candidate | Role::PreCandidate => Part::Candidate,
        Role::Follower if members.is_voter(id) => Part::Follower,
        Role::Follower => Part::Learner,
    };
    let is_late = |voter: NodeId| {
        let grants =
            |message: &Message| matches!(message, Message::RequestVoteReply(reply) if reply.vote_granted);
        cores.wire.iter().any(|mail| mail.from == voter && mail.to == id && grants(&mail.message))
    };
    let has_voted = |(voter, node): &(&NodeId, &std::rc::Rc<CoreNode>)| {
        let held = node.written.hard_state;
        **voter == id || held.voted_for == Some(id) && held.term == status.term && !is_late(**voter)
    };
    let votes = match status.role {
        Role::PreCandidate => 0,
        _ => cores.nodes().iter().filter(has_voted).count(),
    };
    Node {
        part,
        term: status.term.0,
        vote: status.voted_for.map(|node| node.0),
        leader: status.leader.map(|node| node.0),
        wait: raft.deadline().since(cores.now).as_millis() as u64,
        votes,
        log: blocks(cores, node, status.commit_index),
        commit_index: status.commit_index,
        state: machine::state(&node.machine.state),
    }
}

/// Returns the log without its first entry, which is the same on all nodes.
fn blocks(cores: &BareCores, node: &CoreNode, commit_index: LogIndex) -> Vec<Block> {
    let mut blocks = Vec::new();
    let purged = node.written.purged;
    if purged != LogId::ZERO {
        let covered = node.disk.newest().map(|(_, state)| machine::commands(state)).unwrap_or_default();
        let text = match covered.as_slice() {
            [] => String::new(),
            [only] => only.clone(),
            [first, .., last] => format!("{first} to {last}"),
        };
        blocks.push(Block { kind: Kind::Snapshot, term: purged.term.0, text });
    }
    for entry in node.written.entries.iter().filter(|entry| entry.id.index > LogIndex(1)) {
        let committed = cores.invariants().committed().get(entry.id.index.0 as usize - 1);
        let kind = if committed.is_some_and(|(committed, _)| *committed != entry.id) {
            Kind::Doomed
        } else if entry.id.index <= commit_index {
            Kind::Committed
        } else if node.disk.log().covers(entry.id) {
            Kind::OnDisk
        } else {
            Kind::Writing
        };
        blocks.push(Block { kind, term: entry.id.term.0, text: text_of(entry) });
    }
    blocks
}

fn text_of(entry: &Entry) -> String {
    match &entry.payload {
        Payload::Command(command) => String::from_utf8_lossy(command).replace(':', " "),
        Payload::Membership(members) if members.is_joint() => "both".to_owned(),
        Payload::Membership(members) if members.learners().is_empty() => "new".to_owned(),
        Payload::Membership(_) => "join".to_owned(),
        Payload::Noop => String::new(),
    }
}

/// Returns how to draw a message, or `None` if the pictures leave it out.
fn sign(cores: &BareCores, to: NodeId, message: &Message) -> Option<Sign> {
    let word = |text: &str| Some(Sign::Word(text.to_owned()));
    match message {
        Message::RequestVote(request) if request.pre_vote => Some(Sign::Ask("win?")),
        Message::RequestVote(_) => Some(Sign::Ask("vote?")),
        Message::RequestVoteReply(reply) if reply.vote_granted => Some(Sign::Yes("yes")),
        Message::RequestVoteReply(_) => Some(Sign::No("no".to_owned())),
        Message::AppendEntries(append) => Some(appended(cores, to, append)),
        Message::AppendEntriesReply(reply) => match reply.outcome {
            AppendOutcome::Matched { .. } => word("ok"),
            AppendOutcome::Conflict { rejected, hint } if hint.index < rejected.index.previous() => {
                Some(Sign::No(format!("up to {}", text_at(cores, hint.index))))
            }
            _ => Some(Sign::No("no".to_owned())),
        },
        Message::InstallSnapshot(_) => Some(Sign::Entries("snapshot".to_owned())),
        Message::InstallSnapshotReply(_) => word("ok"),
        Message::ReadIndex(_) => word("how far?"),
        Message::ReadIndexReply(reply) => match reply.read_index {
            Some(index) => Some(Sign::Word(format!("up to {}", text_at(cores, index)))),
            None => Some(Sign::No("no".to_owned())),
        },
        _ => None,
    }
}

fn appended(cores: &BareCores, to: NodeId, append: &AppendEntries) -> Sign {
    let texts: Vec<String> = append.entries.iter().map(text_of).filter(|text| !text.is_empty()).collect();
    if !texts.is_empty() {
        return Sign::Entries(texts.join(" "));
    }
    if !append.entries.is_empty() {
        return Sign::Entries("I lead".to_owned());
    }
    let previous = append.prev_log_id;
    let is_there = cores.nodes().get(&to).is_none_or(|node| node.written.log().covers(previous));
    if is_there {
        Sign::Heartbeat
    } else {
        Sign::Entries(format!("after {}", text_at(cores, previous.index)))
    }
}

/// Returns the text of the committed entry at `index`.
fn text_at(cores: &BareCores, index: LogIndex) -> String {
    let committed = cores.invariants().committed().get(index.previous().0 as usize);
    committed.and_then(|(id, _)| cores.invariants().known(*id)).map(text_of).unwrap_or_default()
}

/// Returns what the client does in this frame, based on the commands and events since the previous one.
fn exchange(frame: &Frame, before: Option<Exchange>) -> Option<Exchange> {
    let mut client = before.map(|before| Exchange { asks: None, answer: None, has_failed: false, ..before });
    for command in &frame.commands {
        let words: Vec<&str> = command.split_whitespace().collect();
        let [name @ ("propose" | "read" | "state"), node, rest @ ..] = words.as_slice() else { continue };
        let node = node.trim_start_matches('n').parse().unwrap_or_default();
        let waits_for = rest.join(" ");
        let asks = Some(if *name == "propose" { machine::spoken(&waits_for) } else { "x?".to_owned() });
        let answer = (*name == "state").then(|| value(frame, node));
        let is_waiting = answer.is_none();
        client = Some(Exchange { node, asks, answer, has_failed: false, is_waiting, waits_for });
    }
    let mut client = client?;
    if client.is_waiting {
        for (node, event) in frame.events.iter().filter(|(node, _)| node.0 == client.node) {
            let answer = match event {
                Event::Did(Effect::Apply(entries)) => {
                    let is_own = |entry: &Entry| text_of(entry) == client.waits_for.replace(':', " ");
                    entries.iter().any(is_own).then(|| "done".to_owned())
                }
                Event::Did(Effect::ReadReady { .. }) => Some(value(frame, node.0)),
                Event::Did(Effect::ReadFailed { .. }) => Some("error".to_owned()),
                _ => None,
            };
            client.answer = client.answer.or(answer);
        }
        let is_down = frame.cores.raft(NodeId(client.node)).is_none();
        if is_down && client.answer.is_none() {
            (client.answer, client.has_failed) = (Some("no answer".to_owned()), true);
        }
        client.is_waiting = client.answer.is_none();
    }
    Some(client)
}

fn value(frame: &Frame, node: u64) -> String {
    let state = frame.cores.nodes().get(&NodeId(node)).and_then(|node| machine::state(&node.machine.state));
    state.unwrap_or_default()
}
