//! A sharded cluster grows and shrinks under load, while its nodes are killed.

use std::{
    thread,
    time::{Duration, Instant},
};

use actix_web::rt;
use raft_actor::ClientConfig;
use raft_actor_client::connect_sharded;

use crate::{
    harness::Cluster,
    placement::{TIMEOUT, roles, spread, through},
    sharded::{addresses, repeat, start, use_store},
};

/// Runs a command, and kills one node after the other until it has succeeded.
fn with_kills(cluster: &mut Cluster, command: &str) {
    let (nodes, began, mut kills) = (addresses(cluster).join(","), Instant::now(), 0);
    thread::scope(|scope| {
        let operator = scope.spawn(|| {
            // The command refuses to begin while a node is down.
            while let Err((code, message)) = through(&nodes, command) {
                assert!(code == 1 && began.elapsed() < TIMEOUT, "{command}: {message}");
            }
        });
        loop {
            thread::sleep(Duration::from_millis(fastrand::u64(200..1200)));
            if operator.is_finished() && kills > 0 {
                break;
            }
            let victim = fastrand::usize(cluster.nodes());
            cluster.kill(victim);
            kills += 1;
            thread::sleep(Duration::from_millis(fastrand::u64(..500)));
            cluster.start(victim);
            // An election takes up to 2.5 seconds here.
            thread::sleep(Duration::from_millis(fastrand::u64(..3000)));
        }
    });
    println!("{command}: {kills} kills in {:?}", began.elapsed());
}

#[test]
fn nothing_is_lost_or_stale_while_three_machines_grow_to_six_and_shrink_to_three_with_kills() {
    let mut cluster = start(3, 3, 5);
    let (system, config) = (rt::System::new(), ClientConfig::default().with_deadline(2 * TIMEOUT));
    let client = system.block_on(connect_sharded(addresses(&cluster), config)).unwrap();
    thread::scope(|scope| {
        let operator = scope.spawn(|| {
            let command = spread(&cluster, &[4, 5, 6]);
            with_kills(&mut cluster, &command);
            repeat(&cluster, "health");
            let groups = roles(&cluster, 1);
            for node in 1..=6 {
                assert_eq!(groups.values().skip(1).filter(|(voters, _)| voters.contains(&node)).count(), 3);
            }
            with_kills(&mut cluster, "shard drain 3 5 6");
            [3, 5, 6].into_iter().for_each(|node| cluster.kill(node));
        });
        let (puts, applied) =
            system.block_on(use_store(client, Duration::from_millis(5), || operator.is_finished()));
        assert_eq!(applied, puts, "each put was applied exactly once");
    });
    repeat(&cluster, "health");
    assert_eq!(roles(&cluster, 1), (0..=6).map(|group| (group, (vec![1, 2, 4], vec![]))).collect());
}
