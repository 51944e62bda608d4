//! Clients write to several groups while processes crash and the network fails.

use std::time::Duration;

use futures_util::future::{join, join_all};
use raft_actor::{
    WriteError,
    runtime::{Runtime, sleep},
};
use raft_actor_testkit::seeds;

use super::{ALL, Processes};
use crate::{
    replay::{assert_replays, hash_of},
    support::simulate,
};

const GROUPS: u32 = 4;
const ROUNDS: u32 = 12;

/// Returns the hash of the history. Each round adds a different bit, so the sum shows the applied writes.
fn run(seed: u64) -> u64 {
    println!("seed {seed}");
    simulate(seed, async |simulator| {
        let mut processes = Processes::start_all(&simulator, GROUPS).await;
        let random = |below| simulator.random() % below;
        let pause = |most| sleep(&*simulator, Duration::from_millis(random(most)));
        let mut history = Vec::new();
        for round in 0..ROUNDS {
            let first = random(3) as usize;
            let (writer, victim) = (ALL[first], ALL[(first + 1 + random(2) as usize) % 3]);
            processes.network.delay(Duration::ZERO..=Duration::from_millis(20));
            let nodes = processes.running[&writer].nodes.clone();
            let writes = join_all(nodes.values().map(|node| node.write(1 << (2 * round))));
            let fault = async {
                pause(40).await;
                match random(6) {
                    0 => processes.network.partition(writer, victim),
                    1 => processes.network.tear(0.1),
                    2 => processes.network.duplicate(0.5),
                    3 => _ = processes.running[&victim].groups.spread_leaders().await,
                    _ => processes.crash(victim),
                }
                pause(2000).await;
                processes.network.heal();
                if !processes.running.contains_key(&victim) {
                    processes.start(victim, GROUPS).await;
                }
            };
            history.push(join(writes, fault).await.0);
        }
        sleep(&*simulator, Duration::from_secs(5)).await;
        for (id, group) in ALL.into_iter().flat_map(|id| (1..=GROUPS).map(move |group| (id, group))) {
            let sum = processes.node(id.0, group).read(|sum| sum.0).await.expect("the read succeeds");
            assert_ne!(sum, 0, "the faults leave time for writes");
            for (round, results) in history.iter().enumerate() {
                let (result, times) = (&results[group as usize - 1], (sum >> (2 * round)) & 3);
                let expected = match result {
                    Ok(_) => 1..=1,
                    Err(WriteError::Unknown) => 0..=1,
                    Err(_) => 0..=0,
                };
                assert!(expected.contains(&times), "group {group} applied {result:?} {times} times");
            }
        }
        hash_of(&simulator, history)
    })
}

#[test]
fn no_write_is_lost_or_repeated() {
    for seed in 0..seeds(5) {
        run(seed);
    }
}

#[test]
fn the_same_seed_gives_the_same_run_in_another_process() {
    assert_replays(run);
}
