//! Tests the health model with the statuses of simulated nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raft_actor::{
    Config, GroupId, LogIndex, Membership, NodeId, ShardId, Status, Term,
    runtime::SharedRuntime,
    status::{Alarm, Cause, Evidence, Health, Impact, PeerState, PeerStatus, ShardLayout},
};
use raft_actor_testkit::Cluster;

use crate::support::{Sum, simulate};

type Nodes = BTreeMap<NodeId, Evidence>;

const GROUP: GroupId = GroupId(0);

async fn evidence(cluster: &Cluster<Sum>) -> Nodes {
    let mut nodes = Nodes::new();
    for (id, node) in cluster.nodes() {
        nodes.insert(*id, node.status().await.into());
    }
    nodes
}

/// Starts a cluster in which node 1 leads.
async fn start(runtime: SharedRuntime, count: u64) -> Cluster<Sum> {
    let cluster = Cluster::start(runtime, count, Config::default(), Sum::default).await.unwrap();
    cluster.sleep(Duration::from_secs(5)).await;
    let leader = cluster.leader().await;
    if leader != NodeId(1) {
        cluster.node(leader).transfer_leadership(Some(NodeId(1))).await.unwrap();
    }
    cluster.sleep(Duration::from_secs(1)).await;
    cluster
}

fn healthy(count: u64) -> Nodes {
    simulate(1, async |simulator| evidence(&start(simulator, count).await).await)
}

fn status(nodes: &mut Nodes, node: u64) -> &mut Status {
    nodes.get_mut(&NodeId(node)).unwrap().groups.get_mut(&GROUP).unwrap()
}

fn peer(nodes: &mut Nodes, node: u64) -> &mut PeerStatus {
    status(nodes, 1).peers.get_mut(&NodeId(node)).unwrap()
}

fn problems(health: &Health) -> Vec<(u64, Cause)> {
    health.groups[&GROUP].problems.iter().map(|(node, cause)| (node.0, *cause)).collect()
}

#[test]
fn a_healthy_cluster_can_lose_a_minority() {
    for (count, tolerated) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
        let health = Health::of(&healthy(count));
        assert_eq!((health.is_healthy(), health.failures_tolerated()), (true, Some(tolerated)), "{health:?}");
    }
    assert!(!Health::of(&Nodes::new()).is_writable());
}

#[test]
fn a_voter_with_any_problem_is_no_spare() {
    const LONG: Option<Duration> = Some(Duration::from_secs(9));
    type Fault = fn(&mut Nodes);
    let faults: &[(Cause, Fault)] = &[
        (Cause::Silent, |nodes| drop(nodes.remove(&NodeId(3)))),
        (Cause::NotStarted, |nodes| drop(nodes.insert(NodeId(3), Evidence::default()))),
        (Cause::Failed, |nodes| status(nodes, 3).failure = Some(String::new())),
        (Cause::Stopping, |nodes| status(nodes, 3).is_stopping = true),
        (Cause::LostData, |nodes| status(nodes, 3).incarnation ^= 1 << 40),
        (Cause::OtherCluster, |nodes| {
            let node = status(nodes, 3);
            (node.membership, node.membership_log_id.term) =
                (node.membership.clone().with_genesis(9), Term(99));
        }),
        (Cause::Rejected, |nodes| {
            let node = status(nodes, 3);
            (node.refusal, node.last_log_id) = (Some(String::new()), Default::default());
        }),
        (Cause::DiskStalled, |nodes| status(nodes, 3).disk_stalled_for = LONG),
        (Cause::NoContact, |nodes| status(nodes, 3).leader = Some(NodeId(2))),
        (Cause::NoContact, |nodes| status(nodes, 3).term = Term(99)),
        (Cause::NoContact, |nodes| peer(nodes, 3).last_contact = None),
        (Cause::NoContact, |nodes| peer(nodes, 3).last_contact = LONG),
        (Cause::NoContact, |nodes| status(nodes, 1).unreachable = [NodeId(3)].into()),
        (Cause::CannotReplicate, |nodes| status(nodes, 3).replication_error = Some(String::new())),
        (Cause::ApplyStalled, |nodes| status(nodes, 3).apply_stalled_for = LONG),
        (Cause::Fenced, |nodes| status(nodes, 3).fence = Some(Term(1))),
        (Cause::CatchingUp, |nodes| peer(nodes, 3).lag = 1001),
        (Cause::CatchingUp, |nodes| peer(nodes, 3).state = PeerState::Snapshot),
        (Cause::CatchingUp, |nodes| peer(nodes, 3).match_index = LogIndex(1)),
        (Cause::CatchingUp, |nodes| status(nodes, 3).is_behind = Some(true)),
        (Cause::CatchingUp, |nodes| {
            let node = status(nodes, 3);
            (node.is_behind, node.commit_index) = (None, LogIndex(20_000));
        }),
        (Cause::CatchingUp, |nodes| {
            let node = status(nodes, 3);
            node.membership = node.membership.clone().with_incarnation(NodeId(3), 0);
        }),
        (Cause::Storage, |nodes| status(nodes, 3).storage_warning = Some(String::new())),
        (Cause::Partitioned, |nodes| status(nodes, 3).unreachable = [NodeId(2)].into()),
    ];
    for (cause, fault) in faults {
        let mut nodes = healthy(3);
        fault(&mut nodes);
        let health = Health::of(&nodes);
        assert_eq!(problems(&health), [(3, *cause)]);
        assert_eq!((health.is_healthy(), health.failures_tolerated()), (false, Some(0)), "{cause:?}");
    }
}

