//! `bench backup`: saves the sharded store while clients write and shards move, and restores it elsewhere.

use std::{
    cell::Cell,
    fs::File,
    io,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use clap::ArgMatches;
use example_app::sharded::Query;
use futures_util::future::try_join_all;
use raft_actor::{ClientError, ShardId};
use raft_actor_client::Operator;

use crate::{
    Failure, machine,
    nodes::{Stage, System},
    report::Report,
    shards::{SHARDS, Setup, move_shard, number, put, sample},
};

const VALUE_BYTES: usize = 16 << 10;
const WRITERS: u64 = 16;

pub(crate) fn round(
    stage: &Stage,
    flags: &ArgMatches,
    round: u64,
    report: &mut Report,
) -> Result<(), Failure> {
    let large: u64 = (number(flags, "mebibytes") << 20) / VALUE_BYTES as u64;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("backup");
    let old: Setup = Setup::start(stage, 8)?;
    // Each key below this number is acknowledged, or belongs to a put in progress.
    let next: Cell<u64> = Cell::new(0);
    let write = |is_over: &dyn Fn() -> bool| {
        old.system.block_on(try_join_all((0..WRITERS).map(async |_| {
            while !is_over() {
                let key: u64 = next.replace(next.get() + 1);
                put(&old.client, key.to_string(), if key < large { VALUE_BYTES } else { 128 }).await?;
            }
            Ok::<(), ClientError>(())
        })))
    };
    write(&|| next.get() >= large + 1000)?;

    let (acknowledged, processes): (u64, Vec<u32>) = (next.get(), old.cluster.processes());
    let (operator, is_saved): (&Operator, AtomicBool) = (&old.operator, AtomicBool::new(false));
    let alone: f64 = memory_for_backup(&old, &file)?;
    let start: Instant = Instant::now();
    let (saved, moves, growth, written) = thread::scope(|scope| {
        let moves = scope.spawn(|| move_until(operator, &is_saved));
        let growth = scope.spawn(|| memory_growth(&processes, &is_saved));
        let saved = scope.spawn(|| save(operator, &file).map_err(|error| error.to_string()));
        let written = write(&|| saved.is_finished());
        is_saved.store(true, Ordering::Relaxed);
        (saved.join(), moves.join(), growth.join(), written)
    });
    let (seconds, panicked): (f64, &str) = (start.elapsed().as_secs_f64(), "a thread has panicked");
    written?;
    let figures = [
        ("MiB", (saved.map_err(|_| panicked)?? >> 20) as f64),
        ("seconds", seconds),
        ("moves meanwhile", f64::from(moves.map_err(|_| panicked)??)),
        ("puts meanwhile", (next.get() - acknowledged) as f64),
        ("MiB more in a node", growth.map_err(|_| panicked)?),
        ("the same without puts and moves", alone),
    ];
    report.add(sample("save from 3 nodes, 8 groups".to_owned(), round, &figures));
    drop(old);

    let start: Instant = Instant::now();
    let new: Setup = restore(stage, &file)?;
    let figures = [("seconds", start.elapsed().as_secs_f64()), ("keys found", acknowledged as f64)];
    new.system.block_on(try_join_all((0..WRITERS).map(async |first| {
        for key in (first..acknowledged).step_by(WRITERS as usize) {
            let found = new.client.query(Query::Get { key: key.to_string().into() }).await?.values;
            if found.values().map(|value| value.len()).ne([if key < large { VALUE_BYTES } else { 128 }]) {
                return Err(Failure::from(format!("the restored cluster lacks the key {key}")));
            }
        }
        Ok(())
    })))?;
    report.add(sample("restore on 2 nodes, 5 groups".to_owned(), round, &figures));
    Ok(())
}

fn save(operator: &Operator, file: &Path) -> Result<u64, Failure> {
    Ok(io::copy(&mut operator.backup(false)?, &mut File::create(file)?)?)
}

/// Puts and moves need memory of their own, for the logs and the snapshots of the groups.
fn memory_for_backup(setup: &Setup, file: &Path) -> Result<f64, Failure> {
    // The groups are still writing snapshots for a moment.
    thread::sleep(Duration::from_secs(10));
    let (processes, is_saved): (Vec<u32>, AtomicBool) = (setup.cluster.processes(), AtomicBool::new(false));
    thread::scope(|scope| {
        let growth = scope.spawn(|| memory_growth(&processes, &is_saved));
        let saved: Result<u64, Failure> = save(&setup.operator, file);
        is_saved.store(true, Ordering::Relaxed);
        saved.and_then(|_| Ok(growth.join().map_err(|_| "a thread has panicked")?))
    })
}

/// Moves one shard after the other, and returns their number.
fn move_until(operator: &Operator, is_over: &AtomicBool) -> Result<u32, raft_actor_client::ClientError> {
    let mut moves: u32 = 0;
    while !is_over.load(Ordering::Relaxed) {
        move_shard(operator, ShardId(fastrand::u32(..SHARDS)))?;
        moves += 1;
    }
    Ok(moves)
}

/// Returns by how many MiB the memory of any process has exceeded its first value.
fn memory_growth(processes: &[u32], is_over: &AtomicBool) -> f64 {
    let memory = || processes.iter().map(|process| machine::mebibytes(*process, "VmRSS"));
    let (first, mut growth): (Vec<f64>, f64) = (memory().collect(), 0.0);
    while !is_over.load(Ordering::Relaxed) {
        growth = memory().zip(&first).map(|(now, first)| now - first).fold(growth, f64::max);
        thread::sleep(Duration::from_millis(20));
    }
    growth
}

fn restore(stage: &Stage, file: &Path) -> Result<Setup, Failure> {
    let flags: [&str; 6] = ["--groups", "5", "--cluster-id", "2", "--restore", &file.display().to_string()];
    let setup: Setup = Setup::of(stage.cluster(System::Ours, 2, &flags)?, 5)?;
    setup.cluster.wait("all shards", || setup.operator.shard_map().is_ok_and(|map| map.is_settled()))?;
    Ok(setup)
}
