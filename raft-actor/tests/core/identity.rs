//! Tests how nodes recognize each other: by their ID, the incarnation of their log, and the genesis of their
//! cluster.

use std::{collections::BTreeMap, time::Duration};

use raft_actor::{
    config::Config,
    core::{Effect, Input},
    entry::{Entry, Payload},
    membership::MembershipChange,
    message::{IdentityMismatch, Message, ReadId, ReadIndex, RequestVote, RequestVoteReply},
    types::{NodeId, Role, SenderIdentity, Term},
};
use raft_test_tools::bare_cores::{BareCores, Disk};

use super::{
    ONE, THREE, TWO, append, change, effects, elect, entry, from, hold, id, propose, start, start_alone,
    voters,
};

/// Starts three nodes whose logs have the incarnations 11, 12 and 13.
fn start_with_incarnations() -> BareCores {
    let mut cores = start(&voters(3), &Config::default());
    for node in [ONE, TWO, THREE] {
        place(&mut cores, node, 10 + node.0);
    }
    cores
}

/// Starts a node with an empty disk of this incarnation.
fn place(cores: &mut BareCores, node: NodeId, incarnation: u64) {
    hold(cores.place(node, Disk { incarnation, ..Disk::default() }));
}

fn pass(cores: &mut BareCores, milliseconds: u64) {
    hold(cores.pass(Duration::from_millis(milliseconds)));
}

/// Returns the incarnations that the leader has recorded.
fn recorded(cores: &BareCores) -> Vec<u64> {
    let leader = cores.leader().expect("there is a leader");
    leader.membership().members().values().map(|member| member.incarnation).collect()
}

fn rejected(effects: Vec<Effect>) -> Vec<IdentityMismatch> {
    let reasons = effects.into_iter().filter_map(|effect| match effect {
        Effect::PeerRejected { reason, .. } => Some(reason),
        _ => None,
    });
    reasons.collect()
}

#[test]
fn the_leader_records_all_members_in_one_entry() {
    let mut cores = start_with_incarnations();
    elect(&mut cores, ONE);
    pass(&mut cores, 1000);
    assert_eq!(recorded(&cores), [11, 12, 13]);
    let entries = &cores.nodes()[&ONE].disk.entries;
    assert_eq!(entries.iter().filter(|entry| matches!(entry.payload, Payload::Membership(_))).count(), 1);
}

#[test]
fn the_leader_waits_for_a_silent_member_for_one_election_timeout() {
    let mut cores = start_with_incarnations();
    cores.crash(THREE);
    elect(&mut cores, ONE);
    pass(&mut cores, 500);
    assert_eq!(recorded(&cores), [0, 0, 0]);
    pass(&mut cores, 200);
    assert_eq!(recorded(&cores), [11, 12, 0]);
    hold(cores.restart(THREE));
    pass(&mut cores, 500);
    assert_eq!(recorded(&cores), [11, 12, 13]);
}

/// The voter may have lost entries, which a candidate without its incarnation can't see.
#[test]
fn with_self_repair_the_vote_of_a_node_that_joins_needs_its_recorded_incarnation() {
    for (genesis, role) in [(0, Role::PreCandidate), (5, Role::Candidate)] {
        let mut config = Config::default();
        config.self_repair = true;
        let mut cores = start(&voters(3).with_genesis(5), &config);
        hold(cores.input(ONE, Input::StartElection));
        let term = cores.raft(ONE).unwrap().term().next().unwrap();
        let message =
            Message::RequestVoteReply(RequestVoteReply { term, vote_granted: true, pre_vote: true });
        let identity = SenderIdentity { incarnation: 12, genesis };
        hold(cores.input(ONE, Input::Receive { from: TWO, identity, message }));
        assert_eq!(cores.raft(ONE).unwrap().role(), role);
    }
}

#[test]
fn with_self_repair_a_denial_of_a_node_that_joins_counts() {
    let mut config = Config::default();
    config.self_repair = true;
    let mut cores = start(&voters(3).with_genesis(5), &config);
    hold(cores.input(ONE, Input::StartElection));
    let term = cores.raft(ONE).unwrap().term();
    for from in [TWO, THREE] {
        let message =
            Message::RequestVoteReply(RequestVoteReply { term, vote_granted: false, pre_vote: true });
        let identity = SenderIdentity { incarnation: 10 + from.0, genesis: 0 };
        hold(cores.input(ONE, Input::Receive { from, identity, message }));
    }
    assert_eq!(cores.raft(ONE).unwrap().role(), Role::Follower);
}

