use std::time::Duration;

use raft_actor::{
    status::{Health, PeerState, Status},
    types::{ClusterId, GroupId, LogIndex, NodeId, Role, Term},
};

use crate::{
    cluster::{Cluster, NodeReport},
    describe::health::HealthReport,
    groups::Overview,
    status::{Members, NodeStatus, PeerProgress},
};

/// The reports of a healthy cluster with these voters. Node 2 leads.
pub(crate) fn reports(voters: &[u64]) -> Vec<(NodeId, NodeReport)> {
    let ids: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
    let addresses = ids.iter().map(|node| (*node, format!("127.0.0.1:700{node}"))).collect();
    let members = Members { voters: ids.clone(), addresses, ..Members::default() };
    let report = |id: &NodeId| {
        let leads = *id == NodeId(2);
        let peers = ids.iter().filter(|peer| leads && *peer != id).map(|peer| (*peer, up_to_date()));
        let status = NodeStatus {
            id: *id,
            role: if leads { Role::Leader } else { Role::Follower },
            leader: Some(NodeId(2)),
            term: Term(7),
            members: members.clone(),
            peers: peers.collect(),
            ..NodeStatus::default()
        };
        (*id, NodeReport { status: Some(status), error: None })
    };
    ids.iter().map(report).collect()
}

fn up_to_date() -> PeerProgress {
    PeerProgress {
        next_index: LogIndex(9),
        match_index: LogIndex(8),
        state: PeerState::Replicate,
        inflight: 0,
        fenced: false,
        lag: 0,
        last_contact_ms: Some(12),
        snapshot: None,
    }
}

pub(crate) fn cluster(reports: Vec<(NodeId, NodeReport)>) -> Cluster {
    Cluster::new(ClusterId(1), reports[0].0, reports.into_iter().collect())
}

/// Removes the reports of nodes that have failed. The leader has heard nothing from them for a minute.
pub(crate) fn kill(reports: &mut [(NodeId, NodeReport)], nodes: &[u64]) {
    for (id, report) in reports {
        if nodes.contains(&id.0) {
            *report = NodeReport { status: None, error: Some("nothing listens there".to_owned()) };
        } else if let Some(status) = &mut report.status {
            status.peers.iter_mut().filter(|(peer, _)| nodes.contains(&peer.0)).for_each(|(_, peer)| {
                peer.last_contact_ms = Some(60_000);
            });
        }
    }
}

/// Changes the status of a node.
pub(crate) fn edit(reports: &mut [(NodeId, NodeReport)], node: u64, change: impl Fn(&mut NodeStatus)) {
    let (_, report) = reports.iter_mut().find(|(id, _)| id.0 == node).expect("the node exists");
    change(report.status.as_mut().expect("the node has a status"));
}

#[test]
fn a_healthy_cluster_says_how_many_nodes_it_can_lose() {
    for (voters, expected) in [
        (&[1, 2, 3][..], "Node 2 leads. The cluster can lose one node."),
        (&[1, 2, 3, 4, 5], "Node 2 leads. The cluster can lose two nodes."),
        (&[1, 2], "Node 2 leads. If another voter fails, the cluster stops."),
        (&[2], "Node 2 leads. If this node fails, the cluster stops."),
    ] {
        let cluster = cluster(reports(voters));
        assert_eq!((cluster.summary.as_str(), cluster.is_healthy), (expected, true));
    }
}

#[test]
fn a_voter_with_priority_zero_is_named_if_the_cluster_cannot_lose_a_node() {
    for (voters, is_named) in [(&[1, 2, 3][..], true), (&[1, 2], false), (&[1, 2, 3, 4, 5], false)] {
        let mut all = reports(voters);
        for node in voters {
            edit(&mut all, *node, |status| status.members.priorities = [(NodeId(1), 0)].into());
        }
        let mut cluster = cluster(all);
        let health = cluster.judge(&cluster.evidence());
        let advises = health.problems.iter().any(|it| it.message.contains("`raftctl member priority 1 1`"));
        assert_eq!((health.is_healthy, advises), (true, is_named), "{voters:?}");
    }
}

