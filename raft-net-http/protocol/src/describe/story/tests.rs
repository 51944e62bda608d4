use raft_actor::{
    entry::SnapshotMeta,
    membership::{Membership, MembershipChange},
    types::{LogIndex, Role},
};

use super::*;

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

fn election(time: u64, term: u64, leader: u64, voters: &[u64]) -> Vec<(u64, u64, EventKind)> {
    let term = Term(term);
    let mut events = vec![(time, leader, EventKind::ElectionStarted { term })];
    let vote = EventKind::VoteGranted { term, candidate: NodeId(leader) };
    events.extend(voters.iter().map(|voter| (time + 5, *voter, vote.clone())));
    let role = EventKind::RoleChanged { role: Role::Leader, term, leader: Some(NodeId(leader)) };
    events.push((time + 12, leader, role));
    events
}

#[test]
fn an_election_names_the_votes_and_the_time_without_a_leader() {
    let mut events = election(1000, 2, 1, &[2, 3]);
    events.push((5000, 2, EventKind::PeerDisconnected { peer: NodeId(1) }));
    events.push((5001, 3, EventKind::PeerDisconnected { peer: NodeId(1) }));
    events.extend(election(5300, 3, 3, &[2]));
    let story = story(events);
    assert_eq!(
        texts(&story),
        [
            "Node 1 won the election with the votes of nodes 2 and 3.",
            "Node 3 won the election with the vote of node 2. There was no leader for 312 ms.",
        ]
    );
    let last = story.sentences().remove(0).election.expect("the sentence is about an election");
    let votes = [(NodeId(2), 5305)].into();
    let (leader, previous) = (NodeId(3), Some(NodeId(1)));
    assert_eq!(last, Election { term: Term(3), leader, previous, started: 5300, votes, won: 5312 });
}

#[test]
fn the_time_without_a_leader_begins_at_the_last_message_of_a_frozen_one() {
    let mut events = election(1000, 2, 1, &[2, 3]);
    let silent_for = std::time::Duration::from_millis(900);
    events.push((5290, 3, EventKind::LeaderSilent { leader: NodeId(1), silent_for }));
    events.push((5290, 3, EventKind::RoleChanged { role: Role::Follower, term: Term(2), leader: None }));
    let soon = [events.clone(), election(5300, 3, 3, &[2])].concat();
    assert!(texts(&story(soon))[1].ends_with("There was no leader for 922 ms."));
    events.push((85_000, 2, EventKind::PeerDisconnected { peer: NodeId(1) }));
    events.extend(election(85_300, 3, 3, &[2]));
    assert_eq!(texts(&story(events))[1], "Node 3 won the election with the vote of node 2.");
}

#[test]
fn the_loss_of_a_leader_is_mentioned_unless_an_election_soon_succeeds() {
    let follows = |leader| EventKind::RoleChanged { role: Role::Follower, term: Term(2), leader };
    let mut events = election(1000, 2, 1, &[2, 3]);
    events.push((1020, 3, follows(Some(NodeId(1)))));
    let lost =
        |node| [events.clone(), vec![(5000, node, follows(None)), (5600, node, follows(None))]].concat();
    assert_eq!(texts(&story(lost(3)))[1..], ["Node 3 has lost its leader, node 1."]);
    assert_eq!(texts(&story(lost(1)))[1..], ["Node 1 no longer leads."]);
    let count = |time| texts(&story([lost(3), election(time, 3, 3, &[2])].concat())).len();
    assert_eq!((count(6000), count(5000 + ELECTION_MS)), (2, 3));
}

#[test]
fn a_leader_that_has_restarted_is_still_known() {
    let mut events = election(1000, 2, 1, &[2, 3]);
    events.retain(|(_, node, _)| *node != 1);
    let follower = EventKind::RoleChanged { role: Role::Follower, term: Term(2), leader: Some(NodeId(1)) };
    events.extend([(1020, 2, follower.clone()), (1021, 3, follower)]);
    assert_eq!(texts(&story(events)), ["Node 1 won the election with the votes of nodes 2 and 3."]);
}

#[test]
fn a_silent_node_is_mentioned_once_until_it_responds() {
    let silent = EventKind::PeerUnresponsive { peer: NodeId(3) };
    let events = [
        (1000, 1, silent.clone()),
        // The next leader misses the node, too.
        (9000, 2, silent),
        (48_000, 2, EventKind::PeerResponsive { peer: NodeId(3) }),
    ];
    assert_eq!(texts(&story(events)), ["Node 3 does not respond.", "Node 3 responds again after 47 s."]);
}

#[test]
fn a_short_pause_is_not_mentioned() {
    let pause = |length| {
        let peer = NodeId(3);
        let events = [EventKind::PeerUnresponsive { peer }, EventKind::PeerResponsive { peer }];
        texts(&story([0, length].into_iter().zip(events).map(|(time, change)| (time, 1, change)))).len()
    };
    assert_eq!((pause(PAUSE_MS - 1), pause(PAUSE_MS)), (0, 2));
}

#[test]
fn events_that_arrive_twice_or_late_do_not_matter() {
    let events = election(1000, 2, 1, &[2]);
    let mut late = story(events.iter().rev().cloned());
    assert_eq!(texts(&late), texts(&story(events.clone())));
    let (time, node, change) = events[0].clone();
    let again = ChangeEvent { sequence: 3, time: time + 1, node: NodeId(node), change };
    assert!(!late.add(again), "the event is known");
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
        "Nodes 1 and 2 took snapshots of 212 MB.",
        "The disk of node 1 responds again.",
        "Node 3 took a snapshot of 4 KB.",
    ];
    assert_eq!(texts(&story(events)), expected);
}

#[test]
fn changes_of_the_members_are_reported_once() {
    let first = Membership::new([1, 2, 3].map(|node| (NodeId(node), format!("10.0.0.{node}:7000"))));
    let first = first.expect("the list is valid");
    let changed = first.apply(&MembershipChange::new().add_learner(NodeId(4), "10.0.0.4:7000"));
    let last = first.apply(&MembershipChange::new().remove(NodeId(3))).expect("the change is valid");
    let list = |index, membership: &Membership| EventKind::MembershipChanged {
        log_id: LogId { term: Term(1), index: LogIndex(index) },
        membership: membership.leave_joint(),
        is_joint: false,
    };
    let changed = list(9, &changed.expect("the change is valid"));
    let events =
        [(0, 1, list(1, &first)), (10, 1, changed.clone()), (11, 2, changed), (20, 1, list(12, &last))];
    let expected = [
        "Node 4 was added. It has no vote yet.",
        "Node 3 was removed from the cluster.",
        "Node 4 was removed from the cluster.",
    ];
    assert_eq!(texts(&story(events)), expected);
}

#[test]
fn a_story_stays_short() {
    let events = (0..5000)
        .map(|time| (time, 1, EventKind::Truncated { from: LogIndex(time), through: LogIndex(time) }));
    let story = story(events);
    assert_eq!((story.0.len(), story.sentences().len()), (EVENTS_MAX, SENTENCES_MAX));
    assert_eq!(story.sentences()[0].text, "Node 1 has discarded 1 entry that was never committed.");
}
