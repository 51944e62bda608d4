//! Reads the storage of a node when it starts.

use std::io;

use super::restore::{Restoration, Stored};
use crate::{
    actors::applier::{AnyMachine, initial_state},
    codec::{digest::executable_id, guard::guarded},
    environment::{
        runtime::{Runtime, on_worker},
        storage::{LogStorage, SnapshotStorage, StorageError},
    },
    model::{
        entry::{Entries, LogState, LogWrite, SnapshotMeta, TermMap},
        error::StartError,
        membership::Membership,
        types::{LogId, LogIndex, Unsupported},
    },
    node::old_data::exclude_older_releases,
    state::state_machine::{
        DatabaseFailure, Records, own_snapshots::is_unchecked, position_in, position_record,
    },
};

/// The stored data of a node when it starts.
pub(super) struct Recovered {
    pub(super) state_machine: Box<dyn AnyMachine>,
    pub(super) log: LogState,
    /// The newest snapshot.
    pub(super) snapshot: Option<SnapshotMeta>,
    /// Describes the entries that the state contains, like those of a snapshot.
    pub(super) contained: SnapshotMeta,
    /// See [`LogStorage::last_applied`].
    pub(super) applied: Result<LogId, Unsupported>,
    /// Whether the state machine stores its state itself.
    pub(super) is_durable: bool,
    /// Whether neither the state nor the newest snapshot can continue with the entries in the log.
    pub(super) has_lost_state: bool,
    /// Whether the node joins its cluster instead of restoring the backup.
    pub(super) skips_backup: bool,
}

/// Loads the state, or restores it from the latest snapshot. Then removes log entries that contradict the
/// snapshot. If there is a `restoration`, first makes its backup the latest snapshot.
pub(super) async fn recover(
    log: &mut dyn LogStorage,
    snapshots: Option<&dyn SnapshotStorage>,
    state_machine: Box<dyn AnyMachine>,
    restoration: Option<Restoration>,
    self_repair: bool,
    runtime: &dyn Runtime,
) -> Result<Recovered, StartError> {
    let (has_snapshots, is_witness) = (snapshots.is_some(), state_machine.machine_type().is_witness);
    let (mut state_machine, loaded) = call(runtime, state_machine, move |it| load(it, has_snapshots)).await?;
    let records = loaded?;
    let is_durable = records.is_some();
    let mut contained = position_in(&records.unwrap_or_default()).map_err(StartError::Load)?;
    let (mut state, mut newest) = read(log, snapshots).await?;
    let mut skips_backup = false;
    if let Some(restoration) = restoration {
        let snapshots = snapshots.ok_or(StartError::Missing { part: "snapshot storage" })?;
        let (state, newest) = (&mut state, &mut newest);
        let stored = Stored { log, state, snapshots, newest, applied: contained.last };
        skips_backup = restoration.restore(stored, runtime).await?;
    }
    let newest_index = newest.as_ref().map_or(LogIndex(0), |snapshot| snapshot.last.index);
    if let Some(snapshots) = snapshots
        && contained.id != 0
        && contained.last.index > newest_index
        && !state.is_new()
    {
        // The node crashed while it installed a snapshot from the leader. It has replaced the state, but not
        // the log. The state may not be flushed yet.
        let synced;
        (state_machine, synced) = call(runtime, state_machine, |it| it.sync()).await?;
        synced.map_err(StartError::Load)?;
        adopt(snapshots, &contained).await.map_err(|error| match error {
            StorageError::Refused(reason) if self_repair && newest.is_none() => {
                StorageError::Waiting(format!(
                    "this node has no snapshot; mount the volume of its snapshots; if it is mounted, {reason}"
                ))
            }
            error => error,
        })?;
        newest = Some(contained.clone());
    }
    check(&state, newest.as_ref(), is_durable || is_witness).map_err(|error| {
        // The volume of the snapshots may not be mounted yet.
        let waits = self_repair && newest_index < state.purged().index;
        if waits { StorageError::Waiting(error.to_string()) } else { error }
    })?;
    // An empty database could replay the whole log, but only a restore shows that the state is of its kind.
    let is_empty = contained.last == LogId::ZERO && newest.as_ref().is_some_and(|it| !it.without_state);
    let is_complete = is_durable && continues_at(&contained, &state, newest.as_ref())? && !is_empty;
    let mut has_lost_state = false;
    if let Some(snapshot) = &newest {
        let is_unusable = snapshot.membership.version() > state_machine.version()
            || (snapshot.without_state && !is_witness);
        if !is_complete && is_unusable {
            refuse_damaged_alone(&mut *state_machine, &state, Some(snapshot))?;
            refuse_alone(snapshot, &state, contained.last, state_machine.version())?;
            has_lost_state = true;
        } else if let (Some(snapshots), false) = (snapshots, is_complete) {
            // A database survives a failed restore, and the leader can send what a damaged snapshot had.
            let may_lose = is_durable && has_other_voter(&state, Some(snapshot));
            (state_machine, has_lost_state) =
                restore(state_machine, snapshots, snapshot, may_lose, runtime).await?;
            contained = if has_lost_state { contained } else { snapshot.clone() };
        }
        // Change the log only after the restore, because a snapshot that can't be restored must not replace
        // the log.
        continue_after(snapshot, log, &mut state).await?;
    }
    has_lost_state |= refuse_damaged_alone(&mut *state_machine, &state, newest.as_ref())?;
    exclude_older_releases(log, &state, newest.as_ref()).await?;
    let applied = last_applied(log, &mut state).await?;
    Ok(Recovered {
        state_machine,
        log: state,
        snapshot: newest,
        contained,
        applied,
        is_durable,
        has_lost_state,
        skips_backup,
    })
}

