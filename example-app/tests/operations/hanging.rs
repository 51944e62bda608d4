//! Real processes that hang: on a disk whose flushes are delayed by strace, and in the thread of their
//! actors.

use std::time::Duration;

use raft_harness::process::signal;
use raft_harness::strace::{can_trace, strace};

use super::{
    PROGRAM,
    harness::{Cluster, shim::Shim, wait_until},
    membership::run,
};

/// Delays all flushes from the 60th on. By then, the node has started and joined the cluster.
const HANG: &str = "fdatasync,fsync:delay_enter=600000000:when=60+";

const PATIENCE: Duration = Duration::from_secs(30);

/// The strace process that blocks a node. While it runs, no signal ends the node, not even SIGKILL.
struct Held(u32);

impl Drop for Held {
    fn drop(&mut self) {
        assert!(signal(self.0, "KILL").is_ok() || std::thread::panicking());
    }
}

#[test]
#[ignore = "needs strace"]
fn a_leader_whose_disk_does_not_respond_is_replaced() {
    can_trace().expect("strace works");
    let mut cluster = Cluster::new(PROGRAM, 3);
    cluster.under.insert(1, strace(HANG));
    cluster.nodes().for_each(|node| cluster.start(node));
    let held = Held(cluster.tracer(1));
    if cluster.wait_for_leader(PATIENCE) != 1 {
        cluster.wait_until_caught_up(1, PATIENCE);
        run(&cluster, &["leader", "move", "1"]);
    }
    assert_eq!(cluster.wait_for_leader(PATIENCE), 1);
    wait_until(PATIENCE, "the disk of node 1 to stop responding", || {
        let _ = cluster.put(2, "key", "value");
        cluster.status(1).is_some_and(|status| status.disk_hangs_for_ms.is_some())
    });
    wait_until(PATIENCE, "another leader", || cluster.leader().is_some_and(|leader| leader != 1));
    assert_eq!(cluster.put(2, "without node 1", "yes").0, 200);
    assert!(run(&cluster, &["status"]).contains("its disk has not responded for"));
    // Without strace, the disk responds again.
    drop(held);
    cluster.wait_until_caught_up(1, PATIENCE);
    assert_eq!(cluster.status(1).and_then(|status| status.disk_hangs_for_ms), None);
    assert_eq!(cluster.get(1, "without node 1").as_deref(), Some("yes"));
}

/// Starts a node, and blocks its actors.
fn blocked_node(shutdown_timeout_ms: &str) -> Cluster {
    let mut cluster = Cluster::new(PROGRAM, 1);
    let shim = Shim::install(&mut cluster, 1);
    cluster.flags = ["--shutdown-timeout-ms", shutdown_timeout_ms].map(str::to_owned).to_vec();
    cluster.start(1);
    cluster.wait_for_leader(PATIENCE);
    shim.block_actors(&cluster);
    cluster
}

#[test]
fn a_blocked_node_exits_with_75_and_names_what_is_still_running() {
    let mut cluster = blocked_node("500");
    assert_eq!(cluster.signal(1, "TERM").code(), Some(75), "{}", cluster.log(1));
    assert!(cluster.log(1).contains("still running: consensus"), "{}", cluster.log(1));
}

#[test]
fn a_second_signal_stops_a_node_at_once() {
    let mut cluster = blocked_node("600000");
    cluster.send_signal(1, "INT");
    wait_until(PATIENCE, "the first signal to arrive", || cluster.log(1).contains("SIGINT: shutting down"));
    assert_eq!(cluster.signal(1, "INT").code(), Some(75), "{}", cluster.log(1));
    assert!(cluster.log(1).contains("SIGINT again"), "{}", cluster.log(1));
}
