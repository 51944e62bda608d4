//! Tests the basic behaviour of a node: it runs on every runtime, limits pending writes, transfers
//! leadership, and shuts down cleanly.

use std::{sync::Arc, time::Duration};

use raft_actor::{
    config::Config,
    error::{StartError, WriteError},
    node::Node,
    runtime::{SharedRuntime, actix::ActixRuntime, tokio::TokioRuntime},
    types::{NodeId, Role},
};

use crate::support::{Sum, simulate_on_one_machine, single_node, three_nodes};

/// The application. It does not know which runtime it runs on.
async fn count_to_three(runtime: SharedRuntime) {
    let cluster = three_nodes::<Sum>(&runtime).await;
    let leader = cluster.leader().await;
    let mut outputs = Vec::new();
    for node in cluster.nodes().values() {
        outputs.push(node.write(1).await.expect("every node accepts writes"));
    }
    assert_eq!(outputs, [1, 2, 3], "each output includes the earlier writes");
    for node in cluster.nodes().values() {
        assert_eq!(node.read(|sum| sum.0).await, Ok(3), "a linearizable read on {}", node.id());
    }
    let status = cluster.node(leader).status().await;
    assert_eq!(status.role, Role::Leader);
    assert_eq!(status.peers.len(), 2);
    cluster.shutdown().await;
}

#[actix::test]
async fn the_application_runs_on_actix() {
    count_to_three(Arc::new(ActixRuntime::new(1).expect("the runtime starts"))).await;
}

#[tokio::test]
async fn the_application_runs_on_tokio() {
    count_to_three(Arc::new(TokioRuntime::current())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_application_runs_on_tokio_with_two_threads() {
    count_to_three(Arc::new(TokioRuntime::current())).await;
}

#[test]
fn the_application_runs_on_the_simulator() {
    simulate_on_one_machine(7, count_to_three);
}

async fn alone(config: Config, runtime: SharedRuntime) -> Node<Sum> {
    single_node(&runtime, Sum::default()).config(config).start().await.expect("the node starts")
}

#[test]
fn a_write_above_the_limit_is_rejected_immediately() {
    simulate_on_one_machine(3, async |runtime| {
        let mut config = Config::default();
        config.pending_writes_max = 2;
        let node = alone(config, runtime).await;
        let (first, second, third) =
            futures_util::future::join3(node.write(1), node.write(1), node.write(1)).await;
        assert_eq!((first, second), (Ok(1), Ok(2)));
        assert_eq!(third, Err(WriteError::Overloaded));
        assert_eq!(node.read(|sum| sum.0).await, Ok(2));
        assert_eq!(node.write(1).await, Ok(3), "the limit is available again");
        node.shutdown().await;
    });
}

#[test]
fn a_stopped_node_rejects_writes_and_still_reports_its_status() {
    simulate_on_one_machine(4, async |runtime| {
        let node = alone(Config::default(), runtime).await;
        assert_eq!(node.write(5).await, Ok(5));
        node.shutdown().await;
        assert_eq!(node.write(5).await, Err(WriteError::Stopped));
        let status = node.status().await;
        assert_eq!(status.applied_index, status.last_log_id.index);
        assert_eq!(status.failure, None);
        assert_eq!(node.stopped().await, None);
    });
}

#[test]
fn a_clean_shutdown_transfers_leadership_without_an_election_timeout() {
    simulate_on_one_machine(5, async |runtime| {
        let mut cluster = three_nodes::<Sum>(&runtime).await;
        let old = cluster.leader().await;
        let before = runtime.now();
        cluster.node(old).shutdown().await;
        cluster.forget_node(old);
        let new = cluster.leader().await;
        assert_ne!(old, new);
        let took = runtime.now().since(before);
        assert!(took < Duration::from_millis(300), "the next leader is elected within 300 ms: {took:?}");
        assert_eq!(cluster.node(new).write(1).await, Ok(1));
        cluster.shutdown().await;
    });
}

/// The core rejects writes during a leadership transfer. The node keeps their commands, and forwards them
/// to the next leader.
#[test]
fn writes_during_a_leadership_transfer_are_applied_by_the_next_leader() {
    simulate_on_one_machine(8, async |runtime| {
        let cluster = three_nodes::<Sum>(&runtime).await;
        let old = cluster.leader().await;
        let node = cluster.node(old);
        cluster.network().delay(Duration::from_millis(10)..=Duration::from_millis(10));
        let write = async |after: u64| {
            cluster.sleep(Duration::from_millis(after)).await;
            node.write(10_u64.pow(after as u32)).await
        };
        let writes = futures_util::future::join4(write(0), write(1), write(2), write(3));
        let (ended, (first, second, third, fourth)) =
            futures_util::future::join(node.transfer_leadership(None), writes).await;
        assert_eq!(ended, Ok(()));
        for outcome in [&first, &second, &third, &fourth] {
            assert!(outcome.is_ok(), "{outcome:?}");
        }
        let new = cluster.leader().await;
        assert_ne!(old, new);
        assert_eq!(cluster.node(new).read(|sum| sum.0).await, Ok(1_111), "each write is applied once");
        cluster.shutdown().await;
    });
}

#[test]
fn a_node_that_is_not_an_initial_member_does_not_start() {
    simulate_on_one_machine(6, async |runtime| {
        let start =
            |members: Vec<(NodeId, String)>| single_node(&runtime, Sum::default()).members(members).start();
        assert!(matches!(start(vec![]).await, Err(StartError::NoMembers { node: NodeId(1) })));
        let others = vec![(NodeId(2), "elsewhere".to_owned())];
        assert!(matches!(start(others).await, Err(StartError::NotAMember { node: NodeId(1) })));
    });
}

#[test]
fn the_smallest_application_has_at_most_40_lines() {
    let source = include_str!("../examples/counter.rs");
    let mut is_import = false;
    let mut count = 0;
    for line in source.lines().map(str::trim) {
        is_import |= line.starts_with("use ");
        if !is_import && !line.is_empty() && !line.starts_with("//") {
            count += 1;
        }
        is_import &= !line.ends_with(';');
    }
    assert!(
        (30..=40).contains(&count),
        "the example has 30 to 40 lines without imports and comments: {count}"
    );
}
