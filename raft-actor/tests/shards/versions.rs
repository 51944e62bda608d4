//! The version of the application is decided once for the whole cluster.

use raft_actor::{GroupId, NodeId, WriteError};

use super::{
    cluster::{Cluster, join},
    releases::{Counter, V1, V2, key_in, move_to, restart, start},
};
use crate::support::simulate;

#[test]
fn version_max_on_one_node_holds_back_the_whole_cluster() {
    simulate(1, async |simulator| {
        let (cluster, command) = (Cluster::new(&simulator), V2::<1> { key: 0, limit: Some(9) });
        start::<Counter<V1>>(&cluster, &[1, 2, 3]).await;
        cluster.configure(|config| config.version_max = 1);
        restart::<Counter<V2>>(&cluster, &[4]).await;
        cluster.configure(|config| config.version_max = 0);
        let new = restart::<Counter<V2>>(&cluster, &[5, 3, 2, 1]).await;
        assert_eq!(new.write(command.clone()).await, Err(WriteError::NotYet { version: 2, in_force: 1 }));

        let old = restart::<Counter<V1>>(&cluster, &[3, 2, 1]).await;
        assert_eq!(old.write(V1 { key: 0 }).await, Ok(1));
        let new = restart::<Counter<V2>>(&cluster, &[4, 3, 2, 1]).await;
        assert_eq!(new.write(command).await, Ok(2));
        // Release 9cbe1214 can apply the map only at this version.
        assert_eq!(cluster.groups(1).status().await[&GroupId(0)].membership.version(), 1);
    });
}

#[test]
fn a_node_that_is_down_holds_back_the_groups_that_it_does_not_run() {
    simulate(1, async |simulator| {
        let (cluster, command) = (Cluster::new(&simulator), V2::<1> { key: 0, limit: Some(9) });
        start::<Counter<V1>>(&cluster, &[1]).await;
        cluster.crash(NodeId(5));
        let new = restart::<Counter<V2>>(&cluster, &[4, 3, 2, 1]).await;
        assert_eq!(new.write(command.clone()).await, Err(WriteError::NotYet { version: 2, in_force: 1 }));
        restart::<Counter<V2>>(&cluster, &[5]).await;
        assert_eq!(new.write(command).await, Ok(1));
    });
}

#[test]
fn a_new_group_gets_the_version_of_the_cluster_despite_a_limit_and_a_member_that_is_down() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        start::<Counter<V2>>(&cluster, &[1]).await;
        cluster.crash(NodeId(4));
        // After these restarts, only the log of group 3 contains the decision.
        cluster.configure(|config| config.version_max = 1);
        let node = restart::<Counter<V2>>(&cluster, &[1, 2, 3, 5]).await;
        node.change(join(4, &[2, 3, 4])).await.unwrap();
        // Each move first waits for the probe of node 4.
        cluster.sleep(10_000).await;
        assert!(node.map().await.unwrap().is_settled());
        assert_eq!(move_to(&cluster, &node, 3).await, 3);
        assert_eq!(move_to(&cluster, &node, 4).await, 4);
        assert_eq!(node.write(V2 { key: key_in(0), limit: Some(9) }).await, Ok(1));
    });
}

#[test]
fn the_last_report_of_a_silent_member_does_not_hold_back_its_group() {
    simulate(1, async |simulator| {
        let cluster = Cluster::new(&simulator);
        start::<Counter<V1>>(&cluster, &[1, 2, 3]).await;
        let new = restart::<Counter<V2>>(&cluster, &[5, 4, 2, 1]).await;
        cluster.elect(0, 2).await;
        cluster.elect(3, 1).await;
        cluster.network.partition(NodeId(1), NodeId(3));
        restart::<Counter<V2>>(&cluster, &[3]).await;
        assert_eq!(new.write(V2 { key: 0, limit: Some(9) }).await, Ok(1));
    });
}

#[test]
fn the_first_write_of_a_new_cluster_can_use_the_newest_version() {
    for seed in 1..=5 {
        simulate(seed, async |simulator| {
            let cluster = Cluster::new(&simulator);
            for id in 1..=4 {
                cluster.restart_as::<Counter<V2>>(NodeId(id)).await;
            }
            let node = cluster.restart_as::<Counter<V2>>(NodeId(5)).await;
            assert_eq!(node.write(V2 { key: 0, limit: Some(9) }).await, Ok(1));
        });
    }
}
