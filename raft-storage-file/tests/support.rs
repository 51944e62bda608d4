//! Creates logs and their entries, and compares them with a model.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use raft_actor::{
    entry::{Entry, LogState, LogWrite, Payload},
    storage::{LogStorage, StorageError},
    types::{ClusterId, HardState, LogId, LogIndex, NodeId, Term},
};
use raft_actor_testkit::seeds;
use raft_storage_file::{
    FileLog, Identity, Options, SharedGroupStorage, disk::Disk, simulated_disk::SimulatedDisk,
};

pub(crate) const FOLDER: &str = "/store";
pub(crate) const IDENTITY: Identity = Identity { cluster_id: ClusterId(7), node_id: NodeId(3) };
pub(crate) const BLOCK: usize = 4096;

/// Small segments, and no work in the background. So the same calls always have the same effect.
pub(crate) fn options() -> Options {
    Options::default()
        .with_segment_bytes(32 << 10)
        .with_preallocate_in_background(false)
        .with_recovery_threads(1)
        .with_idle_mark_after(Duration::from_secs(3600))
        .with_seed(42)
}

/// Returns a storage with a separate log for each group. A directory keeps the layout of its group 0.
pub(crate) fn separate_logs(data: &Path) -> SharedGroupStorage {
    drop(FileLog::open_with(data.join("group0/raft"), IDENTITY, options()).unwrap());
    SharedGroupStorage::new(data, IDENTITY).with_options(options())
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: tokio::runtime::Runtime =
            tokio::runtime::Builder::new_current_thread().build().unwrap();
    }
    RUNTIME.with(|runtime| runtime.block_on(future))
}

/// Returns every eighth number below `count`. With `TEST_EFFORT=8`, returns all of them.
pub(crate) fn some_below(count: u64) -> impl Iterator<Item = u64> {
    let tested = seeds(count.div_ceil(8)).min(count);
    (0..tested).map(move |number| number * count / tested)
}

pub(crate) fn open(disk: &SimulatedDisk) -> Result<(FileLog, LogState), StorageError> {
    open_with(disk, options())
}

pub(crate) fn open_with(disk: &SimulatedDisk, options: Options) -> Result<(FileLog, LogState), StorageError> {
    let mut log = FileLog::open_on(Arc::new(disk.clone()), FOLDER, IDENTITY, options)?;
    let state = block_on(log.recover())?;
    Ok((log, state))
}

pub(crate) fn used_bytes(disk: &SimulatedDisk) -> u64 {
    disk.paths().iter().filter_map(|path| disk.bytes(path)).map(|bytes| bytes.len() as u64).sum()
}

/// Lists the segments of the log, from the oldest to the newest.
pub(crate) fn segments(disk: &SimulatedDisk) -> Vec<PathBuf> {
    let mut segments = disk.paths();
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    segments.sort_by_key(|path| path.to_string_lossy().split_once('-').map(|(_, id)| id.to_owned()));
    segments
}

/// Copies the files that `to` lacks.
pub(crate) fn add_missing_files(from: &SimulatedDisk, to: &SimulatedDisk) {
    for path in from.paths().iter().filter(|path| to.bytes(path).is_none()) {
        to.create(path).unwrap().write_at(0, &from.bytes(path).unwrap()).unwrap();
    }
}

/// Returns the offset after the last frame of a segment. Each block of a frame starts with other bytes than
/// 0.
pub(crate) fn end_of_frames(bytes: &[u8]) -> usize {
    (BLOCK..bytes.len()).step_by(BLOCK).find(|offset| bytes[*offset] == 0).unwrap()
}

pub(crate) fn command(index: u64, term: u64, bytes: usize) -> Entry {
    let fill = if index.is_multiple_of(3) { 0 } else { (index * 7 + term) as u8 };
    let payload = Payload::Command(Bytes::from(vec![fill; bytes]));
    Entry::new(LogId::new(Term(term), LogIndex(index)), payload)
}

pub(crate) fn append(entries: Vec<Entry>) -> LogWrite {
    LogWrite { entries: entries.into(), ..LogWrite::default() }
}