async fn adopt(snapshots: &dyn SnapshotStorage, contained: &SnapshotMeta) -> Result<(), StorageError> {
    match snapshots.adopt_received(contained).await {
        Err(StorageError::Contract(_)) => refuse(format!(
            "the state comes from a snapshot up to {}, which this node has not received, so the database \
             belongs to another node; restore the database that belongs to this log, or remove this node \
             from the cluster, and add it again without any data",
            contained.last
        )),
        adopted => adopted,
    }
}

/// With `may_lose`, a damaged snapshot is no error. Returns whether that has happened.
async fn restore(
    mut state_machine: Box<dyn AnyMachine>,
    snapshots: &dyn SnapshotStorage,
    snapshot: &SnapshotMeta,
    may_lose: bool,
    runtime: &dyn Runtime,
) -> Result<(Box<dyn AnyMachine>, bool), StartError> {
    let mut in_one_pass = state_machine.machine_type().tries_one_pass(snapshot);
    loop {
        let records = Records::from([position_record(snapshot)]);
        let mut reader = WatchedReader { reader: snapshots.open(snapshot.id).await?, has_failed: false };
        let restore = move |machine: &mut dyn AnyMachine| {
            let restored = match in_one_pass {
                true => machine.restore_in_one_pass(&records, &mut reader),
                false => machine.restore(&records, &mut reader),
            };
            (restored.and_then(|()| machine.sync()), reader.has_failed)
        };
        let restored;
        (state_machine, restored) = call(runtime, state_machine, restore).await?;
        match restored {
            (Err(_), _) if in_one_pass => in_one_pass = false,
            (Err(_), true) if may_lose => return Ok((state_machine, true)),
            (restored, _) => return restored.map(|()| (state_machine, false)).map_err(StartError::Restore),
        }
    }
}

/// Tells an error of the storage from one of the state machine.
struct WatchedReader {
    reader: Box<dyn io::Read + Send>,
    has_failed: bool,
}

impl io::Read for WatchedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer).inspect_err(|_| self.has_failed = true)
    }
}

/// Returns the record of the last applied entry. A node applies only flushed entries, so it fences itself if
/// its log ends before that entry.
async fn last_applied(
    log: &mut dyn LogStorage,
    state: &mut LogState,
) -> Result<Result<LogId, Unsupported>, StorageError> {
    let Ok(applied) = log.last_applied().await else { return Ok(Err(Unsupported)) };
    let last: LogId = state.last();
    if applied == LogId::ZERO {
        // The storage can allocate the record now. The disk may be full when the node needs it.
        log.record_applied(applied).await;
    }
    let is_unnoticed: bool = applied > last && state.hard_state.fence.is_none() && !state.is_new();
    if let Some(fenced) = state.hard_state.fenced().filter(|_| is_unnoticed) {
        tracing::error!(
            "this node has lost log entries that it had acknowledged: it had applied entry {applied}, but \
             its log ends with {last}; it catches up from a leader, and does not vote until then; if the \
             other voters are no quorum, restore a backup or run `raft-storage recover`"
        );
        log.write(&[LogWrite { hard_state: Some(fenced), ..LogWrite::default() }]).await?;
        state.hard_state = fenced;
    }
    Ok(Ok(applied))
}

