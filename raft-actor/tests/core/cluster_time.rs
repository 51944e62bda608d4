//! Tests the time of the cluster, and the entries that a leader writes because time passes.

use std::time::Duration;

use raft_actor::{
    config::Config,
    core::{Effect, Input, Raft},
    types::{ClusterTime, NodeId},
};
use raft_test_tools::bare_cores::BareCores;

use super::{ONE, TWO, effects, elect, hold, propose, start, voters};

/// Starts nodes 1 to `count`, and elects node 1.
fn led_by_one(count: u64) -> BareCores {
    let mut cores = start(&voters(count), &Config::default());
    elect(&mut cores, ONE);
    effects(&mut cores, ONE);
    cores
}

/// Returns the times of all entries that a node has written since the last call.
fn times_of(cores: &mut BareCores, node: NodeId) -> Vec<u64> {
    let writes = effects(cores, node).into_iter().filter_map(|effect| match effect {
        Effect::Write(write) => Some(write.entries),
        _ => None,
    });
    writes.flat_map(|entries| entries.iter().map(|entry| entry.time.0).collect::<Vec<_>>()).collect()
}

#[test]
fn a_leader_writes_an_entry_every_second_until_the_deadline_of_its_state_machine() {
    let mut cores = led_by_one(3);
    hold(cores.input(ONE, Input::Deadline { at: Some(ClusterTime(2500)) }));
    hold(cores.pass(Duration::from_secs(60)));
    assert_eq!(times_of(&mut cores, ONE), [1000, 2000, 2500]);
}

#[test]
fn a_leader_writes_no_additional_entries_while_clients_write() {
    let mut cores = led_by_one(3);
    hold(cores.input(ONE, Input::Deadline { at: Some(ClusterTime(60_000)) }));
    for _ in 0..5 {
        hold(cores.pass(Duration::from_millis(500)));
        propose(&mut cores, ONE, "x");
        hold(cores.settle());
    }
    assert_eq!(times_of(&mut cores, ONE), [500, 1000, 1500, 2000, 2500]);
}

#[test]
fn an_idle_leader_writes_nothing_if_its_state_machine_does_not_wait() {
    let mut cores = led_by_one(3);
    hold(cores.pass(Duration::from_secs(60)));
    assert_eq!(times_of(&mut cores, ONE), [0; 0]);
}

#[test]
fn a_new_leader_continues_from_the_time_of_its_last_entry() {
    let mut cores = led_by_one(3);
    hold(cores.pass(Duration::from_secs(5)));
    propose(&mut cores, ONE, "x");
    hold(cores.settle());
    effects(&mut cores, TWO);
    cores.crash(ONE);
    cores.now = cores.now.after(Duration::from_secs(10));
    elect(&mut cores, TWO);
    hold(cores.pass(Duration::from_secs(1)));
    propose(&mut cores, TWO, "y");
    assert_eq!(times_of(&mut cores, TWO), [5000, 6000]);
}

#[test]
fn a_long_pause_counts_as_one_election_timeout() {
    let mut cores = led_by_one(1);
    for _ in 0..2 {
        cores.now = cores.now.after(Duration::from_secs(3600));
        propose(&mut cores, ONE, "x");
    }
    assert_eq!(times_of(&mut cores, ONE), [300, 600]);
}

#[test]
fn a_leader_leads_its_term_when_its_state_machine_has_applied_the_first_entry() {
    let mut cores = start(&voters(3), &Config::default());
    cores.stall(ONE);
    elect(&mut cores, ONE);
    assert_eq!(cores.raft(ONE).and_then(Raft::leading_term), None);
    hold(cores.resume(ONE));
    let term = cores.raft(ONE).map(Raft::term);
    assert_eq!(cores.raft(ONE).and_then(Raft::leading_term), term);
    assert_eq!(cores.raft(TWO).and_then(Raft::leading_term), None);
}
