//! Running nodes find damaged files and full disks, and replace damaged data.

use std::{io, path::PathBuf, sync::Arc, thread, time::Duration};

use raft_actor::{
    config::Config,
    entry::SnapshotMeta,
    node::Node,
    runtime::{SharedRuntime, sleep},
    storage::{LogStorage, SnapshotStorage},
    types::{LogId, LogIndex, Term},
};
use raft_storage_file::{FileSnapshots, disk::Disk, simulated_disk::SimulatedDisk};

use crate::{
    nodes::{Machines, Sum, simulate},
    support::{
        BLOCK, IDENTITY, append, block_on, command, open, open_with, options, replace, segments, vote,
    },
};

const SECOND: Duration = Duration::from_secs(1);

fn snapshots(disk: &SimulatedDisk) -> Vec<PathBuf> {
    disk.paths().into_iter().filter(|path| path.extension().is_some_and(|it| it == "snap")).collect()
}

/// Returns an idle node with the sum 20, several segments and a snapshot.
async fn single(runtime: &SharedRuntime) -> (Machines, Node<Sum<true>>) {
    let machines = Machines::new(runtime.clone(), 1, Config::default());
    let node = machines.start(1).await.unwrap();
    for _ in 0..20 {
        node.write(1).await.unwrap();
    }
    node.snapshot().await.unwrap();
    sleep(runtime, SECOND * 3).await;
    (machines, node)
}

async fn assert_heals(runtime: &SharedRuntime, machines: &Machines, node: Node<Sum<true>>) {
    sleep(runtime, SECOND * 30).await;
    let status = node.status().await;
    assert_eq!((status.storage_warning, status.failure), (None, None));
    node.shutdown().await;
    assert_eq!(machines.start::<true>(1).await.unwrap().read(|sum| sum.0).await, Ok(20));
}

#[test]
fn an_idle_node_replaces_each_damaged_segment() {
    simulate(|runtime| async move {
        for (number, kind) in (0..4).flat_map(|number| (0..5).map(move |kind| (number, kind))) {
            let (machines, node) = single(&runtime).await;
            node.write(0).await.unwrap();
            let disk = &machines.disks[0];
            let path = segments(disk).into_iter().nth_back(number).unwrap();
            match kind {
                0 => disk.flip_bit(&path, 40, 1),
                1 => disk.lose_sector(&path, BLOCK as u64),
                2 => disk.damage(&path, |bytes| bytes.truncate(BLOCK)),
                3 if number > 0 => disk.flip_bit(&path, 7 * BLOCK as u64 + 20, 1),
                _ => disk.flip_bit(&path, BLOCK as u64 + 20, 1),
            }
            assert_heals(&runtime, &machines, node).await;
            assert!(!segments(disk).contains(&path));
        }
    });
}

/// The new snapshot ends at the same entry as the damaged one, and has a random id.
#[test]
fn an_idle_node_replaces_a_damaged_or_deleted_snapshot() {
    simulate(|runtime| async move {
        for round in 0..16 {
            let (machines, node) = single(&runtime).await;
            let disk = &machines.disks[0];
            let path = snapshots(disk).remove(0);
            match round % 4 {
                0 => disk.flip_bit(&path, 30, 1),
                1 => disk.flip_bit(&path, BLOCK as u64 + 18, 1),
                2 => disk.damage(&path, |bytes| bytes.truncate(BLOCK)),
                _ => disk.remove(&path).unwrap(),
            }
            assert_heals(&runtime, &machines, node).await;
            assert!(matches!(&snapshots(disk)[..], [new] if *new != path));
        }
    });
}