/// Returns the stored records.
fn load(machine: &mut dyn AnyMachine, has_snapshots: bool) -> Result<Option<Records>, StartError> {
    executable_id();
    let records: Option<Records> = machine.load_records().map_err(StartError::Load)?;
    // A database does not start from its snapshots.
    if has_snapshots && records.is_none() && has_unchecked_snapshots(machine) {
        return Err(StartError::UncheckedSnapshots);
    }
    Ok(records)
}

fn has_unchecked_snapshots(machine: &mut dyn AnyMachine) -> bool {
    let Some(bytes) = initial_state(machine) else { return false };
    let check = machine.machine_type().check_snapshot;
    guarded(|| is_unchecked(|| check(&mut bytes.as_slice()))) == Ok(true)
}

/// Calls the state machine on a worker thread, because the call may block.
pub(super) async fn call<T: Send + 'static>(
    runtime: &dyn Runtime,
    mut state_machine: Box<dyn AnyMachine>,
    call: impl FnOnce(&mut dyn AnyMachine) -> T + Send + 'static,
) -> Result<(Box<dyn AnyMachine>, T), StartError> {
    let work = move || {
        let result = call(&mut *state_machine);
        (state_machine, result)
    };
    let done = on_worker(runtime, "state machine", work).await;
    done.ok_or_else(|| StartError::Runtime(io::Error::other("it is shutting down")))
}

/// A node without members is about to join a cluster.
fn has_other_voter(state: &LogState, newest: Option<&SnapshotMeta>) -> bool {
    let logged = state.memberships.last().map(|(_, membership)| membership);
    logged.or(newest.map(|it| &*it.membership)).is_none_or(|membership| membership.voters().len() > 1)
}

/// Returns whether the database is damaged, and refuses to start if no other member can replace it.
fn refuse_damaged_alone(
    machine: &mut dyn AnyMachine,
    state: &LogState,
    newest: Option<&SnapshotMeta>,
) -> Result<bool, StorageError> {
    let failure = machine.database_monitor().and_then(|monitor| monitor.failure());
    let Some(DatabaseFailure::Damaged(reason)) = failure else { return Ok(false) };
    if has_other_voter(state, newest) {
        return Ok(true);
    }
    let advice = match state.purged().index {
        LogIndex(0) if state.hard_state.fence.is_none() => {
            "start the node again, so that it rebuilds the database from its log"
        }
        _ => "put an intact copy back, or restore a backup",
    };
    let detail = format!("it is damaged ({reason}), and no other node has the state; {advice}");
    let source = io::Error::new(io::ErrorKind::InvalidData, detail);
    Err(StorageError::Io { operation: "open", path: "the database".into(), source })
}

/// Refuses to start if the node needs a snapshot from another member, but there is none.
fn refuse_alone(
    snapshot: &SnapshotMeta,
    state: &LogState,
    contained: LogId,
    version: u32,
) -> Result<(), StorageError> {
    let in_force = snapshot.membership.version();
    if has_other_voter(state, Some(snapshot)) {
        Ok(())
    } else if in_force > version {
        refuse(format!(
            "this build can apply version {version} of the application, but the state has version \
             {in_force}; start the newer build"
        ))
    } else {
        refuse(format!(
            "the state contains the entries up to {contained}, but the log begins after {}, and no other \
             node has the missing entries; restore the current database",
            state.purged()
        ))
    }
}

/// Returns whether a stored state can continue with the entries in the log. If it is too old for that, a
/// snapshot must replace it, and this function returns `false`.
fn continues_at(
    contained: &SnapshotMeta,
    state: &LogState,
    newest: Option<&SnapshotMeta>,
) -> Result<bool, StorageError> {
    let last = contained.last;
    // If the log does not contain the end of the snapshot, it will be replaced, and begin there.
    let replaced_by = newest.filter(|snapshot| !state.terms.contains(snapshot.last));
    let begins_after = replaced_by.map_or(state.purged(), |snapshot| snapshot.last);
    if last.index < begins_after.index {
        return Ok(false);
    }
    // Another cluster can have an entry with the same term and index, so compare the members too. If the log
    // no longer contains their entry, the snapshot has them.
    let of_log = state.memberships.iter().rfind(|(id, _)| replaced_by.is_none() && id.index <= last.index);
    let of_snapshot = newest.filter(|snapshot| snapshot.membership_log_id.index <= last.index);
    let members = of_log.map(|(id, membership)| (*id, membership));
    let members = members.or(of_snapshot.map(|it| (it.membership_log_id, &*it.membership)));
    let is_same_cluster = members.is_none_or(|members| is_same(members, contained));
    let has_last = replaced_by.map_or(state.terms.contains(last), |snapshot| snapshot.last == last);
    if !has_last || !is_same_cluster {
        return refuse(format!(
            "the state contains entry {last}, which the log does not contain; either the log has lost \
             entries, or the database belongs to another node; restore the log and the database that \
             belong together, or remove this node from the cluster, and add it again without any data"
        ));
    }
    Ok(true)
}

