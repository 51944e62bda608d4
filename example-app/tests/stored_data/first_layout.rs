//! An application on the libraries continues with the data of the first release.
//!
//! Node 1 has a late snapshot and a compacted log, and node 2 has the whole log. Node 3 has stopped early,
//! node 4 is a witness, and node 5 was removed. Node 9 is a cluster of its own, without sessions.

use std::{io, path::Path};

use raft_actor::{
    Consistency, LogIndex, Membership, MembershipChange, Node, NodeId, Role, Sessions,
    entry::{Entry, LogWrite, Payload},
    error::SnapshotError,
    node::recovery::ClusterRecovery,
    sessions::{SessionCommand, SessionId, SessionLimits, SessionOutput, SessionTable},
    storage::LogStorage,
};
use raft_storage_file::{
    internal::{
        inspect::{Verdict, inspect},
        repair::repair,
    },
    simulated_disk::{SimulatedDisk, Unflushed},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    fixture,
    machines::{Journal, Machines, disk_with, shared, simulate},
};

type State = Sessions<Journal>;

/// What the first release has reported.
#[derive(Deserialize)]
struct Expected {
    journal: Vec<u64>,
    sessions: Vec<SessionId>,
    retries: Vec<(SessionCommand<u64>, String)>,
    memberships: Vec<Value>,
}

/// Returns the disks by node id. Those of unknown nodes are empty.
fn released() -> (Vec<SimulatedDisk>, Expected) {
    let files = fixture("first-cluster");
    let disks = (0..10).map(|id| disk_with(&files, &[&format!("/{id}/")])).collect();
    (disks, serde_json::from_slice(&files["/expected.json"]).unwrap())
}

async fn start(machines: &Machines, disks: &[SimulatedDisk], ids: &[u64]) -> Vec<Node<State>> {
    let mut nodes = Vec::new();
    for &id in ids {
        nodes.push(machines.start(id, &disks[id as usize], State::default()).await.unwrap());
    }
    machines.settle().await;
    nodes
}

async fn check(nodes: &[Node<State>], expected: &Expected) {
    assert!(expected.retries.len() > 3);
    for (write, output) in &expected.retries {
        // A retry with a higher `lowest_awaited` would delete the outputs that later retries need.
        let &SessionCommand::InSession { session, sequence, command, .. } = write else { panic!() };
        let retry = SessionCommand::InSession { session, sequence, lowest_awaited: 0, command };
        assert_eq!(nodes[0].write(retry).await.unwrap(), SessionOutput::Output(output.clone()));
    }
    let table: SessionTable = nodes[0].read(|state| state.table().clone()).await.unwrap();
    assert_eq!(table.len(), expected.sessions.len());
    assert!(expected.sessions.iter().all(|session| table.contains(*session)));
    for node in nodes {
        let state = node.read(State::clone).await.unwrap();
        assert_eq!((&state.machine().0, state.table()), (&expected.journal, &table), "node {}", node.id());
    }
}

fn meta_version(disk: &SimulatedDisk) -> u8 {
    disk.bytes(Path::new("/node/raft/META")).unwrap()[8]
}

#[test]
fn a_lagging_node_and_an_empty_one_catch_up_from_the_old_snapshot_or_the_old_log() {
    for (leader, other) in [(1, 2), (2, 1)] {
        let (disks, expected) = released();
        simulate(leader, async |mut machines| {
            machines.config.append_entries_max = 7;
            let mut nodes = start(&machines, &disks, &[leader, 3]).await;
            let joining = Node::builder(NodeId(6), State::default()).join();
            nodes.push(machines.start_with(6, &disks[6], joining).await.unwrap());
            nodes[0].add_learner(NodeId(6), "node 6").await.unwrap();
            let witness = machines.start_with(4, &disks[4], Node::witness(NodeId(4))).await.unwrap();
            nodes.extend(start(&machines, &disks, &[other]).await);
            check(&nodes, &expected).await;
            witness.read(|_| ()).await.unwrap();
            // Node 2 compacts its first entry after its first snapshot, so only node 3 gets the old log.
            assert!(disks[6].paths().iter().any(|path| path.extension() == Some("snap".as_ref())));
            assert!(disks[1..=4].iter().all(|disk| meta_version(disk) == 2));

            // In the first layout, this variant ends sessions.
            let (name, limits) = ("new".to_owned(), SessionLimits::default());
            let opened = nodes[1].write(SessionCommand::OpenNamed { name, client: 999, limits }).await;
            assert!(matches!(opened, Ok(SessionOutput::Opened(_))), "{opened:?}");
        });
    }
}

