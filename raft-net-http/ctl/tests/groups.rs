//! The commands for programs with several Raft groups.

use raft_actor::{GroupId, NodeId};
use raft_actor_client::groups::Overview;

use crate::{
    run,
    support::{Nodes, Queue},
};

const ALL: &[usize] = &[1, 2, 3];

/// Runs a command through node 1.
#[track_caller]
fn done(nodes: &Nodes, command: &str) -> String {
    run(&nodes.address(1), &Vec::from_iter(command.split(' '))).expect(command)
}

#[track_caller]
fn refused(nodes: &Nodes, command: &str) -> String {
    let failure = run(&nodes.address(1), &Vec::from_iter(command.split(' '))).expect_err(command);
    assert_eq!(failure.exit_code(), 1, "{failure}");
    failure.to_string()
}

#[track_caller]
fn wait_for_voters(nodes: &Nodes, expected: &[&[u64]]) {
    nodes.wait_for_groups(|overview| {
        let voters = overview
            .groups
            .values()
            .map(|group| Vec::from_iter(group.members.voters.iter().map(|node| node.0)));
        overview.is_healthy && Vec::from_iter(voters) == expected
    });
}

#[test]
fn the_status_has_totals_and_lists_only_groups_with_problems() {
    let mut nodes = Nodes::start_groups(3, 0, &[ALL, ALL, &[1], ALL, &[2, 3]]);
    let status = done(&nodes, "status");
    assert!(status.starts_with("All 5 groups have a leader.") && status.lines().count() == 6, "{status}");
    assert!(done(&nodes, "status --group 3").starts_with("Node 1 leads."));

    nodes.stop(3);
    nodes.wait_for_groups(|overview| {
        // For a moment, a group still names node 3 as its leader, or has recently heard from it.
        let with_new_leader = overview.groups.values().filter(|group| group.progress(NodeId(3)).is_some());
        with_new_leader.filter(|group| !group.is_healthy).count() == 3
            && overview.groups[&GroupId(5)].leader.is_none()
    });
    let status = done(&nodes, "status");
    assert!(
        status.contains("\ngroups 1-2, 4: Node 3 does not respond.\ngroup 5: There is no leader."),
        "{status}"
    );
    let json: Overview = serde_json::from_str(&done(&nodes, "status --json")).unwrap();
    assert_eq!((json.group_count, json.groups.len(), json.nodes[&NodeId(3)].groups), (5, 4, 4));
    assert_eq!(run(&nodes.address(1), &["health"]).unwrap_err().exit_code(), 10);
}

#[test]
fn a_command_for_one_group_asks_which_one() {
    let nodes = Nodes::start_groups(3, 0, &[&[1], &[2, 3]]);
    let folder = tempfile::tempdir().unwrap();
    let backup = format!("backup save {}", folder.path().join("backup").display());
    for command in [&backup, "snapshot", "watch", "leader move"] {
        assert!(refused(&nodes, command).ends_with("--group"), "{command}");
    }
    done(&nodes, &format!("{backup} --group 1"));
    // Node 1 does not run this group.
    done(&nodes, "--group 2 leader move");
    assert_eq!(done(&nodes, "snapshot --group 2").lines().count(), 3);
}

#[test]
fn a_program_with_a_single_group_rejects_commands_for_several() {
    let nodes = Nodes::start(1, 0);
    for command in ["snapshot --group 2", "leader balance"] {
        assert!(refused(&nodes, command).contains("a single Raft group"), "{command}");
    }
}

#[test]
fn a_new_node_joins_all_groups_and_gets_its_share_of_the_leaders() {
    let mut nodes = Nodes::start_groups(1, 1, &[&ALL[..1]; 6]);
    nodes.run_process(2);
    (1..=6).for_each(|group| drop(nodes.run_group(2, group, &[], Queue::default())));
    let add = format!("member add 2 {}", nodes.address(2));
    done(&nodes, &format!("{add} --group 1"));
    assert_eq!(done(&nodes, &add), "5 groups: node 2 has caught up, and is a voter now\n");

    done(&nodes, "member priority 2 0");
    assert_eq!(done(&nodes, "leader balance"), "no transfer would improve the balance\n");
    done(&nodes, "member priority 2 1");
    done(&nodes, "leader balance");
    nodes.wait_for_groups(|overview| overview.nodes.values().all(|node| node.leads == 3));
}

#[test]
fn a_node_is_replaced_and_removed_in_all_its_groups() {
    let mut nodes = Nodes::start_groups(3, 1, &[ALL, &[1, 2], &[3]]);
    nodes.run_process(4);
    for group in [1, 3] {
        nodes.run_group(4, group, &[], Queue::default());
    }
    let replaced = done(&nodes, &format!("member replace 3 4 {}", nodes.address(4)));
    assert_eq!(replaced, "node 4 has replaced node 3 in 2 groups\n");
    wait_for_voters(&nodes, &[&[1, 2, 4], &[1, 2], &[4]]);

    let error = refused(&nodes, "member remove 4");
    assert!(error.starts_with("group 3: ") && error.contains("no group was changed"), "{error}");
    wait_for_voters(&nodes, &[&[1, 2, 4], &[1, 2], &[4]]);
    done(&nodes, "member remove 2");
    wait_for_voters(&nodes, &[&[1, 4], &[1], &[4]]);
}

#[test]
fn a_dead_node_of_a_single_group_is_replaced_by_one_with_the_same_priority() {
    let mut nodes = Nodes::start(3, 1);
    done(&nodes, "member priority 3 5");
    nodes.stop(3);
    nodes.wait_until("another leader", |cluster| cluster.leader.is_some_and(|leader| leader != NodeId(3)));
    nodes.run(4, Queue::default());
    done(&nodes, &format!("member replace 3 4 {}", nodes.address(4)));
    let cluster = nodes.wait_until("new voters", |cluster| cluster.members.voters == [1, 2, 4].map(NodeId));
    assert_eq!(cluster.members.priorities[&NodeId(4)], 5);
}
