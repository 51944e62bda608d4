//! A frozen machine is replaced by another one with the same id.

use futures_util::future::join_all;
use raft_actor::{Config, Node, NodeId};
use raft_actor_testkit::{MemoryLog, Network};

use crate::support::{MixedCluster, Sum, simulate};

#[test]
fn the_late_end_of_the_old_connection_does_not_make_the_successor_unreachable() {
    simulate(1, async |simulator| {
        let mut cluster = MixedCluster::new(&simulator, 3, Config::default());
        cluster.priorities = vec![(NodeId(2), 0), (NodeId(3), 0)];
        let nodes = join_all((1..=3).map(|node| cluster.start(node, Sum::default()))).await;
        cluster.sleep(3).await;
        let (leader, id, machine) = (&nodes[0], NodeId(2), NodeId(4));
        cluster.network.freeze(id);
        leader.write(1).await.unwrap();
        leader.remove_member(id).await.unwrap();
        // The leader stops sending to the old machine, but its last send hangs for a second.
        raft_actor::runtime::sleep(&*cluster.runtime, cluster.config.election_timeout_max).await;

        cluster.network.host(machine, id);
        let successor = Node::builder(id, Sum::default()).join().storage(MemoryLog::new());
        let successor = successor.transport(cluster.network.transport(machine));
        let successor = successor.runtime(cluster.runtime.clone()).start().await.unwrap();
        cluster.network.attach(machine, successor.inbox());
        leader.add_learner(id, Network::address(machine)).await.unwrap();
        cluster.sleep(5).await;
        assert_eq!(leader.status().await.unreachable, [].into());
    });
}
