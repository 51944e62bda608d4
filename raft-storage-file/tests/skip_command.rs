//! Replaces a command with a no-op, and cuts the power after calls to the disk.

use std::{io::ErrorKind, path::Path, sync::Arc};

use raft_actor::{entry::Payload, storage::LogStorage, types::LogIndex};
use raft_storage_file::{
    disk::Disk,
    internal::repair::skip_command,
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{FOLDER, Model, append, block_on, command, open, replace, some_below, vote};

/// Writes seven commands to more than one segment. The fourth and fifth share a frame, and the fifth was
/// written twice.
fn example() -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    let writes = [
        vote(2, 1),
        append((1..=3).map(|index| command(index, 1, 5_000)).collect()),
        append(vec![command(4, 1, 700), command(5, 1, 700)]),
        replace(5, vec![command(5, 2, 6_000), command(6, 2, 0)]),
        append(vec![command(7, 2, 20_000)]),
    ];
    for write in writes {
        block_on(log.write(&[write])).unwrap();
    }
    drop(log);
    disk.crash(Unflushed::Kept)
}

fn skip(disk: &SimulatedDisk, index: u64) -> Result<(), String> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let skipped = skip_command(&disk, Path::new(FOLDER), LogIndex(index), true);
    skipped.map(drop).map_err(|error| error.to_string())
}

#[test]
fn only_the_command_changes_and_a_power_cut_leaves_the_old_or_the_new_log() {
    let before = Model::open(&example()).unwrap();
    assert_eq!(before.entries.len(), 7);
    let (mut old, mut new) = (0, 0);
    for position in 0..before.entries.len() {
        let mut after = before.clone();
        after.entries[position].payload = Payload::Noop;
        let disk = example();
        let index = position as u64 + 1;
        skip(&disk, index).unwrap();
        assert_eq!(Model::open(&disk).unwrap(), after);
        for stop in some_below(disk.calls().total() + 1) {
            for unflushed in [Unflushed::Kept, Unflushed::Dropped, Unflushed::Torn(stop)] {
                let disk = example();
                disk.fail_after(stop, ErrorKind::Other);
                let is_done = skip(&disk, index).is_ok();
                let crashed = disk.crash(unflushed);
                let found = Model::open(&crashed).unwrap();
                let what = format!("entry {index}, power cut after call {stop}, {unflushed:?}");
                assert!(found == after || (found == before && !is_done), "{what}");
                (old, new) = (old + u64::from(found == before), new + u64::from(found == after));
                if found == before {
                    skip(&crashed, index).unwrap_or_else(|error| panic!("{what}, again: {error}"));
                    assert_eq!(Model::open(&crashed).unwrap(), after, "{what}, again");
                }
            }
        }
    }
    assert!(old > 0 && new > 0, "{old} old, {new} new");
}

#[test]
fn a_command_with_a_recorded_result_stays() {
    let disk = SimulatedDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    // The first command has a result, the cluster has skipped the second, and nobody has applied the third.
    let mut receipt = command(4, 1, 0);
    let bytes = [&[5, 1][..], &[0xab; 12], &[2, 3, 0, 0, 0, 9, 2, 0, 0, 0, 0]].concat();
    receipt.payload = Payload::Command(bytes.into());
    for write in [vote(1, 1), append((1..=3).map(|it| command(it, 1, 9)).collect()), append(vec![receipt])] {
        block_on(log.write(&[write])).unwrap();
    }
    drop(log);
    let disk = disk.crash(Unflushed::Kept);
    assert!(skip(&disk, 1).unwrap_err().contains("build abababab has applied entry 1"));
    assert!(skip(&disk, 4).unwrap_err().contains("is a receipt"));
    assert_eq!((skip(&disk, 2), skip(&disk, 3)), (Ok(()), Ok(())));
}