#[test]
fn the_power_can_fail_at_every_step_of_an_upgrade() {
    let (released, expected) = released();
    // The leader, a follower that receives the old snapshot, and one that receives the old log.
    for (leader, failing) in [(2, 2), (1, 3), (2, 3)] {
        for calls in 0.. {
            let disks: Vec<_> = released[..4].iter().map(|disk| disk.crash(Unflushed::Kept)).collect();
            let before = disks[failing].calls().total();
            disks[failing].fail_after(calls, io::ErrorKind::Other);
            simulate(1, async |mut machines| {
                // A snapshot is due in the middle of the old entries.
                (machines.config.snapshot_entries, machines.config.append_entries_max) = (20, 40);
                let _leader = machines.start(leader, &disks[leader as usize], State::default()).await;
                let _follower = machines.start(3, &disks[3], State::default()).await;
                machines.settle().await;
            });
            let crashed: Vec<_> = disks.iter().map(|disk| disk.crash(Unflushed::Torn(calls))).collect();
            simulate(calls, async |machines| {
                check(&start(&machines, &crashed, &[1, 2, 3]).await, &expected).await
            });
            if disks[failing].calls().total() - before < calls {
                assert!(calls > 20, "{calls}");
                break;
            }
        }
    }
}

#[test]
fn a_node_writes_no_snapshot_and_no_backup_before_the_first_layout_has_ended() {
    let (disks, _) = released();
    simulate(1, async |machines| {
        // Without a record of the last applied entry, the node would refuse the backup for that reason.
        let mut log = machines.log(1, &disks[1]).unwrap();
        let last = log.recover().await.unwrap().last();
        log.record_applied(last).await;
        drop(log);
        let node = &start(&machines, &disks, &[1]).await[0];
        assert!(matches!(node.snapshot().await, Err(SnapshotError::Busy)));
        assert!(matches!(node.backup(Consistency::Local).await, Err(SnapshotError::Busy)));
    });
}

#[test]
fn a_state_machine_without_sessions_continues() {
    let disk = &released().0[9];
    for last in 9..12 {
        simulate(1, async |machines| {
            let node = machines.start(9, disk, Journal::default()).await.unwrap();
            node.write(last).await.unwrap();
            assert_eq!(node.read(|journal| journal.0.clone()).await.unwrap(), Vec::from_iter(1..=last));
            if last == 10 {
                node.snapshot().await.unwrap();
            }
            node.shutdown().await;
        });
    }
}

fn describe(it: &Membership) -> Value {
    let incarnations: Vec<_> = it.nodes().map(|node| it.incarnation(node)).collect();
    let sets = [it.voters(), it.outgoing(), it.learners(), it.witnesses()];
    json!([sets, it.addresses(), it.priorities(), incarnations, it.genesis().wrapping_neg(), it.is_changed()])
}

#[test]
fn every_membership_is_read_and_joint_consensus_completes() {
    let (disks, expected) = released();
    simulate(1, async |machines| {
        let mut log = machines.log(2, &disks[2]).unwrap();
        let state = log.recover().await.unwrap();
        assert_eq!(
            Vec::from_iter(state.memberships.iter().map(|(_, it)| describe(it))),
            expected.memberships
        );
        let (joint, members) = state.memberships.iter().find(|(_, it)| it.is_joint()).unwrap();
        let entries = log.read(LogIndex(1), joint.index, u64::MAX).await.unwrap();
        let nodes = start_with_logs(&machines, &[&entries[..]; 3]).await;
        let after = nodes[0].membership().await;
        assert!(!after.is_joint() && !after.is_first_layout());
        assert_eq!(after.voters(), members.voters());
    });
}

#[test]
fn an_initial_member_that_never_ran_the_first_release_must_join() {
    let (disks, expected) = released();
    simulate(1, async |mut machines| {
        machines.config.self_repair = false;
        let mut log = machines.log(2, &disks[2]).unwrap();
        let last = log.recover().await.unwrap().last();
        let entries = log.read(LogIndex(1), last.index, u64::MAX).await.unwrap();
        let mut nodes = start_with_logs(&machines, &[&entries[..]; 2]).await;
        let builder = || Node::builder(NodeId(3), State::default());
        let members = [1, 2, 3, 5].map(|id| (NodeId(id), format!("node {id}")));
        let initial = builder().members(members).priorities([(NodeId(5), 0)]);
        // The second start keeps the unmarked entry that the first one has written.
        for builder in [initial, builder().join()] {
            let node = machines.start_with(3, &disks[6], builder).await.unwrap();
            machines.settle().await;
            let status = node.status().await;
            assert_eq!(status.commit_index, LogIndex(0));
            assert!(status.refusal.unwrap().contains("start node 3 with an empty data directory"));
            node.shutdown().await;
        }
        nodes.push(machines.start_with(3, &disks[7], builder().join()).await.unwrap());
        machines.settle().await;
        check(&nodes, &expected).await;
    });
}

