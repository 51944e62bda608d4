//! Many groups append to one storage at the same time. Each group waits for the fsync of an entry before it
//! appends the next one.

use std::{
    iter,
    ops::Range,
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::try_join_all;
use protobuf::well_known_types::BytesValue;
use raft_actor::{
    entry::{Entry, LogWrite, Payload},
    storage::{GroupStorage, LogStorage},
    types::{ClusterId, GroupId, HardState, LogId, LogIndex, NodeId, Term},
};
use raft_engine::{Config, Engine, LogBatch, ReadableSize};
use raft_storage_file::Identity;
use tokio::{runtime::Builder, sync::oneshot};

use crate::{Error, ROUNDS, empty, logs::IndexedBytes, logs::payloads};

pub(crate) const NAME: &str = "append to 64 groups";
const GROUPS: u32 = 64;

/// What each group appends.
struct Phase {
    indexes: Range<u64>,
    entry_bytes: usize,
}

/// 140 MiB in all. Afterwards, raft-engine has left its first file, which is the only one that it does not
/// fill in advance.
const WARM_UP: Phase = Phase { indexes: 1..36, entry_bytes: 64 << 10 };
const MEASURED: Phase = Phase { indexes: 36..3036, entry_bytes: 128 };

type Measure = fn(&Path) -> Result<Duration, Error>;

const CANDIDATES: [(&str, Measure); 3] = [
    ("raft-storage-file", shared_log),
    ("raft-engine, a thread per group", engine_with_threads),
    ("raft-engine, one batching thread", engine_with_batches),
];

/// Measures the candidates in turn, and prints the medians. Each ratio compares results of the same round.
pub(crate) fn compare(folder: &Path) -> Result<(), Error> {
    let entries: f64 = f64::from(GROUPS) * MEASURED.indexes.count() as f64;
    let mut rounds: [[f64; CANDIDATES.len()]; ROUNDS] = Default::default();
    for (round, rates) in rounds.iter_mut().enumerate() {
        for position in 0..CANDIDATES.len() {
            let candidate: usize = (round + position) % CANDIDATES.len();
            empty(folder)?;
            rates[candidate] = entries / CANDIDATES[candidate].1(folder)?.as_secs_f64();
            eprintln!("round {}, {}: {:.0} entries/s", round + 1, CANDIDATES[candidate].0, rates[candidate]);
        }
    }
    for (candidate, (name, _)) in CANDIDATES.iter().enumerate() {
        println!("{NAME:<22} {name:<34} {} entries/s", spread(rounds.map(|rates| rates[candidate]), 0));
    }
    let ratios: [f64; ROUNDS] = rounds.map(|[ours, threads, batches]| ours / threads.max(batches));
    println!("{NAME:<22} {:<34} {} times", "compared with the faster of the two", spread(ratios, 2));
    empty(folder)
}

fn spread(mut values: [f64; ROUNDS], digits: usize) -> String {
    values.sort_by(f64::total_cmp);
    format!("{:.digits$} ({:.digits$} to {:.digits$})", values[ROUNDS / 2], values[0], values[ROUNDS - 1])
}

/// Runs `append` for both phases, and returns the duration of the second. It receives the payload, which is
/// the same for all entries.
fn time(mut append: impl FnMut(&Phase, &Bytes) -> Result<(), Error>) -> Result<Duration, Error> {
    let mut elapsed: Duration = Duration::ZERO;
    for phase in [WARM_UP, MEASURED] {
        let payload: Bytes = payloads(1, 1, phase.entry_bytes).remove(0);
        let started: Instant = Instant::now();
        append(&phase, &payload)?;
        elapsed = started.elapsed();
    }
    Ok(elapsed)
}

/// One task per group, as in a node.
fn shared_log(folder: &Path) -> Result<Duration, Error> {
    let identity: Identity = Identity { cluster_id: ClusterId(1), node_id: NodeId(1) };
    let storage = raft_storage_file::SharedGroupStorage::new(folder, identity);
    let runtime = Builder::new_current_thread().build()?;
    let mut logs: Vec<Box<dyn LogStorage>> = Vec::new();
    for group in 1..=GROUPS {
        let mut log: Box<dyn LogStorage> = storage.open(GroupId(group))?.log;
        let hard_state: Option<HardState> = Some(HardState { term: Term(1), voted_for: None, fence: None });
        runtime.block_on(log.recover())?;
        runtime.block_on(log.write(&[LogWrite { hard_state, ..LogWrite::default() }]))?;
        logs.push(log);
    }
    let elapsed: Duration = time(|phase, payload| {
        let groups = logs.iter_mut().map(async |log| {
            for index in phase.indexes.clone() {
                let id: LogId = LogId::new(Term(1), LogIndex(index));
                let entries: Vec<Entry> = vec![Entry::new(id, Payload::Command(payload.clone()))];
                log.write(&[LogWrite { entries: entries.into(), ..LogWrite::default() }]).await?;
            }
            Ok::<(), Error>(())
        });
        runtime.block_on(try_join_all(groups)).map(drop)
    })?;
    let (first, last) = (LogIndex(MEASURED.indexes.start), LogIndex(MEASURED.indexes.end - 1));
    for log in &mut logs {
        if runtime.block_on(log.read(first, last, u64::MAX))?.len() != MEASURED.indexes.count() {
            return Err("raft-storage-file has lost entries".into());
        }
    }
    Ok(elapsed)
}

/// Opens raft-engine with files that are filled in advance, as they are once it recycles them. Compression is
/// off, because it would only cost time with random payloads.
fn open_engine(folder: &Path) -> Result<Engine, Error> {
    Ok(Engine::open(Config {
        dir: folder.to_string_lossy().into_owned(),
        batch_compression_threshold: ReadableSize(0),
        prefill_for_recycle: true,
        prefill_limit: Some(ReadableSize::mb(256)),
        ..Config::default()
    })?)
}

fn engine_entry(index: u64, payload: &Bytes) -> BytesValue {
    BytesValue { value: [&index.to_le_bytes(), &payload[..]].concat(), ..BytesValue::default() }
}

fn check_engine(engine: &Engine) -> Result<(), Error> {
    let is_complete = |group: u32| engine.last_index(group.into()) == Some(MEASURED.indexes.end - 1);
    if (1..=GROUPS).all(is_complete) { Ok(()) } else { Err("raft-engine has lost entries".into()) }
}

/// `Engine::write` blocks, and concurrent calls share an fsync.
fn engine_with_threads(folder: &Path) -> Result<Duration, Error> {
    let engine: &Engine = &open_engine(folder)?;
    let elapsed: Duration = time(|phase, payload| {
        let append = move |group: u32| {
            let mut batch: LogBatch = LogBatch::default();
            phase.indexes.clone().try_for_each(|index| {
                batch.add_entries::<IndexedBytes>(group.into(), &[engine_entry(index, payload)])?;
                engine.write(&mut batch, true).map(drop)
            })
        };
        thread::scope(|scope| {
            let threads: Vec<_> = (1..=GROUPS).map(|group| scope.spawn(move || append(group))).collect();
            threads.into_iter().try_for_each(|thread| Ok(thread.join().map_err(|_| "a group panicked")??))
        })
    })?;
    check_engine(engine)?;
    Ok(elapsed)
}

/// A group, its entry, and the channel that reports the fsync.
type Request = (u32, BytesValue, oneshot::Sender<()>);

/// One task per group. One thread puts all waiting entries into a single `LogBatch`.
fn engine_with_batches(folder: &Path) -> Result<Duration, Error> {
    let engine: &Engine = &open_engine(folder)?;
    let runtime = Builder::new_current_thread().build()?;
    let elapsed: Duration = time(|phase, payload| {
        thread::scope(|scope| {
            let (sender, receiver) = mpsc::channel::<Request>();
            let writer = scope.spawn(move || write_batches(engine, &receiver));
            let groups = (1..=GROUPS).map(async |group| {
                for index in phase.indexes.clone() {
                    let (done, flushed) = oneshot::channel::<()>();
                    sender.send((group, engine_entry(index, payload), done))?;
                    flushed.await?;
                }
                Ok::<(), Error>(())
            });
            let appended: Result<(), Error> = runtime.block_on(try_join_all(groups)).map(drop);
            drop(sender);
            writer.join().map_err(|_| "the writer panicked")??;
            appended
        })
    })?;
    check_engine(engine)?;
    Ok(elapsed)
}

fn write_batches(engine: &Engine, requests: &mpsc::Receiver<Request>) -> raft_engine::Result<()> {
    let mut batch: LogBatch = LogBatch::default();
    let mut waiting: Vec<oneshot::Sender<()>> = Vec::new();
    while let Ok(first) = requests.recv() {
        for (group, entry, done) in iter::once(first).chain(requests.try_iter()) {
            batch.add_entries::<IndexedBytes>(group.into(), &[entry])?;
            waiting.push(done);
        }
        engine.write(&mut batch, true)?;
        for done in waiting.drain(..) {
            // The group is gone only if another one has failed.
            let _ = done.send(());
        }
    }
    Ok(())
}
