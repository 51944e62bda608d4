//! A restored or recovered cluster repeats no term and no log index.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raft_actor::{
    Config, Consistency, Node, NodeId,
    node::recovery::ClusterRecovery,
    runtime::{Runtime, sleep, timeout},
    state_machine::Witness,
    types::{ClusterId, LogId},
};
use raft_actor_testkit::{Cluster, MemoryLog, MemorySnapshots, Network, SimRuntime, internal::site::Site};

use crate::support::{Sum, TestCluster, simulate, simulate_on_one_machine};

#[test]
fn a_second_restore_does_not_repeat_log_ids() {
    simulate_on_one_machine(1, async |runtime| {
        let old = Cluster::start(runtime.clone(), 1, Config::default(), Sum::default).await.unwrap();
        let backup = old.node(NodeId(1)).backup(Consistency::Linearizable).await.unwrap();
        let file = concat!(env!("CARGO_TARGET_TMPDIR"), "/restored-twice.backup");
        backup.write_to(ClusterId(1), &mut std::fs::File::create(file).unwrap()).unwrap();
        let mut ids = Vec::new();
        for id in [2, 3].map(NodeId) {
            let builder = Node::builder(id, Sum::default()).members([(id, Network::address(id))]);
            let builder = builder.restore(file).storage(MemoryLog::new()).snapshots(MemorySnapshots::new());
            let builder = builder.transport(old.network().transport(id)).runtime(runtime.clone());
            ids.push(builder.start().await.unwrap().write_with_id(1).await.unwrap().0);
        }
        assert_ne!(ids[0], ids[1]);
    });
}

/// Three nodes that start from a backup.
struct Restored {
    cluster: Site,
    nodes: BTreeMap<u64, Node<Sum>>,
    witness: Option<Node<Witness>>,
}

impl Restored {
    async fn new(simulator: &Arc<SimRuntime>, file: &str, running: &[u64]) -> Restored {
        let cluster: Site = Site::new(simulator, 3, Config::default());
        (1..=3).for_each(|node| cluster.volume(node).replace_log(MemoryLog::new().with_incarnation(node)));
        cluster.change_machines(|machine| machine.restore = Some(file.into()));
        cluster.network.delay(Duration::from_millis(1)..=Duration::from_millis(20));
        let mut restored = Restored { cluster, nodes: BTreeMap::new(), witness: None };
        for node in running {
            restored.start(*node).await;
        }
        restored
    }

    async fn start(&mut self, node: u64) {
        self.nodes.insert(node, self.cluster.start(node, Sum::default()).await);
    }

    /// Starts node 3 as a witness. Call this before the other nodes start.
    async fn start_witness(&mut self) {
        self.cluster.set_witness(3);
        self.witness = Some(self.cluster.start_witness(3, |it| it).await.unwrap());
    }

    fn crash(&mut self, node: u64) {
        self.cluster.crash(node);
        self.nodes.remove(&node);
    }
}

async fn save(node: &Node<Sum>, name: &str) -> String {
    let file = format!("{}/{name}.backup", env!("CARGO_TARGET_TMPDIR"));
    let backup = node.backup(Consistency::Linearizable).await.unwrap();
    backup.write_to(ClusterId(1), &mut std::fs::File::create(&file).unwrap()).unwrap();
    file
}

#[track_caller]
fn assert_far_above(id: LogId, earlier: LogId) {
    assert!(id.term > earlier.term && id.index.0 > earlier.index.0 + 10_000, "{id} after {earlier}");
    assert!(id.index.0 < 1 << 53, "{id}");
}

#[test]
fn ids_increase_with_each_restore_of_any_backup() {
    simulate(1, async |simulator| {
        let old = TestCluster::running(&simulator).await;
        let mut last = old.node(1).write_with_id(40).await.unwrap().0;
        let mut files = vec![save(old.node(1), "generation").await];
        for (round, (file, sum)) in [(0, 41), (0, 41), (2, 42), (2, 42), (0, 41)].into_iter().enumerate() {
            let mut new = Restored::new(&simulator, &files[file], &[2, 3]).await;
            let (id, output) = new.nodes[&2].write_with_id(1).await.unwrap();
            assert_far_above(id, last);
            last = id;
            // A node with a later clock reading follows the others.
            new.start(1).await;
            assert_eq!((output, new.nodes[&1].read(|sum| sum.0).await), (sum, Ok(sum)));
            assert_eq!(new.nodes[&1].status().await.term, id.term);
            files.push(save(&new.nodes[&1], &format!("generation{round}")).await);
        }
    });
}

