//! The log that several groups share.

mod batches;
mod crash;
mod damage;
mod full_disk;
mod layouts;
mod space;
mod tools;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use raft_actor::{
    entry::{Entries, LogState, LogWrite},
    storage::{Erasure, GroupStorage, LogStorage, StorageError, Storages},
    types::{GroupId, LogId, LogIndex, Unsupported},
};
use raft_actor_testkit::suite::log_storage;
use raft_storage_file::{Options, SharedGroupStorage, disk::Disk, simulated_disk::SimulatedDisk};

use crate::support::{FOLDER, IDENTITY, Model, Step, append, block_on, command, options, replace, run, vote};

type Models = BTreeMap<u32, Model>;

/// Without a seed, so that a group that returns has a new incarnation.
fn storage(disk: &SimulatedDisk) -> SharedGroupStorage {
    let mut options = options();
    options.seed = None;
    storage_with(disk, options)
}

fn storage_with(disk: &SimulatedDisk, options: Options) -> SharedGroupStorage {
    SharedGroupStorage::new(FOLDER, IDENTITY).with_options(options).with_disk(shared(disk))
}

fn shared(disk: &SimulatedDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// The open groups of a node, and what they should contain.
struct Node {
    storage: SharedGroupStorage,
    groups: BTreeMap<u32, Storages>,
    incarnations: BTreeMap<u32, u64>,
    models: Models,
}

impl Node {
    fn on(storage: SharedGroupStorage) -> Node {
        Node { storage, groups: BTreeMap::new(), incarnations: BTreeMap::new(), models: Models::new() }
    }

    /// Opens the groups, and reads all that they contain.
    fn open(disk: &SimulatedDisk, groups: impl IntoIterator<Item = u32>) -> Result<Node, StorageError> {
        let mut node = Node::on(storage(disk));
        groups.into_iter().try_for_each(|group| node.start(group))?;
        Ok(node)
    }

    fn start(&mut self, group: u32) -> Result<(), StorageError> {
        let mut storages = self.storage.open(GroupId(group))?;
        let state = block_on(storages.log.recover())?;
        let model = Model::read(&mut *storages.log, &state)?;
        assert!(model.entries.iter().all(|entry| state.terms.contains(entry.id)));
        self.models.insert(group, model);
        self.incarnations.insert(group, state.incarnation);
        self.groups.insert(group, storages);
        Ok(())
    }

    fn log(&mut self, group: u32) -> &mut dyn LogStorage {
        &mut *self.groups.get_mut(&group).unwrap().log
    }

    fn try_run(&mut self, group: u32, step: &Step) -> Result<(), StorageError> {
        run(self.log(group), step)?;
        self.models.get_mut(&group).unwrap().apply(step);
        Ok(())
    }

    fn run(&mut self, group: u32, step: Step) {
        self.try_run(group, &step).unwrap();
    }

    /// Appends an entry in `term`.
    fn push(&mut self, group: u32, term: u64, bytes: usize) {
        let entry = command(last(&self.models[&group]).index.0 + 1, term, bytes);
        self.run(group, Step::Write(vec![vote(term, group.into()), append(vec![entry])]));
    }

    /// Writes and purges, so that the log has to reclaim space.
    fn churn(&mut self, group: u32, writes: u64) {
        for _ in 0..writes {
            self.push(group, self.models[&group].hard_state.term.0.max(1), 100);
            self.run(group, Step::Purge(last(&self.models[&group])));
        }
    }
}

fn last(model: &Model) -> LogId {
    model.entries.last().map_or(model.purged, |entry| entry.id)
}

/// Returns a valid step. The sizes of its entries show their group.
fn random_step(random: &mut fastrand::Rng, group: u32, model: &Model) -> Step {
    let (term, last) = (model.hard_state.term.0 + u64::from(random.u8(..4) == 0), last(model).index.0);
    let (term, purged) = (term.max(1), model.purged.index.0);
    let (count, bytes) = (random.u64(0..4), random.usize(..200) * 16 + group as usize);
    let from = |first: u64, term| (first..first + count).map(|index| command(index, term, bytes)).collect();
    match random.u8(..10) {
        0 if last > purged => Step::Purge(model.entries[random.usize(..model.entries.len())].id),
        1 if last > purged => {
            let first = random.u64(purged + 1..=last);
            Step::Write(vec![vote(term + 1, group.into()), replace(first, from(first, term + 1))])
        }
        2 if random.u8(..5) == 0 => Step::Purge(LogId::new(model.hard_state.term, LogIndex(last + 9))),
        _ => Step::Write(vec![vote(term, group.into()), append(from(last + 1, term))]),
    }
}

fn segments(disk: &SimulatedDisk) -> Vec<PathBuf> {
    crate::support::segments(disk).into_iter().filter(|path| path.starts_with("/store/wal")).collect()
}

/// A group, and a neighbour that keeps the log busy.
struct WithNeighbour(Node);

#[async_trait::async_trait]
impl LogStorage for WithNeighbour {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        self.0.log(1).recover().await
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        self.0.log(2).write(&[vote(1, 1)]).await?;
        self.0.log(1).write(writes).await
    }

    async fn read(&mut self, first: LogIndex, last: LogIndex, bytes: u64) -> Result<Entries, StorageError> {
        self.0.log(1).read(first, last, bytes).await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.0.log(1).purge(through).await
    }

    async fn record_applied(&mut self, _: LogId) {}

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        Err(Unsupported)
    }

    async fn record_handover(&mut self, _: Vec<u8>) {}

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        Err(Unsupported)
    }

    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
}

#[test]
fn a_group_follows_the_contract() {
    let fresh = || {
        let storage = storage(&SimulatedDisk::new());
        async move || {
            let mut node = Node::on(storage.clone());
            node.groups.extend([1, 2].map(|group| (group, storage.open(GroupId(group)).unwrap())));
            node.log(2).recover().await.unwrap();
            WithNeighbour(node)
        }
    };
    let unforwarded = ["last_applied", "last_handover", "scrubber", "erase"];
    let omitted = unforwarded.map(|method| format!("LogStorage::{method}"));
    log_storage::check_strict(fresh, |future| block_on(future), &omitted.each_ref().map(String::as_str));
}
