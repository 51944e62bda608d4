//! Names and addresses are slow, late or in use.

use std::{fs, net::TcpListener};

use super::{TIMEOUT, cluster, wait_for_write};
use crate::harness::{Cluster, shim::Shim};

/// Starts two nodes. Node 1 knows node 2 as `two.test`, and has these DNS records.
fn pair(names: &str) -> (Cluster, Shim) {
    let mut cluster = cluster(2);
    cluster.flags.push(format!("--members=1={},2=two.test:{}", cluster.address(1), cluster.ports[1]));
    let shim = Shim::install(&mut cluster, 1);
    shim.set_names(names);
    Shim::install(&mut cluster, 2);
    cluster.nodes().for_each(|node| cluster.start(node));
    (cluster, shim)
}

fn lookups(process: u32) -> usize {
    let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap().flatten();
    threads
        .filter(|it| fs::read_to_string(it.path().join("comm")).is_ok_and(|it| it == "dns lookup\n"))
        .count()
}

#[test]
fn a_slow_name_server_prevents_neither_an_election_nor_a_reconnect_nor_a_shutdown() {
    // This is longer than the connect timeout.
    let (mut cluster, shim) = pair("two.test 127.0.0.1 2200");
    wait_for_write(&cluster, 1);

    shim.set_names("two.test 127.0.0.1 1000000");
    for _ in 0..2 {
        cluster.kill(2);
        cluster.start(2);
        wait_for_write(&cluster, 2);
    }
    // Each request for the metrics connects to node 2.
    crate::harness::wait_until(TIMEOUT, "a single lookup", || {
        cluster.agent.get(format!("http://{}/metrics", cluster.address(1))).call().unwrap();
        lookups(cluster.process(1)) == 1
    });
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));
}

#[test]
fn a_node_follows_the_dns_records_of_a_peer_and_tries_each_address() {
    let (mut cluster, shim) = pair("");
    cluster.wait_for_log(1, "cannot resolve two.test");
    shim.set_names("two.test 127.0.0.2 0\ntwo.test 127.0.0.1 0");
    wait_for_write(&cluster, 1);

    // The last result stays valid while lookups fail.
    shim.set_names("");
    cluster.kill(2);
    cluster.start(2);
    wait_for_write(&cluster, 1);

    cluster.kill(2);
    cluster.flags.push(format!("--address=127.0.0.3:{}", cluster.ports[1]));
    cluster.start(2);
    shim.set_names("two.test 127.0.0.3 100");
    wait_for_write(&cluster, 1);
}

#[test]
fn the_log_shows_that_the_name_of_a_peer_port_means_loopback() {
    let (mut cluster, _shim) = pair("two.test 127.0.0.2 0");
    let port = cluster.ports[1];
    cluster.wait_for_log(1, &format!("nothing listens at two.test:{port}"));
    cluster.kill(2);
    cluster.flags.push(format!("--address=localhost:{port}"));
    cluster.variables.remove(&2);
    cluster.start(2);
    cluster.wait_for_log(2, &format!(":{port}, which only this machine can reach"));
}

#[test]
fn a_node_waits_for_its_own_name_and_address() {
    let mut cluster = cluster(1);
    cluster.flags.push(format!("--address=own.test:{}", cluster.ports[0]));
    let shim = Shim::install(&mut cluster, 1);
    cluster.start(1);
    cluster.wait_for_log(1, "cannot resolve own.test");
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));

    shim.set_names("own.test 127.0.0.1 1000000");
    cluster.start(1);
    cluster.wait_for_log(1, "the DNS lookup is slow");
    assert_eq!(cluster.signal(1, "TERM").code(), Some(0));

    shim.set_names("own.test 127.0.0.1 0");
    shim.remove_address();
    cluster.start(1);
    cluster.wait_for_log(1, "no network interface has this address");
    shim.assign_address();
    wait_for_write(&cluster, 1);
}

#[test]
fn a_busy_port_is_75() {
    let mut cluster = cluster(1);
    let _other = TcpListener::bind(cluster.address(1)).unwrap();
    cluster.start(1);
    assert_eq!(cluster.wait_for_end(1, TIMEOUT), Ok(Some(75)));
    assert!(cluster.log(1).contains("stop the program that uses the port"), "{}", cluster.log(1));
}
