//! Learners that become voters once they have caught up.

use std::time::Duration;

use raft_actor::{
    Config, MembershipChange, NodeId,
    membership::{ChangeError, Membership},
};
use raft_actor_testkit::Network;

use crate::support::{Journal, TestCluster, simulate};

const NEW: NodeId = NodeId(4);
const LONG: Duration = Duration::from_secs(30);

fn add_learner() -> MembershipChange {
    MembershipChange::new().add_learner(NEW, Network::address(NEW))
}

#[test]
fn a_pending_promotion_survives_other_changes_and_a_restart_of_all_nodes() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::running(&simulator).await;
        test.node(1).write(1).await.unwrap();
        test.node(1).change_membership(add_learner().promote_when_ready(NEW)).await.unwrap();
        test.node(1).add_learner(NodeId(5), Network::address(NodeId(5))).await.unwrap();
        test.node(1).set_priority(NEW, 2).await.unwrap();
        test.node(1).change_membership(MembershipChange::new().demote(NodeId(3))).await.unwrap();
        (1..=3).for_each(|node| test.crash(node));
        for node in 1..=5 {
            test.start(node).await;
        }
        test.cluster.sleep(LONG).await;
        let members = test.node(1).membership().await;
        assert_eq!(members.voters(), [1, 2, 4].map(NodeId).into());
        assert!(members.pending_promotions().is_empty() && !members.is_joint());
    });
}

#[test]
fn a_later_change_of_the_role_cancels_a_promotion() {
    let change = MembershipChange::new;
    for changes in
        [vec![add_learner()], vec![change().demote(NEW)], vec![change().remove(NEW), add_learner()]]
    {
        simulate(1, async |simulator| {
            let mut test = TestCluster::running(&simulator).await;
            test.node(1).write(1).await.unwrap();
            test.node(1).change_membership(add_learner().promote_when_ready(NEW)).await.unwrap();
            for change in changes {
                test.node(2).change_membership(change).await.unwrap();
            }
            test.start(4).await;
            test.cluster.sleep(LONG).await;
            assert_eq!(test.node(4).membership().await.learners(), [NEW].into());
        });
    }
}

#[test]
fn a_learner_gets_no_vote_before_it_has_installed_the_snapshot() {
    simulate(1, async |simulator| {
        let mut config = Config::default();
        (config.trailing_entries, config.snapshot_chunk_bytes, config.snapshot_bytes_per_second) =
            (0, 4096, 50_000);
        let mut test = TestCluster::with(&simulator, config, || Journal { values: vec![7; 500_000] });
        let leader = test.start_all().await.0;
        test.node(leader).write(1).await.unwrap();
        test.node(leader).snapshot().await.unwrap();
        test.start(4).await;
        test.node(leader).change_membership(add_learner().promote_when_ready(NEW)).await.unwrap();
        test.cluster.sleep(Duration::from_secs(3)).await;
        assert!(test.node(4).status().await.receiving.is_some());
        let refusal = test.node(leader).promote_learner(NEW).await.unwrap_err();
        assert!(refusal.to_string().ends_with("when it has the snapshot"), "{refusal}");
        test.cluster.sleep(LONG).await;
        assert!(test.node(4).membership().await.is_voter(NEW));
    });
}

#[test]
fn add_voter_does_not_report_a_refusal_after_it_has_added_the_learner() {
    simulate(1, async |simulator| {
        let test = TestCluster::running(&simulator).await;
        let stop = async {
            test.cluster.sleep(LONG).await;
            test.node(1).shutdown().await;
        };
        let add = test.node(1).add_voter(NEW, Network::address(NEW));
        assert_eq!(futures_util::future::join(add, stop).await.0, Err(ChangeError::Unknown));
    });
}

#[test]
fn a_pending_promotion_keeps_its_bytes() {
    let change = MembershipChange::new().add_learner(NEW, "b").promote_when_ready(NEW);
    let members = Membership::new([(NodeId(1), "a".to_owned())]).unwrap().apply(&change).unwrap();
    let learner = [4, 1, b'b', 1, 0, 1, 0, 0];
    let stored = [&[3, 1, 1, b'a', 0, 0, 1, 0, 0][..], &learner, &learner, &[0, 1, 0]].concat();
    assert_eq!(postcard::to_vec(&members).unwrap(), stored);
    let from_json = serde_json::from_value(serde_json::json!(members)).unwrap();
    for read in [Membership::from_stored(&stored).unwrap(), from_json] {
        assert_eq!((&read, read.pending_promotions()), (&members, &[NEW].into()));
    }
}

#[test]
fn the_record_of_removed_nodes_keeps_its_bytes() {
    let (voter, learner) = ([1, 1, b'a', 0, 0, 1, 0, 0], [4, 1, b'b', 1, 0, 1, 0, 0]);
    let record = [&[1, 12][..], b"removed: 2 3", &[2, 0, 1, 0, 0]].concat();
    let stored = [&[4][..], &record, &voter, &learner, &learner, &[0, 1, 0]].concat();
    let members = Membership::from_stored(&stored).unwrap();
    assert_eq!((members.address(NodeId(1)), members.voters()), (Some("a"), [NodeId(1)].into()));
    assert_eq!(postcard::to_vec(&members).unwrap(), stored);
    for read in [serde_json::from_value(serde_json::json!(members)).unwrap(), members] {
        assert_eq!((read.removed(), read.pending_promotions()), (&[2, 3].map(NodeId).into(), &[NEW].into()));
    }
}

#[test]
fn the_record_of_the_plan_keeps_its_bytes() {
    check_stored_plan(r#"{"size":3,"stand_ins":{"4":1},"successors":{"4":1}}"#);
    check_stored_plan(r#"{"size":3,"stand_ins":{},"successors":{},"lent_data":{"4":1}}"#);
    check_stored_plan(r#"{"size":3,"stand_ins":{"4":1},"successors":{},"overdue":[4]}"#);
}

fn check_stored_plan(plan: &str) {
    let extra =
        |address: &str| [&[1, address.len() as u8][..], address.as_bytes(), &[2, 0, 1, 0, 0]].concat();
    let (voter, learner) = (vec![1, 1, b'a', 0, 0, 1, 0, 0], vec![4, 1, b'b', 1, 0, 1, 0, 0]);
    let stored =
        [vec![4], extra("removed: 2"), extra(&format!("plan: {plan}")), voter, learner, vec![0, 1, 0]]
            .concat();
    let members = Membership::from_stored(&stored).unwrap();
    assert_eq!(postcard::to_vec(&members).unwrap(), stored);
    assert_eq!(
        (members.address(NodeId(1)), members.removed().len(), members.format_minor()),
        (Some("a"), 1, 3)
    );
    let text = serde_json::json!(members);
    assert_eq!(text["plan"], serde_json::from_str::<serde_json::Value>(plan).unwrap());
    assert_eq!(postcard::to_vec(&serde_json::from_value::<Membership>(text).unwrap()).unwrap(), stored);
}
