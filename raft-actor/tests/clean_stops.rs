//! What survives a clean stop or a failover: the state without a replay, the log, and the idle time.

use std::time::Duration;

use raft_actor::{Config, Consistency, NodeId, Sessions, node::ShutdownOutcome, sessions::SessionCommand};
use raft_actor_testkit::Cluster;

use crate::support::{Sum, simulate_on_one_machine};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_stop_takes_a_snapshot_and_keeps_the_previous_one_and_the_log() {
    simulate_on_one_machine(1, async |runtime| {
        let (id, mut config) = (NodeId(1), Config::default());
        config.trailing_entries = 0;
        let new_state = || Sessions::new(Sum::default());
        let mut cluster = Cluster::start(runtime.clone(), 3, config, new_state).await.unwrap();
        let write = async |cluster: &Cluster<Sessions<Sum>>| {
            let leader = cluster.node(cluster.leader().await);
            let (written, _) = leader.write_with_id(SessionCommand::WithoutSession(1)).await.unwrap();
            cluster.sleep(SECOND).await;
            written
        };
        write(&cluster).await;
        let (previous, first) = (cluster.snapshots(id).all(), cluster.node(id).status().await.first_index);
        for _ in 0..3 {
            let written = write(&cluster).await;
            assert_eq!(cluster.node(id).shutdown().await, ShutdownOutcome::Clean);
            cluster.forget_node(id);
            cluster.start_node(id, runtime.clone()).await.unwrap();
            cluster.sleep(SECOND).await;
            let all = cluster.snapshots(id).all();
            assert!(all.len() == 2 && all[..1] == previous && all[1].last >= written, "{all:?}");
            assert_eq!(cluster.node(id).status().await.first_index, first);
        }

        let written = write(&cluster).await;
        let regular = cluster.node(id).snapshot().await.unwrap();
        cluster.sleep(SECOND).await;
        assert_eq!(cluster.snapshots(id).all(), [regular]);
        assert!(cluster.node(id).status().await.first_index > written.index);
    });
}

#[test]
fn idle_time_survives_a_failover_and_a_stop_of_all_nodes() {
    simulate_on_one_machine(1, async |runtime| {
        let mut cluster = Cluster::start(runtime.clone(), 3, Config::default(), Sum::default).await.unwrap();
        let old = cluster.leader().await;
        cluster.sleep(SECOND).await;
        let last = cluster.node(old).status().await.last_log_id;
        cluster.sleep(SECOND * 100).await;
        assert_eq!(cluster.node(old).status().await.last_log_id, last);

        cluster.forget_node(old);
        let (ids, mut times) = (Vec::from_iter(cluster.nodes().keys().copied()), Vec::new());
        for _ in 0..100 {
            let read = cluster.node(ids[0]).read_with_time(Consistency::Local, |_, now| now);
            times.push(read.await.unwrap());
            cluster.sleep(SECOND / 20).await;
        }
        assert!(times.is_sorted(), "{times:?}");
        let after_failover = cluster.node(cluster.leader().await).status().await.last_log_time;
        assert!((99_500..102_000).contains(&after_failover.0), "{after_failover:?}");

        cluster.sleep(SECOND * 100).await;
        for id in &ids {
            cluster.node(*id).shutdown().await;
            cluster.forget_node(*id);
        }
        for id in &ids {
            cluster.start_node(*id, runtime.clone()).await.unwrap();
        }
        let after_stop = cluster.node(cluster.leader().await).status().await.last_log_time;
        assert!(after_stop.since(after_failover) >= SECOND * 102, "{after_stop:?}");
    });
}
