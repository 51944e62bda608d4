//! One flush covers all groups.

use std::{
    io,
    path::Path,
    sync::{Arc, Barrier},
    task::{Context, Waker},
    thread,
};

use raft_storage_file::{
    disk::{Disk, DiskFile, Lock},
    simulated_disk::{SimulatedDisk, Unflushed},
};

use super::{Node, storage_with};
use crate::support::{append, block_on, command, options, vote};

/// A disk on which the log stands still in the scrub's question about free space, between two barriers.
#[derive(Debug)]
struct Pausing(SimulatedDisk, Barrier);

impl Disk for Pausing {
    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        self.0.create_folder(folder)
    }
    fn list(&self, folder: &Path) -> io::Result<Vec<String>> {
        self.0.list(folder)
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path)
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.create(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }
    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.0.sync_folder(folder)
    }
    fn lock(&self, path: &Path) -> io::Result<Lock> {
        self.0.lock(path)
    }
    fn free_bytes(&self, _: &Path) -> Option<u64> {
        self.1.wait();
        self.1.wait();
        None
    }
}

#[test]
fn writes_that_arrive_while_the_log_is_busy_share_one_flush() {
    let disk = Arc::new(Pausing(SimulatedDisk::new(), Barrier::new(2)));
    let mut node =
        Node::on(storage_with(&disk.0, options().with_segment_bytes(1 << 20)).with_disk(disk.clone()));
    (0..=64).for_each(|group| node.start(group).unwrap());
    node.push(64, 1, 1);
    let mut scrubber = node.log(64).scrubber().unwrap();
    let check = thread::spawn(move || scrubber.check(0).unwrap());
    disk.1.wait();
    let (writes, before) = ([vote(1, 1), append(vec![command(1, 1, 128)])], disk.0.calls().syncs);
    let mut calls = Vec::from_iter(node.groups.values_mut().take(64).map(|it| it.log.write(&writes)));
    assert!(
        calls.iter_mut().all(|call| call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending())
    );
    disk.1.wait();
    calls.into_iter().for_each(|call| block_on(call).unwrap());
    check.join().unwrap();
    assert_eq!(disk.0.calls().syncs - before, 1);
    let found = Node::open(&disk.0.crash(Unflushed::Dropped), 0..64).unwrap();
    assert!(found.models.values().all(|model| model.entries == [command(1, 1, 128)]));
}