#[test]
fn with_self_repair_such_a_member_joins_by_itself() {
    let (disks, expected) = released();
    simulate(1, async |machines| {
        let mut log = machines.log(2, &disks[2]).unwrap();
        let last = log.recover().await.unwrap().last();
        let entries = log.read(LogIndex(1), last.index, u64::MAX).await.unwrap();
        let mut nodes = start_with_logs(&machines, &[&entries[..]; 2]).await;
        let members = [1, 2, 3, 5].map(|id| (NodeId(id), format!("node {id}")));
        let initial =
            Node::builder(NodeId(3), State::default()).members(members).priorities([(NodeId(5), 0)]);
        nodes.push(machines.start_with(3, &disks[6], initial).await.unwrap());
        machines.settle().await;
        check(&nodes, &expected).await;
    });
}

/// Starts the nodes 1, 2 and so on with new disks that contain these entries, but no incarnations.
async fn start_with_logs(machines: &Machines, logs: &[&[Entry]]) -> Vec<Node<State>> {
    let (mut disks, ids) = (vec![SimulatedDisk::new()], Vec::from_iter(1..=logs.len() as u64));
    for (entries, id) in logs.iter().zip(1..) {
        let (disk, mut entries) = (SimulatedDisk::new(), entries.to_vec());
        for entry in &mut entries {
            if let Payload::Membership(it) = &mut entry.payload {
                **it = it.nodes().fold((**it).clone(), |it, node| it.with_incarnation(node, 0));
            }
        }
        let mut log = machines.log(id, &disk).unwrap();
        let mut hard_state = log.recover().await.unwrap().hard_state;
        hard_state.term = entries.last().unwrap().id.term;
        let (hard_state, entries) = (Some(hard_state), entries.into());
        log.write(&[LogWrite { hard_state, entries, ..LogWrite::default() }]).await.unwrap();
        disks.push(disk);
    }
    start(machines, &disks, &ids).await
}

#[test]
fn a_leaving_node_can_lead_again_if_only_its_log_ends_the_first_layout() {
    simulate(1, async |machines| {
        let state = machines.log(2, &released().0[2]).unwrap().recover().await.unwrap();
        let (mut id, first) = state.memberships[0].clone();
        let both = first.apply(&MembershipChange::new().remove(NodeId(3)).remove(NodeId(5))).unwrap();
        let alone = both.apply(&MembershipChange::new().remove(NodeId(1))).unwrap();
        let memberships =
            [both.clone(), alone.clone().enter_joint(&both), alone.clone(), alone.with_version(0)];
        let entries = memberships.map(|membership| {
            let entry = Entry::new(id, Payload::Membership(Box::new(membership)));
            id.index = id.index.next();
            entry
        });
        let nodes = start_with_logs(&machines, &[&entries, &entries[..2]]).await;
        assert_eq!(nodes[1].status().await.role, Role::Leader);
    });
}

#[test]
fn a_survivor_becomes_a_new_cluster() {
    let (disks, expected) = released();
    simulate(1, async |machines| {
        let mut log = machines.log(2, &disks[2]).unwrap();
        ClusterRecovery::inspect(&mut log, None).await.unwrap().force_new_cluster(NodeId(2)).await.unwrap();
        drop(log);
        assert_eq!(meta_version(&disks[2]), 2);
        check(&start(&machines, &disks, &[2]).await, &expected).await;
    });
}

#[test]
fn the_tool_finds_the_data_intact_and_repairs_real_damage() {
    let ((disks, expected), folder) = (released(), Path::new("/node"));
    for id in [1, 2, 3, 4, 9] {
        assert_eq!(inspect(&shared(&disks[id]), folder).unwrap().verdict(), Verdict::Valid);
        let refused = repair(&shared(&disks[id]), folder, true).unwrap_err();
        assert!(refused.to_string().contains("nothing is damaged"), "{refused}");
        assert_eq!(meta_version(&disks[id]), 1);
    }
    let last_segment = |disk: &SimulatedDisk| {
        disk.paths().into_iter().filter(|path| path.extension() == Some("seg".as_ref())).max().unwrap()
    };
    disks[2].flip_bit(&last_segment(&disks[2]), 4100, 0);
    assert!(repair(&shared(&disks[2]), folder, true).unwrap().kept.1.index > LogIndex(10));
    disks[1].damage(&last_segment(&disks[1]), |bytes| {
        bytes.chunks_mut(4096).find(|block| block.iter().all(|byte| *byte == 0)).unwrap()[512..].fill(0xa5);
    });
    assert!(matches!(inspect(&shared(&disks[1]), folder).unwrap().verdict(), Verdict::Torn { .. }));
    simulate(1, async |machines| check(&start(&machines, &disks, &[1, 2, 3]).await, &expected).await);
}
