//! A frozen machine is replaced by another one with the same id.

use futures_util::future::join_all;
use raft_actor::{Config, NodeId};
use raft_actor_testkit::{Network, internal::site::Site};

use crate::support::{Sum, simulate};

#[test]
fn the_late_end_of_the_old_connection_does_not_make_the_successor_unreachable() {
    simulate(1, async |simulator| {
        let cluster: Site = Site::new(&simulator, 3, Config::default());
        cluster.set_priority(2, 0);
        cluster.set_priority(3, 0);
        let nodes = join_all((1..=3).map(|node| cluster.start(node, Sum::default()))).await;
        cluster.sleep(3000).await;
        let (leader, id, machine) = (&nodes[0], NodeId(2), NodeId(4));
        cluster.network.freeze(id);
        leader.write(1).await.unwrap();
        leader.remove_member(id).await.unwrap();
        // The leader stops sending to the old machine, but its last send hangs for a second.
        raft_actor::runtime::sleep(&*cluster.runtime, Config::default().election_timeout_max).await;

        cluster.machine(machine.0).id = id;
        cluster.start(machine.0, Sum::default()).await;
        leader.add_learner(id, Network::address(machine)).await.unwrap();
        cluster.sleep(5000).await;
        assert_eq!(leader.status().await.unreachable, [].into());
    });
}
