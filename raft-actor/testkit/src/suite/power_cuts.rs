//! Cuts the power during and after each kind of write to a log and to snapshots.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    task::Poll,
};

use bytes::Bytes;

use super::{
    log_storage::{self, Model, append, commands, term_and_vote, truncate},
    snapshot_storage::{self, content, describe, read_back, receive, view},
};
use crate::{
    SimRuntime,
    simulation::{Disk, DiskFault},
};
use raft_actor::{
    entry::{Entry, LogState, LogWrite, Payload, SnapshotMeta},
    internal::panic_message,
    runtime::SharedRuntime,
    storage::{StorageError, Storages},
    types::{GroupId, LogId, LogIndex, NodeId, Term},
};

/// The size of a snapshot, and of a command that spans many sectors.
const BYTES: usize = 20_000;

/// Checks what survives a power cut during and after each kind of write, and after a failed fsync. Panics if
/// a check fails. `new_disk` returns an empty disk for a seed.
///
/// `raft_storage_file::simulation::CustomStorage` is a disk for any storage whose files you can replace. With
/// [`Disk::fail_after`], the power fails before each write and fsync of a file, and otherwise whenever the
/// storage awaits something.
pub fn check(new_disk: impl Fn(u64) -> Arc<dyn Disk>) {
    for seed in 0..crate::seeds(4) {
        for (name, call) in calls() {
            let run = |cut: Cut| {
                let run = AssertUnwindSafe(|| run(&*new_disk(seed), seed, &call, cut));
                catch_unwind(run).unwrap_or_else(|panic| {
                    panic!("power cut in or after {name} ({cut:?}, seed {seed}): {}", panic_message(&*panic))
                })
            };
            assert!((0..10_000).any(|step| run(Cut::AtStep(step))), "{name} succeeds on an intact disk");
            run(Cut::AfterFailedFsync);
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Cut {
    AtStep(u64),
    AfterFailedFsync,
}

enum Call {
    Write(Vec<LogWrite>),
    Purge(LogId),
    Snapshot,
    Receive,
    Adopt,
    Retain,
}

fn calls() -> [(&'static str, Call); 12] {
    let at = |term, index| LogId::new(Term(term), LogIndex(index));
    let large = || vec![Entry::new(at(2, 6), Payload::Command(content(BYTES).into()))];
    let with_vote = |write: LogWrite| LogWrite { hard_state: term_and_vote(2, Some(3)).hard_state, ..write };
    let several = vec![term_and_vote(2, None), append(large()), with_vote(truncate(6, commands(6, 8, 2)))];
    [
        ("a write of a vote", Call::Write(vec![term_and_vote(1, Some(3))])),
        ("a write of entries", Call::Write(vec![append(commands(6, 8, 1))])),
        ("a write of a vote and entries", Call::Write(vec![with_vote(append(large()))])),
        ("a truncation", Call::Write(vec![truncate(3, vec![])])),
        ("a write that replaces entries", Call::Write(vec![with_vote(truncate(3, commands(3, 4, 2)))])),
        ("several writes in one call", Call::Write(several)),
        ("a purge", Call::Purge(at(1, 3))),
        ("a purge beyond the end", Call::Purge(at(1, 50))),
        ("a write of a snapshot", Call::Snapshot),
        ("`receive_chunk` and `finish_receive`", Call::Receive),
        ("`adopt_received`", Call::Adopt),
        ("`retain`", Call::Retain),
    ]
}

/// Returns whether the call has succeeded before the cut.
fn run(disk: &dyn Disk, seed: u64, call: &Call, cut: Cut) -> bool {
    let simulator = SimRuntime::new(seed);
    let node = simulator.node("storage");
    let runtime: SharedRuntime = Arc::new(node.clone());
    let start = async || {
        // If the disk also has a storage for groups, half of the seeds use that one.
        let groups = matches!(seed % 4, 1 | 2).then(|| disk.open_groups(NodeId(1), &runtime)).flatten();
        let opened = groups.map_or_else(|| disk.open(NodeId(1), &runtime), |it| it.open(GroupId(1)));
        let mut storages = opened.expect("the storage opens");
        let state = storages.log.recover().await.expect("`recover` returns the log");
        let snapshot = storages.snapshots.recover().await.expect("`recover` ignores an incomplete snapshot");
        (storages, state, snapshot)
    };
    let cut_power = |storages: Storages, chance: u64| {
        disk.cut_power(chance);
        node.crash();
        drop(storages);
        disk.end_faults();
    };
    simulator.run_until(async {
        let (mut storages, new, _) = start().await;
        let before = call.prepare(&mut storages).await;
        let (step, mut polls) = match cut {
            Cut::AtStep(step) => (step, if disk.fail_after(step) { u64::MAX } else { step + 1 }),
            Cut::AfterFailedFsync if disk.inject(DiskFault::FlushFailsOnce, seed) => (0, u64::MAX),
            Cut::AfterFailedFsync => return true,
        };
        let is_done = {
            let mut work = pin!(call.make(&mut storages));
            poll_fn(|task| match polls.checked_sub(1) {
                Some(left) => {
                    polls = left;
                    work.as_mut().poll(task).map(|result| result.is_ok())
                }
                None => Poll::Ready(false),
            })
            .await
        };
        cut_power(storages, seed + 4 * step);
        let (mut storages, state, snapshot) = start().await;
        assert_eq!(state.incarnation, new.incarnation, "the incarnation never changes");
        let mut model = call.check_log(&mut storages, &state, before, is_done).await;
        call.check_snapshots(&storages, snapshot, is_done).await;
        // The remains of the interrupted call must not hide the next write, or return with it.
        let next = model.last().index.0 + 1;
        let writes = [term_and_vote(9, None), append(commands(next, next, 9))];
        log_storage::write(&mut *storages.log, &mut model, &writes).await;
        cut_power(storages, seed);
        let (mut storages, state, _) = start().await;
        model.check(&mut *storages.log, &state).await;
        is_done
    })
}

fn old() -> SnapshotMeta {
    describe(1, 2, 100)
}

fn new() -> SnapshotMeta {
    describe(2, 4, BYTES as u64)
}

impl Call {
    async fn prepare(&self, Storages { log, snapshots }: &mut Storages) -> Model {
        let mut model = Model::default();
        log_storage::write(&mut **log, &mut model, &[term_and_vote(1, None), append(commands(1, 5, 1))])
            .await;
        if !matches!(self, Call::Write(_) | Call::Purge(_)) {
            snapshot_storage::write(&**snapshots, 1, 2, 100).await;
        }
        if let Call::Adopt = self {
            receive(&**snapshots, &new(), 0, &content(BYTES)).await;
            snapshots.finish_receive(&new()).await.expect("the snapshot is complete");
        } else if let Call::Retain = self {
            snapshot_storage::write(&**snapshots, 2, 4, BYTES).await;
        }
        model
    }

    async fn make(&self, Storages { log, snapshots }: &mut Storages) -> Result<(), StorageError> {
        match self {
            Call::Write(writes) => log.write(writes).await,
            Call::Purge(through) => log.purge(*through).await,
            Call::Snapshot => snapshots.write(new(), view(content(BYTES))).await.map(drop),
            Call::Receive => {
                let all = Bytes::from(content(BYTES));
                snapshots.receive_chunk(&new(), 0, all.slice(..BYTES / 2)).await?;
                snapshots.receive_chunk(&new(), BYTES as u64 / 2, all.slice(BYTES / 2..)).await?;
                snapshots.finish_receive(&new()).await
            }
            Call::Adopt => snapshots.adopt_received(&new()).await,
            Call::Retain => snapshots.retain(&[]).await,
        }
    }

    /// Returns the model of the recovered log.
    async fn check_log(
        &self,
        storages: &mut Storages,
        state: &LogState,
        before: Model,
        is_done: bool,
    ) -> Model {
        let mut stages = vec![before.clone()];
        let mut after = before;
        match self {
            Call::Write(writes) => stages.extend(writes.iter().map(|write| {
                after.write(write);
                after.clone()
            })),
            Call::Purge(through) => {
                after.purge(*through);
                stages.push(after);
            }
            _ => {}
        }
        let (stages, rule) = match is_done {
            true => (&stages[stages.len() - 1..], "`write` and `purge` return only after an fsync"),
            false => (
                &stages[..],
                "a completed write survives; an interrupted one leaves all, nothing, or its hard state",
            ),
        };
        let found = (state.hard_state, state.purged(), state.last());
        let entries = stages.iter().position(|it| (it.purged, it.last()) == (found.1, found.2));
        let hard_state = stages.iter().rposition(|it| it.hard_state == found.0);
        let (Some(entries), Some(hard_state)) = (entries, hard_state) else {
            let expected = Vec::from_iter(stages.iter().map(|it| (it.hard_state, it.purged, it.last())));
            panic!("{rule}\nhard state, purged and last entry: {found:?}\nexpected one of: {expected:?}");
        };
        assert!(
            hard_state >= entries,
            "if an entry survives, so does the hard state written with or before it"
        );
        let model = Model { hard_state: found.0, ..stages[entries].clone() };
        model.check(&mut *storages.log, state).await;
        model
    }

    async fn check_snapshots(&self, storages: &Storages, found: Option<SnapshotMeta>, is_done: bool) {
        let snapshots = &*storages.snapshots;
        let allowed = match self {
            Call::Write(_) | Call::Purge(_) => return,
            Call::Receive => vec![old()],
            Call::Snapshot | Call::Adopt if !is_done => vec![old(), new()],
            _ => vec![new()],
        };
        let found = found.filter(|it| allowed.contains(it));
        let found = found.expect("a snapshot is durable when `write` or `adopt_received` returns");
        let is_intact = async |it: &SnapshotMeta| {
            snapshots.open(it.id).await.is_ok()
                && read_back(snapshots, it.id).await == content(it.size_bytes as usize)
        };
        assert!(is_intact(&found).await, "after a crash, a snapshot is either complete or absent");
        if matches!(self, Call::Receive) && !is_done {
            let next = receive(snapshots, &new(), 0, b"").await;
            receive(snapshots, &new(), next, &content(BYTES)[next as usize..]).await;
            snapshots.finish_receive(&new()).await.expect("a transfer continues after a crash");
        }
        if let Call::Receive | Call::Adopt = self {
            let rule = "`receive_chunk` counts only intact bytes, and `finish_receive` makes them durable";
            assert!(is_intact(&new()).await, "{rule}");
            snapshots.adopt_received(&new()).await.expect("`adopt_received` is atomic, and can be repeated");
        }
    }
}
