//! A few seeds of the mixed simulation with the store. The example `mixed` runs a thousand.

use raft_actor_testkit::simulation::{
    Coverage,
    mixed::{FIRST_SEED_WITH_KEYS, FIRST_SEED_WITH_OVERLOAD, FIRST_SEED_WITH_STORE},
};

use super::counters::run;

#[test]
fn automation_does_no_harm_where_the_store_and_faults_meet() {
    let mut coverage = Coverage::default();
    // In seed 112, the volume of the snapshots is the last to report that it has space again.
    // In seed 771, both a database and the snapshot that it came from are damaged.
    for seed in (6..12).chain([112, 771]) {
        coverage.add(&run(FIRST_SEED_WITH_STORE + seed).unwrap_or_else(|it| panic!("{it}")).0.coverage);
    }
    assert_eq!(coverage.below(&[("databases found damaged", 1)]), Vec::<String>::new());
}

/// A leader stops while one follower has its turn, and the other replays its log.
#[test]
fn a_successor_that_is_behind_hands_over_once_its_predecessor_has_stopped() {
    run(290).unwrap_or_else(|it| panic!("{it}"));
}

#[test]
fn a_mixed_run_with_the_store_depends_only_on_its_seed() {
    assert_eq!(run(FIRST_SEED_WITH_STORE + 1), run(FIRST_SEED_WITH_STORE + 1));
}

#[test]
fn keys_and_outboxes_hold_with_shards_in_the_store_and_in_memory() {
    let mut coverage = Coverage::default();
    // In seed 21, a store starts with a damaged database.
    for seed in [0, 1, 3, 21] {
        coverage.add(&run(FIRST_SEED_WITH_KEYS + seed).unwrap_or_else(|it| panic!("{it}")).0.coverage);
    }
    let least =
        [("retries that got the first output", 10), ("events delivered", 100), ("events overtaken", 1)];
    assert_eq!(coverage.below(&least), Vec::<String>::new());
}

#[test]
fn overload_beside_faults_loses_nothing_with_shards_in_the_store_and_in_memory() {
    let mut coverage = Coverage::default();
    // Seeds 1, 4 and 7 have panics.
    for seed in [1, 4, 5, 7] {
        coverage.add(&run(FIRST_SEED_WITH_OVERLOAD + seed).unwrap_or_else(|it| panic!("{it}")).0.coverage);
    }
    assert_eq!(
        coverage.below(&[("writes refused for overload", 100), ("long reads of a store", 10)]),
        Vec::<String>::new()
    );
}