#[test]
fn a_leader_that_finds_damage_while_it_sends_a_snapshot_sends_a_new_one() {
    simulate(|runtime| async move {
        let mut config = Config::default();
        (config.trailing_entries, config.scrub_bytes_per_second) = (0, 0);
        let machines = Machines::new(runtime.clone(), 3, config);
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(machines.start::<true>(id).await.unwrap());
        }
        sleep(&runtime, SECOND * 3).await;
        nodes.pop().unwrap().shutdown().await;
        sleep(&runtime, SECOND * 3).await;
        nodes[0].write(7).await.unwrap();
        for (node, disk) in nodes.iter().zip(&machines.disks) {
            node.read(|_| ()).await.unwrap();
            node.snapshot().await.unwrap();
            disk.flip_bit(&snapshots(disk)[0], BLOCK as u64 + 18, 1);
        }
        assert_eq!(machines.start::<true>(3).await.unwrap().read(|sum| sum.0).await, Ok(7));
        for node in nodes {
            assert_eq!(node.status().await.failure, None);
        }
    });
}

/// A command that is easy to find in a segment.
const MARKED: u64 = 0x0123_4567_89ab_cdef;

fn damage_marked(disk: &SimulatedDisk) {
    let needle = postcard::to_vec(&MARKED).unwrap();
    let find =
        |path: PathBuf| Some((disk.bytes(&path)?.windows(needle.len()).position(|it| it == needle)?, path));
    let (offset, path) = segments(disk).into_iter().find_map(find).unwrap();
    disk.flip_bit(&path, offset as u64, 1);
}

/// Returns three nodes that have applied [`MARKED`], except for the last one, which has stopped before.
async fn without_scrub_or_cache(runtime: &SharedRuntime) -> (Machines, Vec<Node<Sum<true>>>) {
    let mut config = Config::default();
    (config.log_cache_bytes_max, config.scrub_bytes_per_second) = (1, 0);
    let machines = Machines::new(runtime.clone(), 3, config);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(machines.start::<true>(id).await.unwrap());
    }
    sleep(runtime, SECOND * 3).await;
    nodes[2].shutdown().await;
    sleep(runtime, SECOND * 3).await;
    for number in [0, MARKED, 0, 0] {
        nodes[0].write(number).await.unwrap();
    }
    sleep(runtime, SECOND).await;
    (machines, nodes)
}

async fn assert_all_heal(
    runtime: &SharedRuntime,
    machines: &Machines,
    nodes: Vec<Node<Sum<true>>>,
    damaged: u64,
) {
    sleep(runtime, SECOND * 30).await;
    for node in &nodes {
        let status = node.status().await;
        assert_eq!((status.storage_warning, status.failure), (None, None));
        assert_eq!(node.read(|sum| sum.0).await, Ok(MARKED));
    }
    nodes[damaged as usize - 1].shutdown().await;
    assert_eq!(machines.start::<true>(damaged).await.unwrap().read(|sum| sum.0).await, Ok(MARKED));
}

#[test]
fn a_leader_that_reads_a_damaged_entry_for_a_peer_sends_a_snapshot() {
    simulate(|runtime| async move {
        let (machines, mut nodes) = without_scrub_or_cache(&runtime).await;
        let leader = nodes[0].status().await.leader.unwrap().0;
        damage_marked(&machines.disks[leader as usize - 1]);
        nodes[2] = machines.start(3).await.unwrap();
        assert_all_heal(&runtime, &machines, nodes, leader).await;
    });
}

#[test]
fn a_node_that_cannot_read_the_next_entry_to_apply_gets_a_snapshot() {
    simulate(|runtime| async move {
        let (machines, mut nodes) = without_scrub_or_cache(&runtime).await;
        nodes[2] = machines.start(3).await.unwrap();
        sleep(&runtime, SECOND * 3).await;
        nodes[2].shutdown().await;
        // Without this record, the node applies nothing before it hears from the leader.
        machines.disks[2].remove("/node/raft/APPLIED".as_ref()).unwrap();
        nodes[2] = machines.start(3).await.unwrap();
        damage_marked(&machines.disks[2]);
        // Any step empties the cache that the start has filled.
        let first = nodes[2].snapshot().await.unwrap().last;
        sleep(&runtime, SECOND * 5).await;
        assert!(nodes[2].status().await.snapshot.unwrap().last > first);
        assert_all_heal(&runtime, &machines, nodes, 3).await;
    });
}

