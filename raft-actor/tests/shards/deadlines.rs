//! A data group reports the backlog of deadlines in its shards.

use std::time::Duration;

use super::cluster::{Cluster, NODES};
use crate::{
    deadline_backlogs::{MACHINES, Timer, check_backlogs},
    support::simulate,
};

#[test]
fn the_status_shows_the_backlog_and_the_slow_fire_of_a_shard_while_they_last() {
    simulate(1, async |simulator| {
        let (cluster, mut nodes) = (Cluster::new(&simulator), Vec::new());
        // The jumps of the clocks must cause no election.
        let timeouts = [300, 1500, 3000].map(Duration::from_millis);
        cluster.configure(|it| {
            [it.heartbeat_interval, it.election_timeout_min, it.election_timeout_max] = timeouts
        });
        for id in NODES {
            nodes.push(cluster.restart_as::<Timer>(id).await);
        }
        cluster.sleep(20_000).await;
        MACHINES.set(cluster.machines.values().map(|it| it.tasks.clone()).collect());
        check_backlogs(async |command, milliseconds| {
            nodes[0].write(command).await.unwrap();
            cluster.sleep(milliseconds).await;
            let mut statuses = Vec::new();
            for replica in NODES.iter().flat_map(|id| cluster.groups(id.0).nodes().into_values()) {
                statuses.push(replica.status().await);
            }
            statuses
        })
        .await;
        MACHINES.take();
    });
}