#[test]
fn the_nodes_agree_on_one_skip_although_their_leaders_fail() {
    let mut repeated = 0;
    for seed in 0..200 {
        simulate(seed, async |simulator| {
            let old = TestCluster::running(&simulator).await;
            let before = old.node(1).write_with_id(40).await.unwrap().0;
            let mut new = Restored::new(&simulator, &save(old.node(1), "failing").await, &[1, 2, 3]).await;
            let mut down = None;
            for _ in 0..=seed % 4 {
                let leader = timeout(&*simulator, Duration::from_secs(60), async {
                    for (id, node) in new.nodes.iter().cycle() {
                        if node.status().await.leader == Some(NodeId(*id)) {
                            return *id;
                        }
                        sleep(&*simulator, Duration::from_millis(1)).await;
                    }
                    unreachable!("two nodes run")
                });
                let leader = leader.await.expect("the nodes elect a leader");
                sleep(&*simulator, Duration::from_millis(simulator.random() % 60)).await;
                new.crash(leader);
                if let Some(previous) = down.replace(leader) {
                    new.start(previous).await;
                }
            }
            sleep(&*simulator, Duration::from_secs(10)).await;
            let written = new.nodes.values().next().unwrap().write_with_id(2).await;
            assert_far_above(written.unwrap_or_else(|error| panic!("seed {seed}: {error}")).0, before);
            new.start(down.unwrap()).await;
            let mut snapshots = Vec::new();
            for node in new.nodes.values() {
                assert_eq!(node.read(|sum| sum.0).await, Ok(42), "seed {seed}");
                snapshots.push(node.status().await.snapshot.unwrap());
            }
            assert!(snapshots.iter().all(|it| it.last == snapshots[0].last), "seed {seed}: {snapshots:?}");
            repeated += u32::from(snapshots.iter().any(|it| it.id != snapshots[0].id));
        });
    }
    assert!(repeated > 0, "in some runs, several nodes write the snapshot");
}

#[test]
fn a_survivor_skips_the_ids_that_it_has_missed_once() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::running(&simulator).await;
        let leader = test.cluster.leader().await.0;
        let survivor = leader % 3 + 1;
        test.node(leader).write(40).await.unwrap();
        assert_eq!(test.sum_on(survivor).await, 40);
        test.crash(survivor);
        let lost = test.node(leader).write_with_id(100).await.unwrap().0;
        (1..=3).filter(|node| *node != survivor).for_each(|node| test.crash(node));
        let mut log = test.cluster.log(NodeId(survivor));
        let snapshots = test.cluster.snapshots(NodeId(survivor));
        let recovery = ClusterRecovery::inspect(&mut log, Some(&snapshots)).await.unwrap();
        recovery.with_unix_time(simulator.unix_time()).force_new_cluster(NodeId(survivor)).await.unwrap();
        test.start(survivor).await;
        let first = test.node(survivor).write_with_id(1).await.unwrap().0;
        assert_far_above(first, lost);
        test.crash(survivor);
        test.start(survivor).await;
        let (second, sum) = test.node(survivor).write_with_id(1).await.unwrap();
        assert_eq!((second.index.0, sum), (first.index.0 + 2, 42));
    });
}

#[test]
fn a_witness_brings_a_full_node_across_the_skip() {
    for seed in 0..100 {
        simulate(seed, async |simulator| {
            let old = TestCluster::running(&simulator).await;
            old.node(1).write(40).await.unwrap();
            let mut new = Restored::new(&simulator, &save(old.node(1), "witness").await, &[]).await;
            new.start_witness().await;
            new.start(1).await;
            for _ in 0..seed % 4 {
                while new.nodes[&1].status().await.leader != Some(NodeId(1)) {
                    assert!(simulator.now().0 < 200_000_000_000, "seed {seed}: node 1 never leads");
                    sleep(&*simulator, Duration::from_millis(2)).await;
                }
                sleep(&*simulator, Duration::from_millis(simulator.random() % 40)).await;
                new.crash(1);
                new.start(1).await;
            }
            sleep(&*simulator, Duration::from_secs(10)).await;
            assert_eq!(new.nodes[&1].write(2).await, Ok(42), "seed {seed}");
            new.crash(1);
            new.start(2).await;
            sleep(&*simulator, Duration::from_secs(10)).await;
            assert_eq!(new.nodes[&2].write(1).await, Ok(43), "seed {seed}");
        });
    }
}