#[test]
fn a_node_that_cannot_replace_a_file_on_a_full_disk_warns_until_it_can() {
    simulate(|runtime| async move {
        let (machines, node) = single(&runtime).await;
        let disk = &machines.disks[0];
        let path = snapshots(disk).remove(0);
        disk.set_bytes_max(Some(0));
        disk.flip_bit(&path, 30, 1);
        sleep(&runtime, SECOND * 30).await;
        let warning = node.status().await.storage_warning.unwrap();
        for part in ["the disk is full", "next segment", path.to_str().unwrap(), "raft-storage repair"] {
            assert!(warning.contains(part), "{warning}");
        }
        disk.set_bytes_max(None);
        sleep(&runtime, SECOND * 10).await;
        assert_eq!(node.status().await.storage_warning, None);
        assert_heals(&runtime, &machines, node).await;
    });
}

#[test]
fn an_idle_node_stops_if_a_segment_is_deleted() {
    simulate(|runtime| async move {
        let (machines, node) = single(&runtime).await;
        machines.disks[0].remove(&segments(&machines.disks[0])[0]).unwrap();
        sleep(&runtime, SECOND * 2).await;
        assert!(node.status().await.failure.unwrap().contains(".seg: it was deleted"));
    });
}

#[test]
fn a_failed_preallocation_is_a_warning_until_a_retry_succeeds() {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open_with(&disk, options().with_preallocate_in_background(true)).unwrap();
    let mut scrubber = log.scrubber().unwrap();
    block_on(log.write(&[vote(1, 1)])).unwrap();
    // The frame needs a write and a flush. The next call creates the file.
    disk.fail_after(2, io::ErrorKind::QuotaExceeded);
    block_on(log.write(&[append(vec![command(1, 1, 10_000)])])).unwrap();
    let mut warnings = (0..60_000).map(|_| {
        thread::sleep(Duration::from_millis(1));
        scrubber.check(0).unwrap().warning
    });
    assert!(warnings.find_map(|warning| warning).unwrap().contains("cannot prepare the next segment"));
    disk.fail_after(u64::MAX / 2, io::ErrorKind::Other);
    assert!(warnings.any(|warning| warning.is_none()));
}

#[test]
fn a_check_reads_only_its_share_and_the_next_one_continues() {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    for index in 1..=20 {
        block_on(log.write(&[vote(1, 1), append(vec![command(index, 1, 10)])])).unwrap();
    }
    let storage = FileSnapshots::open_on(Arc::new(disk), "/snapshots", IDENTITY).unwrap();
    block_on(storage.write(SnapshotMeta::default(), Box::new(|to| to.write_all(&vec![1; 5 << 18])))).unwrap();
    for (scrubber, bytes) in [(log.scrubber(), 4 * BLOCK as u64), (storage.scrubber(), 1 << 18)] {
        let mut scrubber = scrubber.unwrap();
        let checks = (0..7).map(|_| scrubber.check(bytes).unwrap().bytes_read / bytes);
        assert_eq!(checks.collect::<Vec<_>>(), [1, 1, 1, 1, 1, 0, 1]);
    }
}

#[test]
fn concurrent_truncations_purges_and_snapshots_cause_no_false_alarm() {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    let storage = FileSnapshots::open_simulated(Arc::new(disk), "/snapshots", IDENTITY).unwrap();
    let mut scrubbers = [log.scrubber().unwrap(), storage.scrubber().unwrap()];
    let writer = thread::spawn(move || {
        for index in 1..=500 {
            let entries = vec![command(index, 1, 9000), command(index + 1, 1, 9000)];
            block_on(log.write(&[vote(1, 1), replace(index, entries)])).unwrap();
            let last = LogId::new(Term(1), LogIndex(index));
            let snapshot = SnapshotMeta { id: index, last, ..SnapshotMeta::default() };
            block_on(storage.write(snapshot, Box::new(|to| to.write_all(b"state")))).unwrap();
            block_on(storage.retain(&[])).unwrap();
            block_on(log.purge(last)).unwrap();
        }
    });
    while !writer.is_finished() {
        for findings in scrubbers.iter_mut().map(|scrubber| scrubber.check(u64::MAX).unwrap()) {
            assert_eq!((findings.damage, findings.warning), (None, None));
        }
    }
    writer.join().unwrap();
}
