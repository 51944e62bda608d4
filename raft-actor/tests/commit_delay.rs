//! A leader that applies first lets its commit index wait a moment for the next write.

use std::time::Duration;

use raft_actor::{Config, Consistency, NodeId};
use raft_actor_testkit::Cluster;

use crate::support::{Sum, simulate_on_one_machine};

const HOP: Duration = Duration::from_micros(50);

#[test]
fn a_lone_client_saves_a_message_and_no_client_of_a_follower_waits() {
    simulate_on_one_machine(1, async |runtime| {
        let mut bytes = Vec::new();
        for applies_first in [false, true] {
            let mut config = Config::default();
            config.skip_panics = Some(applies_first);
            let cluster = Cluster::start(runtime.clone(), 3, config, Sum::default).await.unwrap();
            let leader = cluster.leader().await;
            let (follower, network) = (NodeId(leader.0 % 3 + 1), cluster.network());
            let (leader, before) = (cluster.node(leader), network.bytes_carried_to(follower));
            network.bandwidth(1 << 40);
            network.delay(HOP..=HOP);
            for _ in 0..100 {
                leader.write(1).await.unwrap();
                // The time until the next request of a nearby client.
                cluster.sleep(2 * HOP).await;
            }
            bytes.push(network.bytes_carried_to(follower) - before);
            let follower = cluster.node(follower);
            cluster.sleep(Duration::from_millis(2)).await;
            assert_eq!(follower.read_with(Consistency::Local, |it| it.0).await, Ok(100));

            let began = runtime.now();
            for sum in 101..=110 {
                leader.write(1).await.unwrap();
                assert_eq!(follower.read(|it| it.0).await, Ok(sum));
            }
            assert!(runtime.now().since(began) < Duration::from_millis(8));
            follower.write(1).await.unwrap();
            cluster.sleep(4 * HOP).await;
            assert_eq!(follower.read_with(Consistency::Local, |it| it.0).await, Ok(111));
            cluster.shutdown().await;
        }
        assert!(bytes[1] < bytes[0] * 3 / 4, "{bytes:?}");
    });
}
