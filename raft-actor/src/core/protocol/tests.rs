//! Rules whose situations are too brief for a simulated cluster to reach on purpose.

use bytes::Bytes;

use super::{Action, Protocol, log::Cut};
use crate::{
    core::{Effect, Input, LogReader},
    model::{
        config::Config,
        entry::{Entry, LogState, Payload, SnapshotMeta},
        membership::{
            Membership, MembershipChange,
            decision::{ApplyFailure, Decision, Verdict},
        },
        message::{
            AppendEntries, AppendEntriesReply, AppendOutcome, InstallSnapshot, Message, RequestVoteReply,
        },
        types::{ClusterTime, HardState, LogId, LogIndex, NodeId, SenderIdentity, Term, Time},
    },
};

impl Protocol {
    fn step(&mut self, now: Time, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.begin_step(now, &mut effects);
        self.handle(input);
        self.decide(true);
        self.end_step(&mut effects);
        effects
    }
}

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
fn follower() -> Protocol {
    let mut state =
        LogState { hard_state: HardState { term: Term(1), ..HardState::default() }, ..LogState::default() };
    (1..=3).for_each(|index| state.push(&command(index)));
    let config = Config { skip_panics: Some(true), ..Config::default() };
    Protocol::new(NodeId(1), &config, 1, Time(0), state, members()).with_snapshots(None)
}