#[test]
fn a_request_from_another_disk_confirms_no_read() {
    for (incarnation, vouches) in [(12, false), (99, false), (99, true)] {
        let mut config = Config::default();
        config.self_repair = true;
        let mut cores = start(&voters(3).with_genesis(5), &config);
        [ONE, TWO, THREE].into_iter().for_each(|node| place(&mut cores, node, 10 + node.0));
        elect(&mut cores, ONE);
        let identity = SenderIdentity { incarnation, genesis: 5 };
        let voucher = Message::IdentityMismatch(IdentityMismatch::ReplacedDisk { node: TWO });
        let request = Message::ReadIndex(ReadIndex { term: cores.raft(ONE).unwrap().term(), id: ReadId(1) });
        for message in vouches.then_some(voucher).into_iter().chain([request]) {
            hold(cores.input(ONE, Input::Receive { from: TWO, identity, message }));
        }
        let is_reply = |it: &Effect| matches!(it, Effect::Send { message: Message::ReadIndexReply(_), .. });
        assert_eq!(effects(&mut cores, ONE).iter().any(is_reply), incarnation == 12);
        hold(cores.settle());
        assert_eq!(effects(&mut cores, ONE).iter().any(is_reply), vouches, "a round confirms the read");
    }
}

#[test]
fn a_change_can_start_while_incarnations_are_being_recorded() {
    let mut cores = start_with_incarnations();
    hold(cores.input(ONE, Input::StartElection));
    while cores.leader().is_none_or(|leader| leader.membership().incarnation(THREE) == 0) {
        [ONE, TWO, THREE].into_iter().for_each(|node| while hold(cores.flush(node)) {});
        hold(cores.deliver(0));
    }
    let leader = cores.leader().expect("there is a leader");
    assert!(leader.commit_index() < leader.membership_log_id().index);
    change(&mut cores, ONE, 1, MembershipChange::new().add_learner(NodeId(4), "d:4"));
    assert!(cores.leader().expect("there is a leader").membership().contains(NodeId(4)));
}

/// The acknowledgements and votes of a node are worthless if it has lost its disk: it has forgotten its vote
/// and its log.
#[test]
fn a_node_with_a_replaced_disk_neither_commits_entries_nor_elects_leaders() {
    let mut cores = start_with_incarnations();
    elect(&mut cores, ONE);
    pass(&mut cores, 1000);
    cores.crash(TWO);
    cores.crash(THREE);
    place(&mut cores, THREE, 99);
    cores.events.clear();
    let committed = cores.leader().expect("there is a leader").commit_index();
    propose(&mut cores, ONE, "x");
    pass(&mut cores, 500);
    assert_eq!(cores.raft(ONE).expect("the node runs").commit_index(), committed);
    let reasons = rejected(effects(&mut cores, ONE));
    assert!(reasons.iter().all(|reason| *reason == IdentityMismatch::ReplacedDisk { node: THREE }));
    assert!(
        (1..=2).contains(&reasons.len()),
        "at most one report is sent per 300 ms: {} in 500 ms",
        reasons.len()
    );

    cores.crash(ONE);
    hold(cores.restart(TWO));
    pass(&mut cores, 5000);
    assert!(cores.leader().is_none(), "nodes 2 and 3 do not elect a leader");
    hold(cores.restart(ONE));
    pass(&mut cores, 2000);
    assert!(cores.leader().expect("nodes 1 and 2 are a majority").commit_index() > committed);
}

#[test]
fn a_member_that_was_removed_and_added_again_gets_a_new_incarnation() {
    let mut cores = start_with_incarnations();
    elect(&mut cores, ONE);
    pass(&mut cores, 1000);
    change(&mut cores, ONE, 1, MembershipChange::new().remove(THREE));
    hold(cores.settle());
    let old = cores.nodes()[&THREE].disk.clone();
    cores.crash(THREE);
    place(&mut cores, THREE, 99);
    change(&mut cores, ONE, 2, MembershipChange::new().add_learner(THREE, "node-3"));
    hold(cores.settle());
    pass(&mut cores, 1000);
    assert_eq!(recorded(&cores), [11, 12, 99]);
    cores.crash(THREE);
    hold(cores.place(THREE, old));
    cores.events.clear();
    pass(&mut cores, 1000);
    assert!(!rejected(effects(&mut cores, ONE)).is_empty(), "its old disk is rejected");
}

/// The log begins with a membership in which this id votes, but at that time it belonged to another node.
#[test]
fn a_node_that_joins_under_an_old_id_starts_no_election_before_it_is_recorded() {
    let mut cores = hold(BareCores::new(&voters(3), BTreeMap::new(), BTreeMap::new()));
    hold(cores.join(THREE, Config::default(), 3));
    place(&mut cores, THREE, 99);
    let old = voters(3).with_incarnation(TWO, 12).with_genesis(5);
    let first = Entry::new(id(1, 1), Payload::Membership(Box::new(old.clone())));
    hold(cores.input(THREE, from(TWO, append(1, id(0, 0), vec![first], 0))));
    assert_eq!(
        cores.raft(THREE).expect("the node runs").identity(),
        SenderIdentity { incarnation: 99, genesis: 0 }
    );
    for _ in 0..10 {
        pass(&mut cores, 1000);
        hold(cores.input(THREE, Input::StartElection));
        assert_eq!(cores.raft(THREE).expect("the node runs").term(), Term(1));
    }
    let recorded = Entry::new(id(1, 2), Payload::Membership(Box::new(old.with_incarnation(THREE, 99))));
    hold(cores.input(THREE, from(TWO, append(1, id(1, 1), vec![recorded], 0))));
    hold(cores.flush(THREE));
    assert_eq!(
        cores.raft(THREE).expect("the node runs").identity(),
        SenderIdentity { incarnation: 99, genesis: 5 }
    );
}

