//! Creates a new cluster from the only surviving node, and cuts the power after calls to the disk.

use std::{io::ErrorKind, sync::Arc, time::Duration};

use raft_actor::{
    entry::{Entry, LogState, Payload},
    membership::Membership,
    node::recovery::{ClusterRecovery, RecoveryError},
    storage::{LogStorage, StorageError},
    types::{HardState, LogId, LogIndex, NodeId, Term},
};
use raft_storage_file::{
    FileLog,
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{FOLDER, IDENTITY, append, block_on, command, options, some_below, vote};

/// The start of 2026.
const NOW: Duration = Duration::from_secs(1_767_225_600);

/// Opens the log, but does not read it.
fn open(disk: &SimulatedDisk) -> Result<FileLog, StorageError> {
    FileLog::open_on(Arc::new(disk.clone()), FOLDER, IDENTITY, options())
}

fn members() -> Membership {
    let member = |node: u64| (NodeId(node), format!("host:{node}"));
    Membership::new((1..=3).map(member)).unwrap().with_genesis(5)
}

/// Returns the log of node 3 of 3. Some of its entries may never have been committed.
fn lost_cluster() -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let mut log = open(&disk).unwrap();
    block_on(log.recover()).unwrap();
    let first = Entry::new(LogId::new(Term(1), LogIndex(1)), Payload::Membership(Box::new(members())));
    let writes = [vote(1, 1), append(vec![first]), vote(4, 2), append(vec![command(2, 4, 900)])];
    block_on(log.write(&writes)).unwrap();
    drop(log);
    disk.crash(Unflushed::Kept)
}

fn recover(disk: &SimulatedDisk) -> Result<(LogId, Membership), RecoveryError> {
    let mut log = open(disk)?;
    block_on(async {
        ClusterRecovery::inspect(&mut log, None).await?.with_unix_time(NOW).force_new_cluster(NodeId(3)).await
    })
}

fn state(disk: &SimulatedDisk) -> LogState {
    block_on(open(disk).unwrap().recover()).unwrap()
}

#[test]
fn the_new_members_follow_the_old_entries_in_a_new_term() {
    let disk = lost_cluster();
    let before = state(&disk);
    let (log_id, membership) = recover(&disk).unwrap();
    assert_eq!(log_id, LogId::new(Term(315_360_000), LogIndex(3)));
    let after = state(&disk);
    assert_eq!(after.last(), log_id);
    assert_eq!(
        after.hard_state,
        HardState { term: Term(315_360_000), voted_for: Some(NodeId(3)), fence: None }
    );
    assert_eq!(after.tail[..2], before.tail[..]);
    assert_eq!(after.memberships.last(), Some(&(log_id, membership.clone())));
    assert_eq!(membership.nodes().collect::<Vec<_>>(), [NodeId(3)]);
    assert_eq!(membership.address(NodeId(3)), Some("host:3"));
    assert_eq!(membership.incarnation(NodeId(3)), after.incarnation);
    assert!(membership.is_changed() && ![0, 5].contains(&membership.genesis()));
}

#[test]
fn a_power_cut_leaves_the_old_or_the_new_cluster() {
    let whole = lost_cluster();
    let (before, calls) = (state(&whole), whole.calls().total());
    recover(&whole).unwrap();
    let (after, all) = (state(&whole), whole.calls().total() - calls);
    let (mut old, mut new) = (0, 0);
    for stop in some_below(all + 1) {
        for unflushed in [Unflushed::Kept, Unflushed::Dropped].into_iter().chain((0..4).map(Unflushed::Torn))
        {
            let disk = lost_cluster();
            disk.fail_after(stop, ErrorKind::Other);
            let is_done = recover(&disk).is_ok();
            let crashed = disk.crash(unflushed);
            let found = state(&crashed);
            let what = format!("power cut after call {stop}, {unflushed:?}");
            if found.last() == before.last() {
                assert!(!is_done, "{what}: the call returns an error");
                assert_eq!(found.memberships, before.memberships, "{what}");
                assert!([before.hard_state, after.hard_state].contains(&found.hard_state), "{what}");
                old += 1;
            } else {
                assert_eq!((found.last(), found.hard_state), (after.last(), after.hard_state), "{what}");
                assert_eq!(found.memberships, after.memberships, "{what}");
                new += 1;
            }
            let (log_id, _) = recover(&crashed).unwrap_or_else(|error| panic!("{what}, again: {error}"));
            assert_eq!(state(&crashed).last(), log_id, "{what}, again");
        }
    }
    assert!(old > 0 && new > 0, "{old} old, {new} new");
}

#[test]
fn two_new_clusters_from_the_same_log_have_different_ids() {
    let disk = lost_cluster();
    let (_, first) = recover(&disk).unwrap();
    let (_, again) = recover(&disk).unwrap();
    assert_ne!(first.genesis(), again.genesis());
}

#[test]
fn an_empty_log_and_a_node_that_is_no_member_are_rejected() {
    let mut log = open(&SimulatedDisk::new()).unwrap();
    let inspected = block_on(ClusterRecovery::inspect(&mut log, None));
    assert!(matches!(inspected.err(), Some(RecoveryError::Empty)));
    let disk = lost_cluster();
    let mut log = open(&disk).unwrap();
    let outcome = block_on(async {
        ClusterRecovery::inspect(&mut log, None).await?.force_new_cluster(NodeId(9)).await
    });
    assert!(matches!(outcome, Err(RecoveryError::NotAMember { node: NodeId(9) })), "{outcome:?}");
    drop(log);
    assert_eq!(state(&disk).last(), LogId::new(Term(4), LogIndex(2)), "the log does not change");
}
