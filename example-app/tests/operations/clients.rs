//! An etcd client that wins an election, such as a Patroni primary, stays elected when a node fails. If the
//! client itself fails, another one takes over.

use std::time::Duration;

use crate::{PROGRAM, clients::Program, harness::Cluster};

#[test]
#[ignore = "needs Python with etcd3gw"]
fn a_leader_that_dies_is_replaced() {
    let cluster = Cluster::started(PROGRAM, 1);
    let start = || Program::start(&cluster, "etcd3gw", include_str!("../clients/election.py"));
    let mut first = start();
    assert_eq!(first.next_line().as_deref(), Some("leading"));
    let mut second = start();
    drop(first);
    assert_eq!(second.next_line().as_deref(), Some("leading"));
}

#[test]
#[ignore = "needs Python with Patroni"]
fn patroni_keeps_its_primary_while_the_cluster_loses_its_leader() {
    let mut cluster = Cluster::started(PROGRAM, 3);
    let source = include_str!("../clients/with_patroni.py");
    let mut patroni = Program::start(&cluster, "patroni.dcs.etcd3", source);
    assert_eq!(patroni.next_line().as_deref(), Some("leading"));
    let leader = cluster.wait_for_leader(Duration::from_secs(20));
    cluster.kill(leader);
    assert_eq!(patroni.next_line().as_deref(), Some("replaced"));
}