#[test]
fn clusters_with_different_initial_members_reject_each_other() {
    let genesis = |count| voters(count).genesis_of_voters();
    assert_ne!(genesis(3), genesis(2));
    let mut cores = start_alone(Config::default(), Disk::default());
    let members = voters(3).with_genesis(genesis(3));
    let first = Entry::new(id(1, 1), Payload::Membership(Box::new(members)));
    hold(cores.input(ONE, from(TWO, append(1, id(0, 0), vec![first], 0))));
    hold(cores.settle());
    cores.events.clear();

    let send = |node: NodeId, genesis| Input::Receive {
        from: node,
        identity: SenderIdentity { incarnation: 12, genesis },
        message: append(7, id(1, 1), vec![entry(7, 2)], 0),
    };
    hold(cores.input(ONE, send(TWO, genesis(2))));
    let expected = IdentityMismatch::DifferentCluster { node: TWO, refused_by: ONE };
    assert_eq!(rejected(effects(&mut cores, ONE)), [expected]);
    assert_eq!(cores.raft(ONE).expect("the node runs").last_log_id(), id(1, 1));
    hold(cores.input(ONE, send(TWO, genesis(3))));
    assert_eq!(cores.raft(ONE).expect("the node runs").last_log_id(), id(7, 2));

    // The node remembers only a limited number of strangers.
    let vote =
        RequestVote { term: Term(9), last_log_id: id(9, 9), pre_vote: true, leadership_transfer: false };
    for stranger in 100..300 {
        let identity = SenderIdentity { incarnation: 1, genesis: genesis(2) };
        let message = Message::RequestVote(vote);
        hold(cores.input(ONE, Input::Receive { from: NodeId(stranger), identity, message }));
    }
    assert_eq!(rejected(effects(&mut cores, ONE)).len(), 63);
}

/// The other voter still has the joint configuration, so only the node that leaves can win an election.
#[test]
fn a_node_that_has_joined_can_finish_its_own_removal_after_a_crash() {
    let mut cores = start(&voters(1), &Config::default());
    place(&mut cores, ONE, 11);
    hold(cores.join(TWO, Config::default(), 2));
    place(&mut cores, TWO, 12);
    pass(&mut cores, 2000);
    change(&mut cores, ONE, 1, MembershipChange::new().add_learner(TWO, "b:2"));
    pass(&mut cores, 1000);
    change(&mut cores, ONE, 2, MembershipChange::new().promote(TWO));
    pass(&mut cores, 1000);
    hold(cores.input(ONE, Input::Transfer { to: Some(TWO) }));
    pass(&mut cores, 1000);

    hold(cores.input(TWO, Input::ChangeMembership { id: 3, change: MembershipChange::new().remove(TWO) }));
    while cores.raft(TWO).expect("the node runs").membership().contains(TWO) {
        hold(cores.deliver(0));
        [ONE, TWO].into_iter().for_each(|node| while hold(cores.flush(node)) {});
    }
    [ONE, TWO].into_iter().for_each(|node| cores.crash(node));
    pass(&mut cores, 1000);
    [ONE, TWO].into_iter().for_each(|node| hold(cores.restart(node)));
    assert!(cores.raft(ONE).expect("the node runs").membership().is_joint());
    // If it is added again much later, the leader can have a disk that it does not know.
    let replaced = SenderIdentity { incarnation: 99, genesis: 0 };
    assert_eq!(cores.raft(TWO).expect("the node runs").identity_mismatch(ONE, replaced), None);
    pass(&mut cores, 5000);
    assert_eq!(recorded(&cores), [11]);
}

#[test]
fn the_first_change_records_the_voters_that_have_responded() {
    let mut cores = start_with_incarnations();
    cores.crash(THREE);
    elect(&mut cores, ONE);
    assert_eq!(recorded(&cores), [0, 0, 0]);
    change(&mut cores, ONE, 1, MembershipChange::new().add_learner(NodeId(4), "d:4"));
    assert_eq!(recorded(&cores), [11, 12, 0, 0]);
}

#[test]
fn a_spare_replaces_a_full_voter_but_no_witness() {
    let mut config = Config::default();
    (config.self_repair, config.voters, config.voter_timeout) = (true, 3, Duration::from_secs(2));
    let (spare, full) = (NodeId(4), voters(3));
    for (members, is_replaced) in [(full.clone().with_witness(THREE).unwrap(), false), (full, true)] {
        let mut cores = start(&members.with_learner(spare, "spare".to_owned()), &config);
        elect(&mut cores, ONE);
        cores.crash(THREE);
        pass(&mut cores, 5000);
        assert_eq!(cores.leader().unwrap().membership().is_voter(spare), is_replaced);
    }
}
