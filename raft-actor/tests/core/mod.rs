//! Tests of the core that scripts can't express: random inputs, random schedules, and single cores whose
//! disk, clock and peers the test plays. `tests/scripts` has all other tests of the core.

mod cache;
mod cluster_time;
mod hostile;
mod identity;
mod leadership;
mod log;
mod membership;
mod schedule;
mod single;
mod snapshots;

use std::collections::BTreeMap;

use raft_actor::{
    config::Config,
    core::{Effect, Input},
    entry::{Entry, Payload},
    membership::{Membership, MembershipChange},
    message::{AppendEntries, Message},
    types::{LogId, LogIndex, NodeId, SenderIdentity, Term},
};
use raft_actor_testkit::invariants::Violation;
use raft_test_tools::bare_cores::{BareCores, Disk, Event};

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

/// Returns a membership with nodes 1 to `count` as voters.
fn voters(count: u64) -> Membership {
    Membership::new((1..=count).map(|id| (NodeId(id), format!("node-{id}"))))
        .expect("the membership is valid")
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

/// Returns an entry whose command contains its log ID.
fn entry(term: u64, index: u64) -> Entry {
    Entry::new(id(term, index), Payload::Command(format!("{index}@{term}").into()))
}

/// Returns an AppendEntries message with these entries after `prev`.
fn append(term: u64, prev_log_id: LogId, entries: Vec<Entry>, leader_commit: u64) -> Message {
    Message::AppendEntries(AppendEntries {
        term: Term(term),
        prev_log_id,
        entries: entries.into(),
        leader_commit: LogIndex(leader_commit),
        round: 0,
        match_index: LogIndex(0),
    })
}

fn from(node: NodeId, message: Message) -> Input {
    Input::Receive { from: node, identity: SenderIdentity::default(), message }
}

#[track_caller]
fn hold<T>(outcome: Result<T, Violation>) -> T {
    outcome.unwrap_or_else(|violation| panic!("{violation}"))
}

/// Starts all members with empty disks.
fn start(members: &Membership, config: &Config) -> BareCores {
    let configs = members.nodes().map(|node| (node, config.clone())).collect();
    hold(BareCores::new(members, configs, BTreeMap::new()))
}

/// Starts node 1 of three. The test plays the other two nodes.
fn start_alone(config: Config, disk: Disk) -> BareCores {
    let mut cores = hold(BareCores::new(&voters(3), BTreeMap::from([(ONE, config)]), BTreeMap::new()));
    hold(cores.place(ONE, disk));
    cores
}

fn elect(cores: &mut BareCores, node: NodeId) {
    hold(cores.input(node, Input::StartElection));
    hold(cores.settle());
    assert_eq!(cores.leader().map(|leader| leader.id()), Some(node));
}

fn propose(cores: &mut BareCores, node: NodeId, command: &str) {
    hold(cores.input(node, Input::Propose { commands: vec![command.to_owned().into()] }));
}

fn change(cores: &mut BareCores, leader: NodeId, id: u64, change: MembershipChange) {
    hold(cores.input(leader, Input::ChangeMembership { id, change }));
}

/// Returns the effects of a node since the last call.
fn effects(cores: &mut BareCores, of: NodeId) -> Vec<Effect> {
    let events = std::mem::take(&mut cores.events).into_iter();
    let effects = events.filter_map(|(node, event)| match event {
        Event::Did(effect) if node == of => Some(effect),
        _ => None,
    });
    effects.collect()
}
