use raft_actor::{
    entry::SnapshotMeta,
    events::EventKind,
    membership::{Membership, MembershipChange},
    status::Status,
    types::{LogId, LogIndex, Role},
};

use super::{
    facts::{ELECTION_MS, PAUSE_MS},
    record::EVENTS_MAX,
    *,
};
use crate::NodeStatus;

/// Creates a story from events: their times in milliseconds, their nodes, and what happened.
fn story(events: impl IntoIterator<Item = (u64, u64, EventKind)>) -> Story {
    let mut story = Story::default();
    for (sequence, (time, node, change)) in (1..).zip(events) {
        story.add(ChangeEvent { sequence, time, node: NodeId(node), change });
    }
    story
}

/// Returns the sentences from the earliest to the latest.
fn texts(story: &Story) -> Vec<String> {
    story.sentences().into_iter().rev().map(|sentence| sentence.text).collect()
}

fn members(count: u64) -> Membership {
    Membership::new((1..=count).map(|node| (NodeId(node), format!("10.0.0.{node}:7000"))))
        .expect("a valid list")
}

fn start(time: u64, node: u64, size: u64) -> (u64, u64, EventKind) {
    let mut status = Box::new(Status::from(&NodeStatus::default()));
    status.membership = members(size);
    (time, node, EventKind::Current { status, unreachable: BTreeSet::new() })
}

fn follows(term: u64, leader: Option<u64>) -> EventKind {
    EventKind::RoleChanged { role: Role::Follower, term: Term(term), leader: leader.map(NodeId) }
}

fn election(time: u64, term: u64, leader: u64, voters: &[u64]) -> Vec<(u64, u64, EventKind)> {
    let mut events = vec![(time, leader, EventKind::ElectionStarted { term: Term(term) })];
    let vote = EventKind::VoteGranted { term: Term(term), candidate: NodeId(leader) };
    events.extend(voters.iter().map(|voter| (time + 5, *voter, vote.clone())));
    let role = EventKind::RoleChanged { role: Role::Leader, term: Term(term), leader: Some(NodeId(leader)) };
    events.push((time + 12, leader, role));
    events.extend(voters.iter().map(|voter| (time + 20, *voter, follows(term, Some(leader)))));
    events
}

/// Node 1 wins term 2 in a cluster of this size, and then `more` happens.
fn after_election(size: u64, more: &[(u64, u64, EventKind)]) -> Story {
    story([vec![start(0, 1, size), start(0, 3, size)], election(1000, 2, 1, &[2, 3]), more.to_vec()].concat())
}

#[test]
fn an_election_follows_its_cause_and_names_the_votes_and_the_time_without_a_leader() {
    let silent_for = std::time::Duration::from_millis(900);
    for (sign, span) in [
        (EventKind::PeerDisconnected { peer: NodeId(1) }, 22),
        (EventKind::LeaderSilent { leader: NodeId(1), silent_for }, 922),
    ] {
        let lost = vec![(5290, 3, sign), (5295, 3, follows(2, None))];
        let story = after_election(3, &[lost, election(5300, 3, 3, &[2])].concat());
        let won =
            format!("Node 3 won term 3 with the vote of node 2. The winner had no leader for {span} ms.");
        let first = "Node 1 won term 2 with the votes of nodes 2 and 3.";
        assert_eq!(texts(&story), [first, "Node 3 has lost its leader, node 1.", &won]);
        let Election { previous, lost_by, started, votes, won, .. } =
            story.sentences().remove(0).election.expect("details");
        assert_eq!((previous, lost_by), (Some(NodeId(1)), [NodeId(3)].into()));
        assert_eq!((started, votes, won), (5300, [(NodeId(2), 5305)].into(), 5312));
    }
}

#[test]
fn votes_are_named_only_if_they_are_a_quorum() {
    assert_eq!(texts(&after_election(5, &[])), ["Node 1 won term 2 with the votes of nodes 2 and 3."]);
    let story = after_election(7, &[]);
    assert_eq!(
        (texts(&story), story.sentences().remove(0).election),
        (vec!["Node 1 won term 2.".to_owned()], None)
    );
}

#[test]
fn the_loss_of_a_leader_is_mentioned_unless_it_soon_returns_or_hands_over() {
    let told = |more: &[_]| texts(&after_election(3, more))[1..].to_vec();
    assert_eq!(told(&[(5000, 1, follows(2, None))]), ["Node 1 no longer leads."]);
    let returns = |time| told(&[(5000, 3, follows(2, None)), (time, 3, follows(2, Some(1)))]).len();
    assert_eq!((returns(6000), returns(5000 + ELECTION_MS)), (0, 1));
    let transfer = [vec![(5000, 3, follows(3, None))], election(5010, 3, 3, &[2])].concat();
    assert_eq!(told(&transfer), ["Node 3 won term 3 with the vote of node 2."]);
}

