//! A node that was down receives a snapshot, because the log of the leader no longer has the entries it
//! needs.

use std::time::Duration;

use raft_actor::types::LogIndex;

use super::{
    PROGRAM,
    harness::{Cluster, load::Load, wait_until},
};

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn a_node_that_was_down_catches_up_with_a_snapshot() {
    let mut cluster = Cluster::new(PROGRAM, 3);
    let flags = ["--snapshot-entries", "100", "--trailing-entries", "10", "--snapshot-chunk-bytes", "4096"];
    cluster.flags = flags.map(str::to_owned).to_vec();
    cluster.nodes().for_each(|node| cluster.start(node));
    let leader = cluster.wait_for_leader(TIMEOUT);
    assert_eq!(cluster.put(leader, "before", "value").0, 200);
    let down = leader % 3 + 1;
    cluster.wait_until_caught_up(down, TIMEOUT);
    let last = cluster.status(down).expect("the node runs").last_index;
    cluster.kill(down);

    let load = Load::start(&[cluster.address(leader)], 8, Duration::ZERO);
    wait_until(TIMEOUT, "a shorter log", || {
        cluster.status(leader).is_some_and(|status| status.first_index > last.next())
    });
    let record = load.stop();
    assert!(last > LogIndex(0) && !cluster.log(leader).contains("snapshot received"));

    cluster.start(down);
    cluster.wait_until_caught_up(down, TIMEOUT);
    cluster.wait_for_log(down, "snapshot received");
    let audit = cluster.audit(down, &record);
    assert_eq!((&audit.lost, &audit.twice), (&vec![], &vec![]));
    assert_eq!(cluster.get(down, "before").as_deref(), Some("value"));
    assert!(cluster.are_identical().1, "all nodes have the same data");
    let compared = raft_actor_client::Operator::new([cluster.address(down)], TIMEOUT).compare().unwrap();
    assert_eq!((compared.digests.len(), compared.divergence(None), compared.gaps()), (3, None, vec![]));
}
