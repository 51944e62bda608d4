//! Version 1.1 has pending promotions, 1.2 removed nodes, and 1.3 a plan. Version 2.0 marks a retired node.

use std::{fs, time::Duration};

use raft_actor::{
    ClusterId, NodeId, Role, Status, Term, backup::BackupReader, entry::LogWrite, status::Health,
    storage::LogStorage, types::HardState,
};
use raft_storage_file::{FileLog, Identity};

use super::{below, fixture, unpack_into};
use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
    membership::{run, wait_for_voters},
    second_cluster::{assert_refuses, with_retired_node},
};

const FIXTURES: [&str; 2] = ["later-versions", "third-later-versions"];

fn version_of_log(cluster: &Cluster, node: usize) -> (u8, u8) {
    let meta = fs::read(cluster.data(node).join("raft/META")).unwrap();
    (meta[8], meta[10])
}

/// Starts node 1 with this directory of the fixture. Node 2 can join it.
fn open(name: &str, directory: &str) -> Cluster {
    let (files, mut cluster) = (fixture(name), Cluster::new(PROGRAM, 2));
    unpack_into(below(&files, directory), &cluster.data(1));
    // The settings replace the recorded address of node 2.
    cluster.start(1);
    cluster.first_members = 1;
    cluster
}

#[test]
fn a_pending_promotion_raises_the_minor_version() {
    let cluster = Cluster::growing(PROGRAM, 1, 1);
    assert_eq!(version_of_log(&cluster, 1), (1, 0));
    run(&cluster, &["member", "add", "2", &cluster.address(2), "--no-wait"]);
    assert_eq!(version_of_log(&cluster, 1), (1, 1));
    let backup = cluster.data(1).with_file_name("backup");
    run(&cluster, &["backup", "save", backup.to_str().unwrap()]);
    assert_eq!(fs::read(backup).unwrap()[4..8], [1, 0, 1, 0]);
}

#[test]
fn a_stored_promotion_completes() {
    for name in FIXTURES {
        let files = fixture(name);
        assert_eq!(files["/promotion/raft/META"][8..12], [1, 0, 1, 0], "the version");
        let snapshot = BackupReader::new(below(&files, "/snapshots/").last().unwrap().1).unwrap();
        assert!(snapshot.header().snapshot.membership.pending_promotions().contains(&NodeId(2)));
        let mut cluster = open(name, "/promotion/");
        cluster.start(2);
        wait_for_voters(&cluster, 1, &[1, 2]);
    }
}

#[test]
fn a_stored_removal_keeps_the_node_out() {
    let files = fixture("fourth-removal");
    assert_eq!(files["/removal/raft/META"][8..12], [1, 0, 2, 0], "the version");
    let snapshot = below(&files, "/snapshots/").last().unwrap().1;
    assert_eq!(snapshot[4..8], [1, 0, 2, 0], "the version");
    let header = BackupReader::new(snapshot).unwrap().header().clone();
    assert_eq!(*header.snapshot.membership.removed(), [NodeId(2)].into());
    let mut cluster = open("fourth-removal", "/removal/");
    cluster.kill(1);
    cluster.flags = vec!["--self-repair".to_owned(), "--members".to_owned(), cluster.members(2)];
    cluster.nodes().for_each(|node| cluster.start(node));
    cluster.wait_for_log(2, "node 2 was removed from the cluster");
}

#[test]
fn a_stored_size_still_counts() {
    let files = fixture("fifth-size");
    assert_eq!(files["/size/raft/META"][8..12], [1, 0, 3, 0], "the version");
    let snapshot = below(&files, "/snapshots/").last().unwrap().1;
    assert_eq!(snapshot[4..8], [1, 0, 3, 0], "the version");
    let members = BackupReader::new(snapshot).unwrap().header().snapshot.membership.clone();
    assert_eq!(*members.removed(), [NodeId(2)].into());
    assert_eq!(serde_json::to_value(members).unwrap()["plan"]["size"], 3);
    let cluster = open("fifth-size", "/size/");
    wait_until(Duration::from_secs(60), "the missing voters", || {
        crate::placement::through(&cluster.address(1), "status").is_ok_and(|it| it.contains("1 of 3 voters"))
    });
}

#[test]
fn a_stored_loan_of_data_groups_reaches_health() {
    let files = fixture("sixth-lent-data");
    let snapshot = BackupReader::new(below(&files, "/snapshots/").last().unwrap().1).unwrap();
    let mut leader = Status::default();
    (leader.id, leader.role) = (NodeId(3), Role::Leader);
    leader.membership = (*snapshot.header().snapshot.membership).clone();
    let group = Health::of(&[(leader.id, leader.into())].into()).groups.into_values().next().unwrap();
    assert_eq!(group.lent_data, [(NodeId(1), NodeId(4))].into());
    assert_eq!(group.stand_ins, [(NodeId(1), NodeId(4))].into());
}

#[test]
fn a_replaced_voter_returns_only_if_the_release_has_stored_its_claim() {
    let files = fixture("seventh-replaced-voter");
    for (returns, voters) in [(true, [1, 2, 3]), (false, [2, 3, 4])] {
        let mut cluster = Cluster::new(PROGRAM, 4);
        cluster.flags = vec!["--voters=3".to_owned()];
        for node in cluster.nodes() {
            unpack_into(below(&files, &format!("/returns-{returns}/node{node}/")), &cluster.data(node));
            cluster.start(node);
        }
        run(&cluster, &["health", "--all-members", "--wait", "1m"]);
        wait_for_voters(&cluster, 1, &voters);
        assert_eq!(cluster.get(1, "a").as_deref(), Some("b"));
    }
}

#[test]
fn only_the_node_that_retires_raises_the_major_version() {
    let cluster = with_retired_node();
    wait_until(Duration::from_secs(60), "version 2.0", || version_of_log(&cluster, 1) == (2, 0));
    assert_eq!(version_of_log(&cluster, 2).0, 1);
}

/// A wrapper around the log may not forward `exclude_older_releases`.
#[actix_web::test]
async fn the_mark_of_a_retired_node_alone_raises_the_major_version() {
    let directory = tempfile::tempdir().unwrap();
    let identity = Identity { cluster_id: ClusterId(1), node_id: NodeId(1) };
    let mut log = FileLog::open(directory.path(), identity).unwrap();
    log.recover().await.unwrap();
    for (term, vote, major) in [(2, 2, 1), (3, u64::MAX, 2)] {
        let state = HardState { term: Term(term), voted_for: Some(NodeId(vote)), fence: Some(Term(1)) };
        log.write(&[LogWrite { hard_state: Some(state), ..LogWrite::default() }]).await.unwrap();
        assert_eq!(fs::read(directory.path().join("META")).unwrap()[8], major);
    }
}

#[test]
fn a_stored_retirement_holds() {
    for name in FIXTURES {
        assert_eq!(fixture(name)["/retired/raft/META"][8..12], [2, 0, 0, 0], "the version");
        assert_refuses(&open(name, "/retired/"), 1);
    }
}

#[test]
fn a_repair_keeps_the_mark_of_a_retired_node_but_no_vote() {
    let repaired =
        |id| HardState { term: Term(3), voted_for: Some(NodeId(id)), fence: Some(Term(2)) }.fenced();
    assert_eq!([u64::MAX, 2].map(|id| repaired(id).unwrap().voted_for), [Some(NodeId(u64::MAX)), None]);
}