#[test]
fn a_node_that_has_restarted_dates_no_election_and_is_a_gap() {
    let story = story([start(0, 3, 3), start(70_000, 3, 3), (70_100, 3, follows(2, Some(1)))]);
    assert_eq!(texts(&story), ["Node 3 knows node 1 as the leader of term 2."]);
    assert_eq!(story.gaps(), [(NodeId(3), 70_000)].into());
}

#[test]
fn an_outage_ends_under_a_leader_that_never_missed_the_node() {
    let peer = NodeId(2);
    let mut events = vec![(2000, 1, EventKind::PeerUnresponsive { peer })];
    events.extend(election(7000, 3, 3, &[2]));
    events.push((15_000, 3, EventKind::PeerUnresponsive { peer }));
    events.push((16_000, 3, EventKind::PeerResponsive { peer }));
    let expected = [
        "Node 2 does not respond to node 1.",
        "Node 3 won term 3 with the vote of node 2.",
        "Node 2 hears from a leader again.",
        "Node 2 does not respond to node 3.",
        "Node 2 responds to node 3 again after 1.0 s.",
    ];
    assert_eq!(texts(&after_election(3, &events))[1..], expected);
}

#[test]
fn a_short_pause_is_not_mentioned() {
    let pause = |length: u64| {
        let peer = NodeId(3);
        let events = [
            (2000, 1, EventKind::PeerUnresponsive { peer }),
            (2000 + length, 1, EventKind::PeerResponsive { peer }),
        ];
        texts(&after_election(3, &events)).len() - 1
    };
    assert_eq!((pause(PAUSE_MS - 1), pause(PAUSE_MS)), (0, 2));
}

#[test]
fn a_restart_can_repeat_an_event_and_its_number() {
    let mut story = Story::default();
    let event = |time| ChangeEvent { sequence: 1, time, node: NodeId(1), change: EventKind::DiskRecovered };
    assert_eq!([1000, 1001, 9000].map(|time| story.add(event(time))), [true, false, true]);
}

#[test]
fn snapshots_at_the_same_time_share_a_sentence() {
    let snapshot = |time, node, size_bytes| {
        let snapshot = SnapshotMeta { size_bytes, ..SnapshotMeta::default() };
        (time, node, EventKind::SnapshotTaken { snapshot })
    };
    let events = [
        snapshot(1000, 2, 212_000_000),
        snapshot(1500, 1, 212_000_000),
        (2000, 1, EventKind::DiskRecovered),
        snapshot(2100, 3, 4200),
    ];
    let expected = [
        "Nodes 1 and 2 took snapshots.",
        "The disk of node 1 responds again.",
        "Node 3 took a snapshot of 4 KB.",
    ];
    assert_eq!(texts(&story(events)), expected);
}

#[test]
fn only_the_leader_dates_a_change_of_the_members() {
    let added = members(3).apply(&MembershipChange::new().add_learner(NodeId(4), "10.0.0.4:7000"));
    let log_id = LogId { term: Term(2), index: LogIndex(9) };
    let change =
        EventKind::MembershipChanged { log_id, membership: added.expect("a valid change"), is_joint: false };
    let told = |more: &[_]| texts(&after_election(3, more))[1..].to_vec();
    let late = [start(1500, 2, 3), (1600, 2, follows(2, Some(1))), (9000, 2, change.clone())];
    assert_eq!(told(&late), [""; 0]);
    assert_eq!(told(&[(2000, 1, change.clone())]), ["Node 4 was added. It has no vote yet."]);
    let undone = (3000, 1, EventKind::Truncated { from: LogIndex(9), through: LogIndex(9) });
    assert_eq!(
        told(&[(2000, 1, change), undone]),
        ["Node 1 has discarded 1 entry that was never committed."]
    );
}

#[test]
fn a_record_stays_short_and_keeps_the_state_before_its_first_event() {
    let mut events = Vec::from_iter((2000..3000).map(|time| (time, 1, EventKind::DiskRecovered)));
    events.push((4000, 1, EventKind::PeerUnresponsive { peer: NodeId(2) }));
    let story = after_election(3, &events);
    assert_eq!((story.0[&NodeId(1)].events().count(), story.sentences().len()), (EVENTS_MAX, SENTENCES_MAX));
    assert_eq!(story.sentences()[0].text, "Node 2 does not respond to node 1.");
    assert_eq!(story.gaps()[&NodeId(1)], 3001 - EVENTS_MAX as u64);
}

#[test]
fn a_term_whose_winner_has_a_late_clock_is_still_told() {
    let story = after_election(3, &[election(5000, 4, 3, &[2]), election(6500, 3, 4, &[])].concat());
    assert_eq!(texts(&story).last().unwrap(), "Node 4 won term 3.");
}
