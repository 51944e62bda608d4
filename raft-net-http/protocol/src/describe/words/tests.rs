use crate::summary::tests::{cluster, edit, kill, reports};

use super::*;

fn words(reports: Vec<(NodeId, crate::cluster::NodeReport)>) -> Words {
    let write_times = Some(WriteTimes { apply_us: 3290, ..WriteTimes::default() });
    let pace = Pace { entries_per_second: 1840, write_times };
    let cluster = cluster(reports);
    Words::new(&cluster, crate::summary(&cluster), &cluster.health(), pace, Vec::new())
}

fn action(words: &Words, node: u64, kind: ActionKind) -> Action {
    let actions = &words.nodes[&NodeId(node)].actions;
    actions.iter().find(|action| action.kind == kind).expect("the node has this action").clone()
}

#[test]
fn each_node_has_a_role_and_a_state() {
    let mut five = reports(&[1, 2, 3, 4, 5]);
    edit(&mut five, 2, |leader| leader.peers.get_mut(&NodeId(5)).expect("a peer").lag = 9216);
    kill(&mut five, &[4]);
    let words = words(five);
    let about = |node| {
        let NodeWords { role, state, has_problem, .. } = &words.nodes[&NodeId(node)];
        (role.as_str(), state.as_str(), *has_problem)
    };
    assert_eq!(about(2), ("leader", "1,840 entries/s", false));
    assert_eq!(about(3), ("follower", "up to date", false));
    assert_eq!(about(4), ("", "does not respond", true));
    assert_eq!(about(5), ("follower", "9,216 entries behind", true));
    let meaning = "If another voter fails, the cluster stops. It commits 1,840 entries per second. \
                   A write takes 3.2 ms on average.";
    assert_eq!(words.summary.meaning, meaning);
    assert_eq!(words.nodes[&NodeId(4)].note.as_deref(), Some("nothing listens there"));
}

#[test]
fn an_action_says_what_will_happen_or_why_it_is_not_possible() {
    let healthy = words(reports(&[1, 2, 3, 4, 5]));
    let effect = "Node 1 takes over from node 2. Writes wait for a moment, and none is lost.";
    assert_eq!(action(&healthy, 1, ActionKind::Lead).effect, effect);
    let effect =
        "Node 1 leaves the cluster. After that, the cluster can lose one node. Stop its process afterwards.";
    assert_eq!(action(&healthy, 1, ActionKind::Remove).effect, effect);
    assert!(healthy.nodes[&NodeId(2)].actions.iter().all(|action| action.kind != ActionKind::Lead));

    let mut three = reports(&[1, 2, 3]);
    kill(&mut three, &[3]);
    let damaged = words(three);
    let obstacle = |node, kind| action(&damaged, node, kind).obstacle;
    assert_eq!(
        obstacle(1, ActionKind::Remove).as_deref(),
        Some("Without node 1, too few voters respond, so the cluster would stop.")
    );
    assert_eq!(obstacle(3, ActionKind::Remove), None, "removing the dead node helps");
    assert_eq!(
        obstacle(3, ActionKind::Lead).as_deref(),
        Some("It cannot lead, because it does not respond.")
    );
}

#[test]
fn numbers_have_commas() {
    for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (48_291_840, "48,291,840")] {
        assert_eq!(grouped(number), text);
    }
}

#[test]
fn only_the_leader_of_the_verdict_has_that_role() {
    let mut three = reports(&[1, 2, 3]);
    edit(&mut three, 1, |old| {
        (old.role, old.leader, old.term) = (Role::Leader, Some(old.id), Term(old.term.0 - 1))
    });
    let words = words(three);
    let roles = Vec::from_iter(words.nodes.values().map(|node| node.role.as_str()));
    assert_eq!((roles, words.leader), (vec!["unconfirmed", "leader", "follower"], Some(NodeId(2))));
}
