//! Where the leadership goes among three cores with handicaps.

use std::time::Duration;

use raft_actor::{NodeId, core::Input};
use raft_test_tools::script::frames;

#[test]
fn the_leadership_comes_to_rest_on_a_node_without_a_handicap_if_there_is_one() {
    const STATES: [&str; 5] = ["works", "is impaired", "hangs", "is full", "is down"];
    for members in ["3", "1,2,3w", "1!2,2,3!0"] {
        let script = format!("> cluster {members}; campaign n1; pass 1s; frame Node 1 leads.");
        let start = frames("start", &script).unwrap().remove(0).cores;
        for number in 0..125 {
            let states = [(1, 1), (2, 5), (3, 25)].map(|(id, unit)| (NodeId(id), STATES[number / unit % 5]));
            let mut cores = start.clone();
            for (node, state) in states {
                match state {
                    "is impaired" => cores.input(node, Input::Impaired { is_impaired: true }).unwrap(),
                    "hangs" => cores.input(node, Input::ApplyBlocked { since: cores.now }).unwrap(),
                    "is full" => cores.input(node, Input::LogFull { is_full: true }).unwrap(),
                    "is down" => cores.crash(node),
                    _ => {}
                }
            }
            let [first, later] = [6, 3].map(|seconds| {
                cores.pass(Duration::from_secs(seconds)).unwrap();
                cores.leader().map(|leader| (leader.id(), leader.term()))
            });
            assert_eq!(first, later, "{members}: {states:?}");
            let can_lead = |node| start.leader().unwrap().membership().can_lead(node);
            let able =
                Vec::from_iter(states.iter().filter(|it| it.1 == "works" && can_lead(it.0)).map(|it| it.0));
            if !able.is_empty() && states.iter().filter(|it| it.1 == "is down").count() < 2 {
                assert!(later.is_some_and(|(id, _)| able.contains(&id)), "{members}: {states:?}");
            }
        }
    }
}

#[test]
fn a_leader_whose_purge_lacks_space_leaves_only_if_the_others_can_elect_a_leader() {
    let script = "> cluster 3 trailing_entries=0; campaign n1; pass 1s; propose n1 a; pass 1s\n\
                  > snapshot n1; store n1; frame The purge waits.";
    for (full, leader) in [(&[1][..], 2), (&[1, 3], 1)] {
        let mut cores = frames("start", script).unwrap().remove(0).cores;
        for node in full {
            cores.hanging_logs.insert(NodeId(*node));
            cores.input(NodeId(*node), Input::LogFull { is_full: true }).unwrap();
        }
        cores.pass(Duration::from_secs(6)).unwrap();
        assert_eq!(cores.leader().map(|it| it.id()), Some(NodeId(leader)), "{full:?}");
    }
}
