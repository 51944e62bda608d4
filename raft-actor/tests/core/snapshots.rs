//! Tests when a node takes a snapshot, and what it does if the state machine can't restore one.

use bytes::Bytes;
use raft_actor::{
    config::Config,
    core::{Effect, Input, Raft},
    entry::{LogState, SnapshotMeta},
    message::{InstallSnapshot, Message},
    types::{ClusterTime, HardState, LogId, LogIndex, Role, Term, Time},
};

use super::{ONE, TWO, effects, elect, entry, from, hold, id, start, voters};

#[test]
fn the_log_must_grow_by_the_size_of_a_large_snapshot_before_the_next_one() {
    let mut config = Config::default();
    config.snapshot_entries = 1;
    let mut cores = start(&voters(1), &config);
    elect(&mut cores, ONE);
    let command = Bytes::from(vec![b'x'; 100_000]);
    let mut taken_after = Vec::new();
    for megabytes_tenth in 1..=60 {
        hold(cores.input(ONE, Input::Propose { commands: vec![command.clone()] }));
        hold(cores.settle());
        if effects(&mut cores, ONE).contains(&Effect::TakeSnapshot) {
            taken_after.push(megabytes_tenth);
        }
    }
    // Small snapshots follow each entry. After 1 MiB, the size doubles each time.
    assert_eq!(taken_after, [(1..=11).collect(), vec![22, 44]].concat());
}

#[test]
fn a_node_refuses_snapshots_for_a_while_if_it_cannot_restore_them() {
    let hard_state = HardState { term: Term(3), voted_for: None, fence: None };
    let entries = (1..=8).map(|index| entry(2, index)).collect();
    let state = LogState::from_entries(hard_state, entries);
    let mut raft = Raft::new(ONE, &Config::default(), 7, Time(1), state, voters(3)).with_snapshots(None);
    let (membership, membership_log_id) = (Box::new(voters(3)), LogId::ZERO);
    let snapshot = SnapshotMeta {
        id: 7,
        last: id(3, 20),
        membership,
        membership_log_id,
        time: ClusterTime(0),
        size_bytes: 3,
        without_state: false,
    };
    let chunk = || {
        let (snapshot, data) = (snapshot.clone(), Bytes::from_static(b"abc"));
        from(
            TWO,
            Message::InstallSnapshot(InstallSnapshot {
                term: Term(3),
                snapshot,
                offset: 0,
                data,
                done: true,
            }),
        )
    };
    let mut now = Time(1);
    // The node accepts the snapshot again after 10 s, and the next time after 20 s.
    for (seconds, is_accepted) in [(0, true), (9, false), (1, true), (19, false), (1, true)] {
        now = now.after(std::time::Duration::from_secs(seconds));
        let effects = raft.step(now, chunk());
        let is_stored = effects.iter().any(|effect| matches!(effect, Effect::StoreSnapshotChunk { .. }));
        assert_eq!(is_stored, is_accepted, "{seconds} s later");
        raft.step(now, Input::SnapshotChunkStored { id: 7, next_offset: 3 });
        raft.step(now, Input::SnapshotReceived { id: 7 });
        raft.step(now, Input::SnapshotRejected { id: 7 });
        assert_eq!(
            (raft.last_log_id(), raft.commit_index()),
            (id(2, 8), LogIndex(0)),
            "the log is unchanged"
        );
        assert_eq!(raft.role(), Role::Follower);
    }
}

#[test]
fn a_node_that_cannot_take_snapshots_retries_after_snapshot_entries() {
    let mut config = Config::default();
    config.snapshot_entries = 5;
    let state = LogState::from_entries(HardState::default(), Vec::new());
    let mut raft = Raft::new(ONE, &config, 7, Time(1), state, voters(3)).with_snapshots(None);
    let entries = (1..=16).map(|index| entry(1, index)).collect();
    raft.step(Time(1), from(TWO, super::append(1, LogId::ZERO, entries, 16)));
    raft.step(Time(1), Input::Flushed { sequence: 1 });
    let mut asked = Vec::new();
    for index in 1..=16 {
        if raft.step(Time(1), Input::Applied { index: LogIndex(index) }).contains(&Effect::TakeSnapshot) {
            asked.push(index);
            raft.step(Time(1), Input::SnapshotNotTaken);
        }
    }
    assert_eq!(asked, [5, 10, 15]);
}

#[test]
fn a_failed_snapshot_is_retried_if_the_space_has_returned_before_the_next_report() {
    let mut config = Config::default();
    config.snapshot_entries = 1;
    let mut cores = start(&voters(1), &config);
    elect(&mut cores, ONE);
    hold(cores.input(ONE, Input::Propose { commands: vec!["x".into()] }));
    hold(cores.settle());
    hold(cores.input(ONE, Input::FullSnapshotFailed));
    for (report, retries) in
        [(None, false), (Some(Input::FreeSpace { free_bytes: 1 << 40, log_bytes: 0 }), true)]
    {
        cores.events.clear();
        hold(cores.inputs(ONE, Vec::from_iter(report)));
        hold(cores.pass(std::time::Duration::from_secs(3)));
        hold(cores.input(ONE, Input::SnapshotDamaged));
        assert_eq!(effects(&mut cores, ONE).contains(&Effect::TakeSnapshot), retries);
    }
}

#[test]
fn a_failed_snapshot_is_retried_if_the_space_returns_a_second_time() {
    let mut config = Config::default();
    config.snapshot_entries = 1;
    let mut cores = start(&voters(1), &config);
    elect(&mut cores, ONE);
    hold(cores.input(ONE, Input::Propose { commands: vec!["x".into()] }));
    hold(cores.settle());
    // Space that comes and goes without an attempt does not lengthen the pause.
    for free in [vec![1 << 40], [1 << 20, 1 << 40].repeat(9)] {
        hold(cores.input(ONE, Input::FullSnapshotFailed));
        let reports = free.iter().map(|&free_bytes| Input::FreeSpace { free_bytes, log_bytes: 0 });
        hold(cores.inputs(ONE, Vec::from_iter(reports)));
        cores.events.clear();
        hold(cores.pass(std::time::Duration::from_secs(30)));
        hold(cores.input(ONE, Input::SnapshotDamaged));
        assert!(effects(&mut cores, ONE).contains(&Effect::TakeSnapshot), "{free:?}");
    }
}
