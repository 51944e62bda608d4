//! Rules whose situations are too brief for a simulated cluster to reach on purpose.

use bytes::Bytes;

use super::*;
use crate::{
    config::Config,
    core::{Input, LogReader, progress::Progress},
    entry::{Entry, LogState, Payload, SnapshotMeta},
    membership::Membership,
    message::{AppendEntries, InstallSnapshot, Message},
    types::{ClusterTime, HardState, SenderIdentity},
};

fn id(index: u64) -> LogId {
    LogId::new(Term(1), LogIndex(index))
}

fn command(index: u64) -> Entry {
    Entry::new(id(index), Payload::Command(Bytes::new()))
}

fn members() -> Membership {
    Membership::new((1..=3).map(|node| (NodeId(node), format!("node-{node}")))).unwrap()
}

/// The members with a decision at index 4 about the command at index 2.
fn decided(verdict: Verdict) -> Membership {
    let time = ClusterTime(0);
    let failure = ApplyFailure { entry: id(2), time, command: Some(7), reason: String::new() };
    members().with_decision(Some(&Decision::after(&members(), verdict, failure, (LogIndex(4), time))))
}

/// A follower with three commands that are only on its disk.
fn follower() -> Raft {
    let mut state =
        LogState { hard_state: HardState { term: Term(1), ..HardState::default() }, ..LogState::default() };
    (1..=3).for_each(|index| state.push(&command(index)));
    Raft::new(NodeId(1), &Config::default(), 1, Time(0), state, members()).with_snapshots(None)
}

fn receive(raft: &mut Raft, message: Message) -> Vec<Effect> {
    raft.step(Time(0), Input::Receive { from: NodeId(2), identity: SenderIdentity::default(), message })
        .into_iter()
        .collect()
}

fn append(entries: Vec<Entry>, leader_commit: u64) -> AppendEntries {
    let (entries, leader_commit) = (entries.into(), LogIndex(leader_commit));
    AppendEntries {
        term: Term(1),
        prev_log_id: id(3),
        entries,
        leader_commit,
        round: 0,
        match_index: LogIndex(0),
    }
}

#[test]
fn a_hold_that_arrives_during_a_disk_read_keeps_its_command_from_the_state_machine() {
    let mut raft = follower();
    let effects = receive(&mut raft, Message::AppendEntries(append(Vec::new(), 3)));
    assert!(effects.iter().any(|it| matches!(it, Effect::ReadLog { last: LogIndex(3), .. })), "{effects:?}");
    let hold = Entry::new(id(4), Payload::Membership(decided(Verdict::Held).into()));
    receive(&mut raft, Message::AppendEntries(append(vec![hold], 3)));
    let entries = Vec::from_iter((1..=3).map(command)).into();
    let effects = raft.step(Time(0), Input::LogRead { reader: LogReader::Applier, entries });
    assert!(effects.contains(&Effect::Apply(vec![command(1)].into())), "{effects:?}");
}

#[test]
fn a_snapshot_that_has_skipped_a_command_does_not_commit_it_before_the_decision_arrives() {
    for (membership, commit) in [(members(), 3), (decided(Verdict::Skipped), 0)] {
        let mut raft = follower();
        let snapshot =
            SnapshotMeta { id: 1, last: id(3), membership: membership.into(), ..SnapshotMeta::default() };
        let chunk = InstallSnapshot { term: Term(1), snapshot, offset: 0, data: Bytes::new(), done: true };
        receive(&mut raft, Message::InstallSnapshot(chunk));
        assert_eq!(raft.commit_index(), LogIndex(commit));
    }
}

#[test]
fn a_commit_that_was_sent_before_the_first_response_may_have_reached_another_disk() {
    let mut peer = Progress::default();
    peer.sent(&append(Vec::new(), 2), Time(0));
    peer.answer_round(0, 9);
    peer.sent(&append(Vec::new(), 3), Time(0));
    assert_eq!([2, 3].map(|index| peer.only_disk_told(LogIndex(index))), [0, 9]);
}
