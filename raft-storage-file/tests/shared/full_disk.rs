//! A full disk fails single calls of the groups, but not the shared log.

use raft_actor::types::GroupId;
use raft_storage_file::simulated_disk::{SimulatedDisk, Unflushed};

use super::{Node, last, random_step, storage_with};
use crate::support::{Step, append, command, options, used_bytes, vote};

fn open(disk: &SimulatedDisk, segment_bytes: u64) -> Node {
    let mut node = Node::on(storage_with(disk, options().with_segment_bytes(segment_bytes)));
    (0..3).for_each(|group| node.start(group).unwrap());
    node
}

fn next_entry(node: &Node, group: u32, bytes: usize) -> Step {
    Step::Write(vec![append(vec![command(last(&node.models[&group]).index.0 + 1, 1, bytes)])])
}

#[test]
fn on_a_full_disk_groups_still_vote_and_free_space_with_a_purge() {
    let disk = SimulatedDisk::new();
    let mut node = open(&disk, 256 << 10);
    (0..3).for_each(|group| node.push(group, 1, 10));
    disk.set_bytes_max(Some(used_bytes(&disk) + (600 << 10)));
    let error = (0..1000).find_map(|_| node.try_run(1, &next_entry(&node, 1, 3000)).err()).unwrap();
    assert!(error.is_no_space(), "{error}");
    assert!(node.try_run(2, &next_entry(&node, 2, 10)).unwrap_err().is_no_space());
    assert!(raft_actor::storage::GroupStorage::open(&node.storage, GroupId(9)).is_err());

    node.run(2, Step::Write(vec![vote(2, 2)]));
    node.run(1, Step::Purge(last(&node.models[&1])));
    // The idle groups still need the oldest segment, until the scrub copies their records.
    node.log(1).scrubber().unwrap().check(0).unwrap();
    (0..50).for_each(|_| node.run(1, next_entry(&node, 1, 3000)));
    assert_eq!(open(&disk.crash(Unflushed::Dropped), 256 << 10).models, node.models);
}

#[test]
fn the_elections_of_other_groups_leave_a_reserve_for_group_0_and_for_purges() {
    let disk = SimulatedDisk::new();
    let mut node = open(&disk, 256 << 10);
    (0..3).for_each(|group| node.push(group, 1, 10));
    disk.set_bytes_max(Some(used_bytes(&disk)));
    (0..1000).find_map(|_| node.try_run(1, &next_entry(&node, 1, 3000)).err()).unwrap();
    let refused = (2..100).find(|term| node.try_run(2, &Step::Write(vec![vote(*term, 2)])).is_err());
    assert!(refused > Some(2), "{refused:?}");
    node.run(0, Step::Write(vec![vote(2, 2)]));
    node.run(1, Step::Purge(last(&node.models[&1])));
}

#[test]
fn a_busy_group_lives_on_a_small_disk_next_to_idle_ones() {
    let disk = SimulatedDisk::new();
    let mut node = open(&disk, 256 << 10);
    (0..3).for_each(|group| node.push(group, 1, 100));
    disk.set_bytes_max(Some(used_bytes(&disk) + (512 << 10)));
    let mut scrubber = node.log(1).scrubber().unwrap();
    for _ in 0..60 {
        (0..5).for_each(|_| node.run(1, next_entry(&node, 1, 3000)));
        node.run(1, Step::Purge(last(&node.models[&1])));
        scrubber.check(0).unwrap();
    }
    assert_eq!(open(&disk.crash(Unflushed::Dropped), 256 << 10).models, node.models);
}

#[test]
fn a_call_that_finds_no_space_changes_nothing() {
    let mut failed = 0;
    for seed in 0..raft_actor_testkit::seeds(10) {
        let (disk, mut random) = (SimulatedDisk::new(), fastrand::Rng::with_seed(seed));
        let mut node = open(&disk, 64 << 10);
        for _ in 0..100 {
            if random.u8(..10) == 0 {
                disk.set_bytes_max(random.bool().then(|| used_bytes(&disk) + random.u64(..40_000)));
            }
            let group = random.u32(..3);
            if let Err(error) = node.try_run(group, &random_step(&mut random, group, &node.models[&group])) {
                assert!(error.is_no_space(), "seed {seed}: {error}");
                failed += 1;
            }
        }
        assert_eq!(open(&disk.crash(Unflushed::Torn(seed)), 64 << 10).models, node.models, "seed {seed}");
    }
    assert!(failed > 20, "only {failed} calls have found no space");
}