pub(crate) fn replace(from: u64, entries: Vec<Entry>) -> LogWrite {
    LogWrite { truncate_from: Some(LogIndex(from)), ..append(entries) }
}

pub(crate) fn vote(term: u64, node: u64) -> LogWrite {
    let hard_state = Some(HardState { term: Term(term), voted_for: Some(NodeId(node)), fence: None });
    LogWrite { hard_state, ..LogWrite::default() }
}

/// A call to the log, or a restart.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Write(Vec<LogWrite>),
    Purge(LogId),
    Reopen,
}

/// The expected content of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    pub(crate) hard_state: HardState,
    pub(crate) purged: LogId,
    pub(crate) entries: Vec<Entry>,
}

impl Model {
    pub(crate) fn apply(&mut self, step: &Step) {
        match step {
            Step::Write(writes) => {
                for write in writes {
                    self.hard_state = write.hard_state.unwrap_or(self.hard_state);
                    if let Some(from) = write.truncate_from {
                        self.entries.retain(|entry| entry.id.index < from);
                    }
                    self.entries.extend(write.entries.iter().cloned());
                }
            }
            Step::Purge(through) => {
                self.purged = *through;
                self.entries.retain(|entry| entry.id.index > through.index);
            }
            Step::Reopen => {}
        }
    }

    /// Carries out a step on the log, and adds it to the model.
    pub(crate) fn run(&mut self, log: &mut dyn LogStorage, step: Step) {
        run(log, &step).unwrap_or_else(|error| panic!("{step:?}: {error}"));
        self.apply(&step);
    }

    pub(crate) fn write(&mut self, log: &mut dyn LogStorage, writes: &[LogWrite]) {
        self.run(log, Step::Write(writes.to_vec()));
    }

    /// Reads the complete content of a log.
    pub(crate) fn read(log: &mut dyn LogStorage, state: &LogState) -> Result<Model, StorageError> {
        let mut entries = Vec::new();
        if state.last().index > state.purged().index {
            let read = log.read(state.purged().index.next(), state.last().index, u64::MAX);
            entries = block_on(read)?.to_vec();
        }
        Ok(Model { hard_state: state.hard_state, purged: state.purged(), entries })
    }

    /// Opens the log on this disk, and reads its complete content.
    pub(crate) fn open(disk: &SimulatedDisk) -> Result<Model, StorageError> {
        let (mut log, state) = open(disk)?;
        Model::read(&mut log, &state)
    }
}

/// Carries out a step on an open log. A restart does nothing here.
pub(crate) fn run(log: &mut dyn LogStorage, step: &Step) -> Result<(), StorageError> {
    match step {
        Step::Write(writes) => block_on(log.write(writes)),
        Step::Purge(through) => block_on(log.purge(*through)),
        Step::Reopen => Ok(()),
    }
}

/// Returns steps of every kind, which create several segments, truncate across segments, and purge.
pub(crate) fn workload() -> Vec<Step> {
    let mut steps = vec![Step::Write(vec![vote(1, 1)])];
    for index in 1..=6 {
        steps.push(Step::Write(vec![append(vec![command(index, 1, 3000)])]));
    }
    steps.push(Step::Write(vec![vote(2, 2), append(vec![command(7, 2, 10), command(8, 2, 9000)])]));
    steps.push(Step::Write(vec![replace(4, vec![command(4, 2, 600), command(5, 2, 20)])]));
    steps.push(Step::Purge(LogId::new(Term(1), LogIndex(2))));
    steps.push(Step::Reopen);
    steps.push(Step::Write(vec![vote(3, 1)]));
    // Most of these steps contain a new term, so that a power cut often hits the moment between term and
    // entry.
    for index in 6..=10 {
        steps.push(Step::Write(vec![vote(index - 2, 1), append(vec![command(index, index - 2, 5000)])]));
    }
    steps.push(Step::Purge(LogId::new(Term(6), LogIndex(8))));
    let writes = vec![vote(8, 1), append(vec![command(11, 8, 1)]), append(vec![command(12, 8, 40_000)])];
    steps.push(Step::Write(writes));
    steps.push(Step::Write(vec![append(vec![command(13, 8, 0)])]));
    steps
}