#[test]
fn writes_need_a_working_leader_and_a_quorum_that_respond_themselves() {
    for silent in [&[1][..], &[2, 3]] {
        let mut nodes = healthy(3);
        nodes.retain(|node, _| !silent.contains(&node.0));
        assert!(!Health::of(&nodes).is_writable(), "{silent:?}");
    }
    let mut nodes = healthy(3);
    status(&mut nodes, 1).apply_stalled_for = Some(Duration::from_secs(9));
    assert!(!Health::of(&nodes).is_writable());
}

#[test]
fn the_rejection_by_a_stray_node_matters_only_to_a_sole_voter() {
    for (count, expected) in [(3, vec![]), (1, vec![(1, Cause::Disputed)])] {
        let mut nodes = healthy(count);
        (1..=count).for_each(|node| status(&mut nodes, node).refusal = Some(String::new()));
        assert_eq!(problems(&Health::of(&nodes)), expected);
    }
}

#[test]
fn joint_consensus_witnesses_and_priority_zero_reduce_the_spare_nodes() {
    let voters = |ids: &[u64]| Membership::new(ids.iter().map(|id| (NodeId(*id), String::new()))).unwrap();
    let three = || voters(&[1, 2, 3]);
    for (members, tolerated) in [
        (three().enter_joint(&voters(&[1, 2])), 0),
        (voters(&[1, 2]).enter_joint(&three()), 0),
        (three().with_witness(NodeId(3)).unwrap(), 1),
        (three().with_witness(NodeId(3)).unwrap().with_witness(NodeId(2)).unwrap(), 0),
        (three().with_priority(NodeId(3), 0).unwrap(), 0),
    ] {
        let mut nodes = healthy(3);
        status(&mut nodes, 1).membership = members;
        let health = Health::of(&nodes);
        assert_eq!((health.is_healthy(), health.failures_tolerated()), (true, Some(tolerated)), "{health:?}");
    }
}

#[test]
fn every_group_of_the_shard_map_must_run() {
    let (mut nodes, mut layout) = (healthy(3), ShardLayout::default());
    nodes.get_mut(&NodeId(1)).unwrap().layout = Some(layout.clone());
    assert!(Health::of(&nodes).lacks_map && !Health::of(&nodes).is_writable());
    layout.revision = 1;
    layout.members.insert(GroupId(5), [3, 4].map(NodeId).into());
    layout.shards.insert(GroupId(5), [ShardId(7)].into());
    nodes.get_mut(&NodeId(2)).unwrap().layout = Some(layout);
    let health = Health::of(&nodes);
    assert!(!health.is_writable());
    assert_eq!(health.unavailable_shards, BTreeSet::from([ShardId(7)]));
    assert_eq!(Vec::from_iter(health.obstacles(NodeId(3))), [(GroupId(5), Cause::NotStarted)]);
    assert_eq!(health.obstacles(NodeId(2)).count(), 0);
}