fn receive(raft: &mut Protocol, message: Message) -> Vec<Effect> {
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
fn a_committed_hold_keeps_its_command_from_the_state_machine_until_the_next_leader_releases_it() {
    let mut raft = follower();
    let hold = Entry::new(id(4), Payload::Membership(decided(Verdict::Held).into()));
    receive(&mut raft, Message::AppendEntries(append(vec![hold], 4)));
    flush(&mut raft);
    assert_eq!(raft.last_applicable(), LogIndex(1));
    elect(&mut raft);
    acknowledge(&mut raft);
    acknowledge(&mut raft);
    assert_eq!(raft.membership().decision().unwrap().verdict, Verdict::Released);
    assert_eq!(raft.last_applicable(), LogIndex(u64::MAX));
}

#[test]
fn a_node_passes_a_skipped_command_only_once_the_decision_is_on_its_disk() {
    let mut raft = follower();
    let skip = Entry::new(id(4), Payload::Membership(decided(Verdict::Skipped).into()));
    receive(&mut raft, Message::AppendEntries(append(vec![skip], 4)));
    assert_eq!(raft.last_applicable(), LogIndex(1));
    flush(&mut raft);
    assert_eq!(raft.last_applicable(), LogIndex(u64::MAX));
}

#[test]
fn a_node_that_waits_for_the_flush_of_a_skip_asks_for_no_snapshot_after_it() {
    let mut raft = follower();
    let (time, reason) = (ClusterTime(0), String::new());
    raft.apply_failed(ApplyFailure { entry: id(2), time, command: Some(7), reason });
    raft.state_rebuilt(false);
    let skip = Entry::new(id(4), Payload::Membership(decided(Verdict::Skipped).into()));
    receive(&mut raft, Message::AppendEntries(append(vec![skip], 4)));
    assert_eq!(raft.readiness().needs_snapshot, Some(LogIndex(2)));
    flush(&mut raft);
    assert!(raft.readiness().is_behind());
}

#[test]
fn a_removed_node_applies_no_later_command() {
    let mut raft = follower();
    let others = Membership::new((2..=3).map(|node| (NodeId(node), format!("node-{node}")))).unwrap();
    let entries = vec![Entry::new(id(4), Payload::Membership(others.into())), command(5)];
    receive(&mut raft, Message::AppendEntries(append(entries, 5)));
    assert_eq!(raft.last_applicable(), LogIndex(4));
}

#[test]
fn a_report_admits_that_an_earlier_run_may_have_applied_stored_or_lost_entries() {
    let mut raft = follower();
    assert_eq!(raft.last_touched(), id(3));
    raft.hard_state = raft.hard_state.fenced().unwrap();
    follow_term(&mut raft, 3);
    assert!(raft.fence().is_none() && raft.last_touched() > id(99));
}

fn flush(raft: &mut Protocol) {
    while !raft.log.is_idle() {
        raft.step(Time(0), Input::Flushed { sequence: raft.log.flushed_sequence() + 1 });
    }
}

fn follow_term(raft: &mut Protocol, term: u64) {
    let entries = vec![Entry::new(LogId::new(Term(term), LogIndex(4)), Payload::Noop)];
    receive(raft, Message::AppendEntries(AppendEntries { term: Term(term), ..append(entries, 0) }));
    flush(raft);
}

fn elect(raft: &mut Protocol) {
    raft.start_election(true);
    raft.step(Time(0), Input::Tick);
    flush(raft);
    let vote = RequestVoteReply { term: raft.term(), vote_granted: true, pre_vote: false };
    receive(raft, Message::RequestVoteReply(vote));
    assert!(raft.leadership().is_some());
}

/// Commits the whole log of a leader.
fn acknowledge(raft: &mut Protocol) {
    flush(raft);
    let (term, outcome) = (raft.term(), AppendOutcome::Matched { match_index: raft.log.last().index });
    let reply = AppendEntriesReply { term, round: 0, fenced: false, readiness: raft.readiness(), outcome };
    receive(raft, Message::AppendEntriesReply(reply));
}

/// These bytes are a stored format: the tag, the length, and the map from terms to bounds.
#[test]
fn a_skip_needs_a_lower_bound_for_each_term_since_its_command() {
    for (handover, doubt) in [
        (&[1, 18, 5, 2, 1, 1, 3, 1][..], None),
        (&[1, 18, 5, 2, 1, 2, 3, 1], Some(Term(1))),
        (&[1, 18, 3, 1, 1, 1], Some(Term(3))),
        (&[1, 18, 3, 1, 3, 1], Some(Term(1))),
    ] {
        let mut raft = follower().with_handover(handover);
        assert_eq!(raft.handover().unwrap(), handover);
        follow_term(&mut raft, 3);
        elect(&mut raft);
        assert_eq!(raft.term_in_doubt(id(2)), doubt);
        raft.commit_to(LogIndex(2));
        assert!(raft.term_in_doubt(id(2)).is_some());
    }
}

#[test]
fn a_leader_applies_first_only_after_it_has_committed_in_its_term() {
    let mut raft = follower();
    elect(&mut raft);
    acknowledge(&mut raft);
    raft.step(Time(0), Input::StepDown);
    elect(&mut raft);
    assert_eq!((raft.commit_index(), raft.last_applicable()), (LogIndex(4), LogIndex(0)));
    acknowledge(&mut raft);
    assert_eq!(raft.last_applicable(), LogIndex(u64::MAX));
}

#[test]
fn the_read_of_a_follower_covers_earlier_terms_and_all_that_the_leader_has_begun() {
    let mut raft = follower();
    elect(&mut raft);
    raft.step(Time(0), Input::Propose { commands: vec![Bytes::new(); 3] });
    acknowledge(&mut raft);
    assert_eq!(raft.follower_read_index(raft.commit_index()), LogIndex(7));
    for (begun, read_index) in [(0, 4), (6, 6)] {
        raft.step(Time(0), Input::ApplyBegun { index: LogIndex(begun) });
        assert_eq!(raft.follower_read_index(raft.commit_index()), LogIndex(read_index));
    }
}

#[test]
fn entries_repeat_a_commit_index_only_briefly_and_only_for_a_follower_without_clients() {
    let commit_sent = |millis: u64, read_index: u64, forwards: bool| {
        let mut raft = follower();
        elect(&mut raft);
        acknowledge(&mut raft);
        raft.commit_to(LogIndex(4));
        let peer = raft.leadership_mut().unwrap().peers.get_mut(&NodeId(2)).unwrap();
        (peer.read_index, peer.forwarded_at) = (LogIndex(read_index), forwards.then_some(Time(0)));
        let now = Time(0).after(std::time::Duration::from_millis(millis));
        raft.step(now, Input::Propose { commands: vec![Bytes::new()] }).iter().find_map(|it| match it {
            Effect::Send { to: NodeId(2), message: Message::AppendEntries(it) } => Some(it.leader_commit.0),
            _ => None,
        })
    };
    assert_eq!(commit_sent(4, 0, false), Some(0));
    assert_eq!([commit_sent(5, 0, false), commit_sent(4, 4, false), commit_sent(4, 0, true)], [Some(4); 3]);
}

#[test]
fn the_protocol_ignores_an_action_that_breaks_a_rule() {
    let performs = |raft: &mut Protocol, change| {
        let before = raft.last_log_id();
        raft.perform(Action::Change { change, plan: None, text: None });
        raft.last_log_id() > before
    };
    let demote = |node| MembershipChange::new().demote(NodeId(node));
    let mut raft = follower();
    assert!(!performs(&mut raft, demote(3)), "only a leader");
    elect(&mut raft);
    assert!(!performs(&mut raft, demote(3)), "only after a commit in its term");
    acknowledge(&mut raft);
    assert!(!performs(&mut raft, demote(2)), "only if the new voters respond");

    raft.now = Time(0).after(raft.repair_wait());
    let replies = Some((Time(0), raft.now));
    raft.leadership_mut().unwrap().peers.get_mut(&NodeId(3)).unwrap().only_empty = replies;
    assert!(raft.has_lost_disk(NodeId(3)));
    raft.perform(Action::ForgetDisk { node: NodeId(3), text: String::new() });
    assert_eq!(raft.last_log_id().index, LogIndex(4), "a voter keeps its incarnation");

    acknowledge(&mut raft);
    assert!(performs(&mut raft, demote(3)) && raft.membership().is_joint());
    assert!(!performs(&mut raft, demote(2)), "one change at a time");
}

/// A follower with an archive, and with a snapshot of its three entries.
fn archiving(snapshot_bytes: u64) -> Protocol {
    let mut raft = follower().with_archive(true);
    (raft.config.trailing_entries, raft.config.snapshot_bytes) = (0, snapshot_bytes);
    (raft.commit_index, raft.dispatched_index, raft.applied_index) = (LogIndex(3), LogIndex(3), LogIndex(3));
    let snapshot = SnapshotMeta { last: id(3), membership: Box::new(members()), ..SnapshotMeta::default() };
    raft.step(Time(0), Input::SnapshotTaken { snapshot });
    raft
}

#[test]
fn the_log_waits_for_the_archive_only_while_there_is_room() {
    let purged_after = |snapshot_bytes: u64, input: Input| {
        let mut raft = archiving(snapshot_bytes);
        raft.step(Time(0), input);
        raft.log.purged().index.0
    };
    let (small, large) = (1 << 10, 256 << 20);
    assert_eq!(purged_after(large, Input::Archived { through: LogIndex(2) }), 2);
    assert_eq!(purged_after(large, Input::DropTrailing { through: LogIndex(3) }), 3);
    assert_eq!(purged_after(large, Input::FreeSpace { free_bytes: 1000, log_bytes: 9000 }), 3);
    assert_eq!([1 << 30, 2 << 30].map(|bytes| purged_after(large, Input::LogSize { bytes })), [0, 3]);
    assert_eq!([60 << 20, 70 << 20].map(|bytes| purged_after(small, Input::LogSize { bytes })), [0, 3]);
}

#[test]
#[should_panic(expected = "a snapshot contradicts entry 2, which is committed (through 2)")]
fn a_snapshot_replaces_no_log_that_is_committed_as_far() {
    follower().log.truncate(Cut::AllForSnapshot(LogIndex(2)), LogIndex(2));
}

#[test]
#[cfg(debug_assertions)]
fn a_step_ends_with_a_check_of_the_indexes() {
    let mistakes: [fn(&mut Protocol); 3] = [
        |raft| raft.commit_index = LogIndex(9),
        |raft| raft.applied_index = LogIndex(9),
        |raft| raft.leader_first.cleared = LogIndex(9),
    ];
    for mistake in mistakes {
        let step = || {
            let mut raft = follower();
            mistake(&mut raft);
            raft.step(Time(1), Input::Tick)
        };
        let panic = std::panic::catch_unwind(step).unwrap_err();
        assert!(panic.downcast_ref::<String>().unwrap().contains("out of order"));
    }
}
