//! The log cache keeps the entries that somebody waits for, and few others.

use std::time::Duration;

use raft_actor::{
    config::Config,
    core::{Effect, Input},
    types::{LogIndex, NodeId},
};
use raft_test_tools::bare_cores::BareCores;

use super::{ONE, THREE, TWO, effects, elect, hold, propose, start, voters};

fn cluster() -> BareCores {
    let mut cores = start(&voters(3), &Config::default());
    elect(&mut cores, ONE);
    cores
}

/// Commits `count` entries of 10 KiB.
fn write(cores: &mut BareCores, count: usize) {
    for _ in 0..count {
        propose(cores, ONE, &"x".repeat(10 << 10));
        hold(cores.settle());
    }
}

/// Lets all nodes catch up, and returns whether `node` has read its disk since the last call.
fn has_read_the_disk(cores: &mut BareCores, node: NodeId) -> bool {
    hold(cores.pass(Duration::from_millis(250)));
    let last = cores.leader().unwrap().commit_index();
    let running = cores.nodes().values().filter_map(|node| node.raft.as_ref());
    assert!(last > LogIndex(1) && running.into_iter().all(|raft| raft.applied_index() == last));
    effects(cores, node).iter().any(|effect| matches!(effect, Effect::ReadLog { .. }))
}

#[test]
fn a_leader_keeps_entries_for_a_follower_only_while_it_responds() {
    for (silence, reads) in [(0, false), (700, true)] {
        let mut cores = cluster();
        cores.crash(THREE);
        write(&mut cores, 30);
        hold(cores.pass(Duration::from_millis(silence)));
        hold(cores.restart(THREE));
        assert_eq!(has_read_the_disk(&mut cores, ONE), reads, "{silence} ms");
    }
}

#[test]
fn a_follower_keeps_only_a_few_applied_entries() {
    for (count, reads) in [(3, false), (30, true)] {
        let mut cores = cluster();
        cores.crash(THREE);
        write(&mut cores, count);
        cores.crash(ONE);
        hold(cores.restart(THREE));
        cores.now = cores.now.after(Duration::from_secs(1));
        hold(cores.input(TWO, Input::StartElection));
        hold(cores.settle());
        assert_eq!(has_read_the_disk(&mut cores, TWO), reads, "{count} entries");
    }
}

#[test]
fn entries_stay_for_a_slow_state_machine() {
    let mut config = Config::default();
    config.inflight_max = 1;
    let mut cores = start(&voters(3), &config);
    elect(&mut cores, ONE);
    cores.stall(TWO);
    write(&mut cores, 30);
    hold(cores.resume(TWO));
    assert!(!has_read_the_disk(&mut cores, TWO));
}
