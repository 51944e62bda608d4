//! Kills the leaders of the example.

use std::time::{Duration, Instant};

use super::{Cluster, load::Load};

/// Kills the leader under load `kills` times. Checks that no acknowledged write is lost or applied twice.
pub fn kill_leaders(program: &str, kills: usize) {
    const TIMEOUT: Duration = Duration::from_secs(20);
    let mut cluster = Cluster::started(program, 3);
    let load = Load::start(&cluster.addresses(), 8, Duration::from_millis(2));
    let mut gaps = Vec::new();
    for _ in 0..kills {
        load.wait_for_writes(20);
        let leader = cluster.wait_for_leader(TIMEOUT);
        let killed = Instant::now();
        cluster.kill(leader);
        gaps.push(load.first_answer_after(killed, TIMEOUT).expect("the other nodes accept writes"));
        cluster.start(leader);
        cluster.wait_until_caught_up(leader, TIMEOUT);
    }
    let record = load.stop();
    println!("time without writes after each kill: {gaps:?}");
    for node in cluster.nodes() {
        let audit = cluster.audit(node, &record);
        assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]));
        assert_eq!(audit.found, record.acknowledged.len());
    }
    assert_eq!(record.stale_reads, Vec::<String>::new());
    assert!(cluster.are_identical().1, "all nodes have the same data");
}
