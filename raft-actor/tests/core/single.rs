//! Tests batches, limits and timeouts.

use std::collections::BTreeSet;

use raft_actor::{
    config::Config,
    core::{Effect, Input, Raft, TERM_JUMP_MAX},
    entry::LogState,
    message::Message,
    types::{HardState, Term, Time},
};
use raft_test_tools::bare_cores::Disk;

use super::{
    ONE, THREE, TWO, append, effects, elect, entry, from, hold, id, propose, start, start_alone, voters,
};

#[test]
fn a_batch_causes_one_write_one_message_per_peer_and_one_call_to_the_state_machine() {
    let mut cores = start(&voters(3), &Config::default());
    elect(&mut cores, ONE);
    cores.events.clear();
    let propose = |_| Input::Propose { commands: vec!["x".into()] };
    hold(cores.inputs(ONE, (0..900).map(propose).collect()));
    hold(cores.settle());
    let batches = effects(&mut cores, ONE).into_iter().filter_map(|effect| match effect {
        Effect::Write(write) => Some(("write", write.entries.len())),
        Effect::Send { message: Message::AppendEntries(append), .. } => Some(("send", append.entries.len())),
        Effect::Apply(entries) => Some(("apply", entries.len())),
        _ => None,
    });
    let batches: Vec<_> = batches.filter(|(_, count)| *count > 0).collect();
    assert_eq!(batches, [("write", 900), ("send", 900), ("send", 900), ("apply", 900)]);
}

#[test]
#[should_panic(expected = "contradicts entry 1, which is committed")]
fn a_leader_that_contradicts_a_committed_entry_stops_the_node() {
    let mut cores = start_alone(Config::default(), Disk::default());
    hold(cores.input(ONE, from(TWO, append(1, id(0, 0), vec![entry(1, 1)], 1))));
    let _ = cores.input(ONE, from(TWO, append(2, id(0, 0), vec![entry(2, 1)], 0)));
}

#[test]
fn election_timeouts_are_random_and_within_their_limits() {
    let config = Config::default();
    let mut raft = Raft::new(ONE, &config, 7, Time(1), LogState::default(), voters(3));
    let (mut now, mut timeouts) = (Time(1), BTreeSet::new());
    for _ in 0..20 {
        let timeout = raft.deadline().since(now);
        assert!((config.election_timeout_min..config.election_timeout_max).contains(&timeout), "{timeout:?}");
        timeouts.insert(timeout);
        now = raft.deadline();
        raft.step(now, Input::Tick);
    }
    assert_eq!(timeouts.len(), 20);
}

#[test]
fn the_largest_limits_do_not_overflow() {
    let mut config = Config::default();
    for limit in [
        &mut config.append_entries_max,
        &mut config.append_bytes_max,
        &mut config.inflight_max,
        &mut config.inflight_bytes_max,
        &mut config.log_cache_bytes_max,
    ] {
        *limit = u64::MAX;
    }
    config.validate().expect("the largest limits are valid");
    let mut cores = start(&voters(3), &config);
    cores.tail_max = 2;
    elect(&mut cores, ONE);
    (0..10).for_each(|number| propose(&mut cores, ONE, &number.to_string()));
    hold(cores.settle());
    for node in [ONE, TWO] {
        cores.crash(node);
        hold(cores.restart(node));
    }
    hold(cores.pass(std::time::Duration::from_secs(2)));
    let leader = cores.leader().expect("there is a leader");
    assert_eq!(leader.applied_index(), leader.last_log_id().index);
}

#[test]
fn nodes_elect_a_leader_even_if_their_terms_are_far_apart() {
    for jumps in [[1, 2, 3], [0, 5, 40], [40, 0, 0], [0, 40, 40]] {
        let mut cores = start(&voters(3), &Config::default());
        for (node, jumps) in [ONE, TWO, THREE].into_iter().zip(jumps) {
            let term = Term(1 + jumps * (TERM_JUMP_MAX + 1));
            let hard_state = HardState { term, voted_for: None, fence: None };
            hold(cores.place(node, Disk { hard_state, ..Disk::default() }));
        }
        hold(cores.pass(std::time::Duration::from_secs(60)));
        let leader = cores.leader().expect("there is a leader").id();
        for node in [ONE, TWO, THREE] {
            assert_eq!(cores.raft(node).expect("the node runs").leader(), Some(leader), "{jumps:?}");
        }
    }
}