#[test]
fn the_leader_comes_first_among_nodes_with_the_same_problem() {
    let mut cluster = cluster(reports(&[1, 2, 3]));
    let mut evidence = cluster.evidence();
    for status in evidence.values_mut().flat_map(|node| node.groups.values_mut()) {
        status.replication_error = Some("panicked".to_owned());
    }
    let nodes = cluster.judge(&evidence).problems.into_iter().flat_map(|it| it.nodes);
    assert_eq!(Vec::from_iter(nodes), [2, 1, 3].map(NodeId));
}

#[test]
fn the_leader_of_each_group_gives_its_own_remedy() {
    let mut evidence = cluster(reports(&[1, 2, 3])).evidence();
    for (id, node) in &mut evidence {
        for (group, leader) in [(GroupId(0), NodeId(2)), (GroupId(1), NodeId(3))] {
            let mut status = node.groups[&GroupId(0)].clone();
            let (role, error) =
                if *id == leader { (Role::Leader, "skip it") } else { (Role::Follower, "waits") };
            (status.role, status.leader) = (role, Some(leader));
            status.replication_error = Some(error.to_owned());
            node.groups.insert(group, status);
        }
    }
    let problems = HealthReport::new(Default::default(), &Health::of(&evidence), &evidence).problems;
    let remedies = problems.iter().filter(|it| it.message.contains("skip it")).map(|it| it.nodes[0]);
    assert_eq!(Vec::from_iter(remedies), [2, 3].map(NodeId), "{problems:?}");
}

#[test]
fn problems_are_named_and_count_as_failures() {
    let mut five = reports(&[1, 2, 3, 4, 5]);
    edit(&mut five, 2, |leader| {
        leader.peers.get_mut(&NodeId(5)).expect("a peer").lag = 9216;
    });
    let behind = cluster(five.clone());
    assert_eq!(behind.summary, "Node 2 leads. Node 5 is catching up. The cluster can lose one more node.");
    assert!(!behind.is_healthy);
    kill(&mut five, &[3, 4]);
    let silent = "Nodes 3 and 4 do not respond. Node 5 is catching up.";
    assert_eq!(cluster(five).summary, format!("Node 2 leads. {silent} Writes fail."));
    let mut three = reports(&[1, 2, 3]);
    edit(&mut three, 3, |node| node.disk_hangs_for_ms = Some(900));
    let expected = "Node 2 leads. Node 3 waits for its disk. If another voter fails, the cluster stops.";
    assert_eq!(cluster(three).summary, expected);
}

#[test]
fn the_leaders_recent_contact_does_not_replace_a_response() {
    let mut three = reports(&[1, 2, 3]);
    three[2].1 = NodeReport { status: None, error: Some("a firewall".to_owned()) };
    let expected = "Node 2 leads. Node 3 does not respond. If another voter fails, the cluster stops.";
    assert_eq!(cluster(three).summary, expected);
}

#[test]
fn a_cluster_without_a_leader_says_what_to_do() {
    let without_leader = |voters: &[u64], dead: &[u64]| {
        let mut reports = reports(voters);
        kill(&mut reports, dead);
        for (_, report) in &mut reports {
            if let Some(status) = &mut report.status {
                status.leader = None;
            }
        }
        cluster(reports).summary
    };
    let expected = "There is no leader. Nodes 2 and 3 do not respond. No acknowledged write is lost if a \
                    quorum returns with its data. Start any one of the nodes 2 and 3 with its data.";
    assert_eq!(without_leader(&[1, 2, 3], &[2, 3]), expected);
    let summary = without_leader(&[1, 2], &[2]);
    assert!(summary.ends_with("Start node 2 with its data."), "{summary}");
    let summary = without_leader(&[1, 2, 3, 4, 5], &[2, 3, 4, 5]);
    assert!(summary.contains("Start any two of the nodes 2, 3, 4 and 5 with their data."), "{summary}");
    let summary = without_leader(&[1, 2, 3], &[2]);
    assert!(summary.contains("An election usually takes less than a second."), "{summary}");
}

#[test]
fn a_cluster_without_a_leader_names_its_empty_voters() {
    let mut reports = reports(&[1, 2, 3]);
    edit(&mut reports, 1, |status| (status.leader, status.members.log_id.index) = (None, LogIndex(1)));
    for node in [2, 3] {
        edit(&mut reports, node, |status| *status = NodeStatus { id: status.id, ..NodeStatus::default() });
    }
    let summary = cluster(reports).summary;
    assert!(summary.contains("These voters have no data: 2 and 3."), "{summary}");
}