#[test]
fn only_the_alarms_of_members_count() {
    for (node, impact, expected) in [
        (2, Impact::Warning, (false, Some(1))),
        (2, Impact::NoWrites, (false, None)),
        (9, Impact::NoWrites, (true, Some(1))),
    ] {
        let mut nodes = healthy(3);
        nodes.entry(NodeId(node)).or_default().alarms.push(Alarm::new(impact, "test", ""));
        let health = Health::of(&nodes);
        assert_eq!((health.is_healthy(), health.failures_tolerated()), expected);
    }
}

#[test]
fn a_node_with_an_empty_disk_never_counts() {
    simulate(1, async |simulator| {
        let mut cluster = start(simulator.clone(), 3).await;
        let stopped = cluster.forget_node(NodeId(3)).unwrap();
        stopped.shutdown().await;
        assert!(stopped.status().await.is_stopping);
        cluster.lose_disk(NodeId(3));
        cluster.start_node(NodeId(3), simulator).await.unwrap();
        for _ in 0..200 {
            assert_eq!(problems(&Health::of(&evidence(&cluster).await)), [(3, Cause::LostData)]);
            cluster.sleep(Duration::from_millis(20)).await;
        }
    });
}

#[test]
fn a_follower_that_lacks_one_entry_for_long_has_stalled() {
    simulate(1, async |simulator| {
        let cluster = start(simulator, 3).await;
        // The delay grows slowly, so that the follower keeps receiving old heartbeats.
        for step in 1..=100 {
            cluster.network().slow(NodeId(1), NodeId(3), Duration::from_millis(50 * step));
            cluster.sleep(Duration::from_millis(100)).await;
        }
        cluster.node(NodeId(1)).write(1).await.unwrap();
        for expected in [vec![], vec![(3, Cause::ReplicationStalled)], vec![]] {
            assert_eq!(problems(&Health::of(&evidence(&cluster).await)), expected);
            cluster.sleep(Duration::from_secs(4)).await;
        }
    });
}

#[test]
fn evidence_survives_a_format_without_field_names() {
    simulate(1, async |runtime| {
        let mut all = Vec::from_iter(evidence(&start(runtime, 3).await).await.into_values());
        all[0].layout = Some(ShardLayout::default());
        all[1].notices.insert("name".to_owned(), "message".to_owned());
        for evidence in all.into_iter().chain([Evidence::default()]) {
            let expected = Evidence::from_bytes(&evidence.to_bytes()).unwrap();
            assert_eq!(expected.groups.len(), evidence.groups.len());
            let bytes = postcard::to_vec(&evidence).unwrap();
            assert_eq!(postcard::from_bytes::<Evidence>(&bytes).unwrap(), expected);
        }
        assert!(Evidence::from_bytes(b"{").is_err());
    });
}

#[test]
fn even_a_learner_with_another_result_fails_health() {
    let mut nodes = simulate(1, async |simulator| {
        let cluster = start(simulator, 4).await;
        let change = raft_actor::MembershipChange::new().demote(NodeId(4));
        cluster.node(NodeId(1)).change_membership(change).await.unwrap();
        cluster.sleep(Duration::from_secs(1)).await;
        evidence(&cluster).await
    });
    let mismatch = "build 00000002 on node 4 gets another result for the entry at index 9";
    for (error, is_working) in [("node 4 cannot read entry 9", true), (mismatch, false)] {
        status(&mut nodes, 4).replication_error = Some(error.to_owned());
        assert_eq!(Health::of(&nodes).is_working(), is_working, "{error}");
    }
}
