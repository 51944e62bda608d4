//! Leaders that are killed many times while clients write.

use std::time::{Duration, Instant};

use super::{
    PROGRAM,
    harness::{Cluster, leaders::kill_leaders, load::Load, wait_until},
};

const WITNESS: usize = 3;
const KILLS: usize = 8;

#[test]
fn no_acknowledged_write_is_lost_or_applied_twice_when_many_leaders_are_killed() {
    kill_leaders(PROGRAM, 20);
}

#[test]
fn two_nodes_and_a_witness_lose_no_acknowledged_write() {
    let mut cluster = Cluster::new(PROGRAM, 3);
    cluster.witness = Some(WITNESS);
    // Nodes compact their logs during the whole test.
    cluster.flags = ["--snapshot-entries", "200", "--trailing-entries", "20"].map(String::from).to_vec();
    for node in 1..=3 {
        cluster.start(node);
    }
    let full: Vec<String> = (1..=2).map(|node| cluster.address(node)).collect();
    let load = Load::start(&full, 4, Duration::from_millis(2));
    let mut gaps = Vec::new();
    for _ in 0..KILLS {
        let mut leader = WITNESS;
        wait_until(Duration::from_secs(20), "a full node to lead", || {
            leader = cluster.leader().unwrap_or(WITNESS);
            leader != WITNESS
        });
        let killed = Instant::now();
        cluster.kill(leader);
        let gap = load.first_answer_after(killed, Duration::from_secs(20));
        gaps.push(gap.expect("the other node and the witness accept writes"));
        // Writes that are acknowledged now are only on the other full node and on the witness.
        load.wait_for_writes(50);
        cluster.start(leader);
        cluster.wait_until_caught_up(leader, Duration::from_secs(20));
    }
    let record = load.stop();
    println!("time without writes after each kill: {gaps:?}");
    for node in 1..=2 {
        let audit = cluster.audit(node, &record);
        assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]), "node {node}");
        assert_eq!(audit.found, record.acknowledged.len(), "node {node}");
    }
    assert_eq!(record.stale_reads, Vec::<String>::new());
    wait_until(Duration::from_secs(20), "the witness to compact its log", || {
        cluster.status(WITNESS).is_some_and(|status| status.first_index.0 > 200)
    });
}