#[test]
fn a_cluster_needs_a_node_that_can_lead() {
    let mut reports = reports(&[1, 2, 3, 4, 5]);
    for node in 1..=5 {
        edit(&mut reports, node, |status| status.members.witnesses = [3, 4, 5].map(NodeId).to_vec());
    }
    let cluster = cluster(reports);
    assert_eq!(cluster.failures_tolerated(None), Some(1), "nodes 1 and 2 must not both fail");
    assert_eq!(cluster.failures_tolerated(Some(NodeId(1))), Some(0));
}

#[test]
fn a_removal_that_would_stop_the_cluster_is_recognized() {
    let mut three = reports(&[1, 2, 3]);
    kill(&mut three, &[3]);
    let cluster = cluster(three);
    assert_eq!(cluster.failures_tolerated(Some(NodeId(3))), Some(0));
    assert_eq!(cluster.failures_tolerated(Some(NodeId(1))), None);
}

#[test]
fn a_node_outside_the_cluster_says_so() {
    let mut new = reports(&[2]);
    edit(&mut new, 2, |node| *node = NodeStatus { id: node.id, ..NodeStatus::default() });
    let expected = "Node 2 has not joined a cluster yet. If it had data, check that its volume is \
                    mounted. Otherwise, add it through one of the members. Only if no \
                    cluster exists yet, create it with `raftctl init`.";
    assert_eq!(cluster(new).summary, expected);
}

#[test]
fn a_new_version_waits_for_the_nodes_that_are_not_upgraded() {
    let mut three = reports(&[1, 2, 3]);
    let upgrade = |reports: &mut [(NodeId, NodeReport)], node, to| {
        edit(reports, node, |status| (status.version, status.members.version) = (to, 1));
    };
    [1, 2, 3].into_iter().for_each(|node| upgrade(&mut three, node, 1));
    assert_eq!(cluster(three.clone()).summary, "Node 2 leads. The cluster can lose one node.");
    upgrade(&mut three, 3, 2);
    let waiting = cluster(three.clone());
    let expected =
        "Node 2 leads. Version 2 of the application waits for nodes 1 and 2. The cluster can lose one node.";
    assert_eq!((waiting.summary.as_str(), waiting.is_healthy), (expected, true));
    upgrade(&mut three, 2, 2);
    assert!(cluster(three.clone()).summary.contains("waits for node 1."));
    upgrade(&mut three, 1, 2);
    assert_eq!(cluster(three).summary, "Node 2 leads. The cluster can lose one node.");
}

#[test]
fn a_silent_leader_counts_while_a_follower_receives_its_heartbeats() {
    let summaries = |silent: &[u64], change: fn(&mut Status)| {
        let mut reports = reports(&[1, 2, 3]);
        kill(&mut reports, silent);
        let mut cluster = cluster(reports);
        let mut evidence = cluster.evidence();
        for status in evidence.values_mut().flat_map(|node| node.groups.values_mut()) {
            status.election_in = Some(Duration::from_millis(200));
            change(status);
        }
        let answer = |it: &NodeReport| {
            Ok([(GroupId(0), it.status.clone().ok_or_else(|| it.error.clone().unwrap())?)].into())
        };
        let answers = cluster.nodes.iter().map(|(node, report)| (*node, answer(report))).collect();
        let reports =
            [Overview::new(&cluster.members.addresses, &answers).judge(&evidence), cluster.judge(&evidence)];
        assert!(reports.iter().all(|report| !report.is_working));
        reports.map(|report| report.summary.to_string())
    };
    for silent in [&[2][..], &[2, 3]] {
        let [all, one] = summaries(silent, |_| {});
        assert!(all.starts_with("The only group has a leader."), "{all}");
        assert!(one.starts_with("Node 2 leads, according to a follower."), "{one}");
        let end = "Writes may work, but this check can't reach the leader (nothing listens there).";
        assert!(all.ends_with(end) && one.ends_with(end), "{all} {one}");
    }
    let losses: [fn(&mut Status); 4] = [
        |status| status.role = Role::PreCandidate,
        |status| status.unreachable = [NodeId(2)].into(),
        |status| status.election_in = Some(Duration::ZERO),
        |status| status.leader = None,
    ];
    for loss in losses {
        assert!(summaries(&[2], loss).iter().all(|summary| summary.contains("no leader")));
    }
}