/// A state that has skipped a command has the decision before it reaches the entry with that decision. Only
/// states have an announcement.
fn is_same((id, members): (LogId, &Membership), contained: &SnapshotMeta) -> bool {
    let plain = |members: &Membership| members.clone().with_decision(None).with_announcement(None);
    id == contained.membership_log_id && plain(members) == plain(&contained.membership)
}

/// Reads the storage. Changes nothing.
pub(super) async fn read(
    log: &mut dyn LogStorage,
    snapshots: Option<&dyn SnapshotStorage>,
) -> Result<(LogState, Option<SnapshotMeta>), StorageError> {
    let mut state = log.recover().await?;
    check_vote(&state)?;
    let last = state.last();
    if state.tail.is_empty() && last != state.purged() {
        // The core needs the time of the last entry.
        state.tail = log.read(last.index, last.index, 0).await?;
    }
    let newest = match snapshots {
        Some(snapshots) => snapshots.recover().await?,
        None => None,
    };
    Ok((state, newest))
}

/// Checks that the snapshot and the log are complete together. `accepts_empty` says whether the snapshot may
/// have no state.
pub(super) fn check(
    state: &LogState,
    newest: Option<&SnapshotMeta>,
    accepts_empty: bool,
) -> Result<(), StorageError> {
    let Some(snapshot) = newest else {
        if state.purged().index > LogIndex(0) {
            return refuse(format!(
                "the log starts after {}, but there is no snapshot of the entries before that; restore the \
                 snapshots that belong to this log, try `raft-storage repair`, or replace the node",
                state.purged()
            ));
        }
        return Ok(());
    };
    if snapshot.without_state && !accepts_empty {
        return refuse(format!(
            "the snapshot up to {} contains no state, so a full node can't start from it; start the \
             node with the state machine that it had before (a witness, or one with a \
             database), or remove it from the cluster and add it again with an empty directory",
            snapshot.last
        ));
    }
    if state.is_new() {
        return refuse(format!(
            "there is a snapshot up to {}, but the log is empty, so the term and the vote are lost; restore \
             the log, or start a new node with an empty directory",
            snapshot.last
        ));
    }
    if state.purged().index > snapshot.last.index {
        return refuse(format!(
            "the log starts after {}, but the latest snapshot ends at {}; restore the snapshots that belong \
             to this log, try `raft-storage repair`, or replace the node",
            state.purged(),
            snapshot.last
        ));
    }
    Ok(())
}

/// Changes the log so that it continues after the snapshot. This is necessary if the node crashed after it
/// had installed a snapshot from the leader, but before it had discarded its old log (Raft Figure 13, step
/// 7).
pub(super) async fn continue_after(
    snapshot: &SnapshotMeta,
    log: &mut dyn LogStorage,
    state: &mut LogState,
) -> Result<(), StorageError> {
    let last = snapshot.last;
    if state.terms.contains(last) {
        return Ok(());
    }
    if state.last() != state.purged() {
        let truncate_from = Some(state.purged().index.next());
        log.write(&[LogWrite { truncate_from, ..LogWrite::default() }]).await?;
    }
    log.purge(last).await?;
    state.terms = TermMap::new(last);
    state.memberships.clear();
    state.tail = Entries::empty();
    check_vote(state)
}

/// Rejects a storage whose term is older than its last entry.
///
/// A node flushes a term before the first entry of that term. So if the stored term is older, the stored vote
/// is an old copy, and the node could vote twice in a later term.
fn check_vote(state: &LogState) -> Result<(), StorageError> {
    let (term, last) = (state.hard_state.term, state.last());
    if last.term <= term {
        return Ok(());
    }
    refuse(format!(
        "the log ends at {last}, but the stored vote is from term {term}, which is older; restore the whole \
         storage, not only a part of it"
    ))
}

pub(super) fn refuse<T>(sentence: String) -> Result<T, StorageError> {
    Err(StorageError::Refused(sentence))
}
