//! The traits for storing the log and snapshots.

use std::{io, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;

pub use crate::model::error::causes::StorageError;
use crate::model::{
    entry::{Entries, LogState, LogWrite, SnapshotMeta, SnapshotView},
    types::{GroupId, LogId, LogIndex, NodeId, Unsupported},
};

/// Stores the log, the term and the vote.
///
/// # Contract
///
/// * The node calls `recover` first, and only once. `recover` returns the content of the log after all
///   completed writes. If a crash interrupted a `write`, the log contains all of that write, none of it, or
///   only its hard state. If an entry survives a crash, so does the hard state that was written with it or
///   before it. Of several writes in one call, the first ones survive, possibly with a later hard state.
/// * The storage keeps every field of an entry and of the hard state. Encode a `Membership` with serde,
///   because it has private fields.
/// * [`LogState::incarnation`] is a random number that the storage chooses when it is created, and never
///   changes. An implementation may return 0 every time, but then other nodes cannot detect that a node has
///   lost its storage.
/// * `write` returns when all data is flushed and would survive a crash of the process or the machine. The
///   storage carries out the given writes in order. Within each write, it truncates before it appends.
/// * The log has no gaps: the first entry of a write follows directly after the last entry that remains after
///   the truncation. If a write would leave a gap, the storage returns an error and changes nothing.
/// * `read` returns consecutive entries, starting with `first`, and never an entry that was truncated. It
///   stops at `last`, or earlier if the entries would exceed `bytes_max`, but it returns at least one entry.
///   If one of the requested entries was purged or never written, `read` returns an error.
/// * `purge` deletes the entries up to and including `through`, immediately or later. From then on, `recover`
///   returns `through` as [`LogState::purged`], also after a crash. `purge` does not change the hard state.
///   If `through` is beyond the last entry, the log continues after it. A purge of purged entries changes
///   nothing, and neither does a truncation beyond the end.
/// * After an error, the state of the storage is uncertain, so every later call fails too, until the storage
///   is opened again. Never retry a failed flush. There are three exceptions, after which the storage remains
///   usable. After [`StorageError::Contract`] or [`StorageError::Unsupported`], the call has changed nothing.
/// * After [`StorageError::Corrupt`] from `read`, the node replaces the entry with a snapshot. If the storage
///   fails the later calls instead, the node stops.
/// * The third exception is [`StorageError::no_space`] from `write`, `purge` or `exclude_older_releases`. A
///   `write` has then stored at most its hard state. The node repeats the call until it succeeds, possibly
///   with further writes. In between, it reads entries, and purges entries before those of the failed write.
#[async_trait]
pub trait LogStorage: Send + 'static {
    /// Returns the content of the storage. The node calls this method first.
    async fn recover(&mut self) -> Result<LogState, StorageError>;

    /// Carries out `writes` in order, and returns when they are flushed.
    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError>;

    /// Returns the entries from `first` to `last`, both included. If they are larger than `bytes_max` in
    /// total (see [`Entry::size_bytes`](crate::entry::Entry::size_bytes)), this method returns as many
    /// entries as fit, but at least one.
    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError>;

    /// Deletes the entries up to and including `through`.
    async fn purge(&mut self, through: LogId) -> Result<(), StorageError>;

    /// The node calls this method before it continues a log of the first release, at every start, and before
    /// it retires from a second cluster. From then on, older releases would misread the log, so the storage
    /// should make them refuse it. Default: does nothing.
    async fn exclude_older_releases(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Records the last entry that the node has applied, in place of the previous one. After a restart, the
    /// node applies its log up to this entry without a leader.
    ///
    /// The node calls this method up to 50 times per second, when it stops, and with [`LogId::ZERO`] if it
    /// starts without a record. The next `write` waits for the call. The record needs no flush, because an
    /// older one is safe. For the same reason, an error must not affect other calls.
    ///
    /// [`LogId::ZERO`] in place of a record means that the cluster has lost entries that this node has
    /// applied. The next start drops them, so a storage should keep a copy of its log for the operator.
    async fn record_applied(&mut self, last: LogId);

    /// Returns the entry from [`LogStorage::record_applied`], or [`LogId::ZERO`] if there is none. The node
    /// calls this method once, after `recover`.
    ///
    /// # Errors
    ///
    /// [`Unsupported`] if `record_applied` does nothing. A restarted node then needs a leader for local
    /// reads.
    async fn last_applied(&mut self) -> Result<LogId, Unsupported>;

    /// Stores a few bytes in place of the previous ones, and flushes them. A node that stops can note there
    /// which commands no node has applied. An older or a missing record is safe, but a damaged one is not.
    async fn record_handover(&mut self, bytes: Vec<u8>);

    /// Returns the bytes from [`LogStorage::record_handover`], or none. The node calls this method once,
    /// after `recover`.
    ///
    /// # Errors
    ///
    /// [`Unsupported`] if `record_handover` does nothing. If all nodes then restart together while a command
    /// that panics is pending, only an operator can skip it. A stop of all nodes also loses the cluster time
    /// since the last entry, and the snapshot of a stop compacts the log.
    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported>;

    /// Returns the background checks of this storage. The node calls this method once, after `recover`. A
    /// storage that wraps another one should forward the call. Default: `None`.
    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        None
    }

    /// Does a step of `raftctl purge`, and returns whether the node must repeat it.
    ///
    /// # Errors
    ///
    /// After [`StorageError::Unsupported`], the purge compacts the log but fails, because the purged entries
    /// may still be somewhere.
    async fn erase(&mut self, step: Erasure) -> Result<bool, StorageError>;
}

/// A step of [`LogStorage::erase`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Erasure {
    /// The node is going to purge all present entries. Keep later ones apart from them, if that is necessary.
    Begin,
    /// The node has purged them. Delete every file that still contains one.
    Finish,
}

/// Stores snapshots of the state machine.
///
/// # Contract
///
/// * The node calls `recover` first. `recover` returns the newest complete snapshot, which is the one with
///   the highest `last.index`, with every field of its metadata. It ignores a snapshot that is incomplete
///   after a crash.
/// * `write` returns when the snapshot is durable. If the node crashes before `write` returns, the snapshot
///   is either complete or absent. `write` returns the given metadata with the number of bytes that the view
///   has written. The view must not block the actors of the node, so run it on another thread, for example.
/// * `read_chunk` returns `bytes_max` bytes, starting at `offset`, and fewer only at the end of the snapshot.
///   If the snapshot does not exist, it returns `None`.
/// * `receive_chunk` adds a chunk of another node's snapshot, and returns how many bytes of that snapshot are
///   stored without a gap. It ignores a chunk that would leave a gap. If the beginning of a chunk is already
///   stored, it adds the rest. After a restart, the returned number may be lower than before. The next chunk
///   then begins there.
/// * `finish_receive` makes a completely received snapshot durable and sets it aside: `open` finds it, but
///   `recover` does not return it and `retain` does not remove it. If the snapshot is incomplete,
///   `finish_receive` returns [`StorageError::Contract`]. A second call for the same snapshot has no effect.
/// * `adopt_received` turns the snapshot that was set aside into a normal snapshot of this storage,
///   atomically and durably. `discard_received` deletes the snapshot instead. A second call of either method
///   has no effect. If the storage does not have the snapshot, `adopt_received` returns
///   [`StorageError::Contract`] and changes nothing. When the storage begins to receive another snapshot, it
///   also deletes the snapshot that was set aside. So at most one snapshot is set aside at any time.
/// * A node that has lost its state can receive a snapshot that it has adopted before. The old copy may be
///   damaged, so the storage should store the chunks again, and prefer the new copy in `open`.
/// * `open` returns a reader that starts at the first byte. It never returns damaged data: either the reader
///   fails with an [`std::io::Error`], or `open` fails with [`StorageError::Corrupt`]. `open` also fails for
///   a missing snapshot.
/// * `discard_received` does not delete an adopted snapshot.
/// * `retain` removes every snapshot except the newest and those in `ids`.
/// * Several calls may run at the same time, and do not affect each other.
/// * After an error, the node stops, as with [`LogStorage`]. There are three exceptions, after which the node
///   continues and calls `write` again: [`StorageError::Corrupt`] from `read_chunk`, a `write` whose view
///   fails because of the application, and a failed `write` of a snapshot that only another node needs, or
///   that replaces damaged data. If the view fails, `write` returns an error and stores nothing.
/// * The node also continues after [`StorageError::no_space`] from `write`, `receive_chunk`,
///   `finish_receive` or `adopt_received`, and tries again later. The storage should delete an incomplete
///   snapshot first.
#[async_trait]
pub trait SnapshotStorage: Send + Sync + 'static {
    /// Returns the newest complete snapshot. The node calls this method first.
    async fn recover(&self) -> Result<Option<SnapshotMeta>, StorageError>;

    /// Writes a snapshot, and returns its metadata with its size.
    async fn write(&self, snapshot: SnapshotMeta, view: SnapshotView) -> Result<SnapshotMeta, StorageError>;

    /// Returns a chunk of a snapshot.
    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Result<Option<Bytes>, StorageError>;

    /// Adds a chunk of another node's snapshot, and returns where the next chunk must begin.
    async fn receive_chunk(
        &self,
        snapshot: &SnapshotMeta,
        offset: u64,
        data: Bytes,
    ) -> Result<u64, StorageError>;

    /// Makes a completely received snapshot durable, but keeps it apart from the normal snapshots.
    async fn finish_receive(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError>;

    /// Turns a received snapshot into a normal snapshot of this storage.
    async fn adopt_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError>;

    /// Deletes a received snapshot.
    async fn discard_received(&self, snapshot: &SnapshotMeta) -> Result<(), StorageError>;

    /// Returns a reader for the content of a snapshot.
    async fn open(&self, id: u64) -> Result<Box<dyn io::Read + Send>, StorageError>;

    /// Removes all snapshots except the newest and those in `ids`.
    async fn retain(&self, ids: &[u64]) -> Result<(), StorageError>;

    /// Returns the background checks of this storage. The node calls this method once, after `recover`. A
    /// storage that wraps another one should forward the call. Default: `None`.
    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        None
    }

    /// Removes the remains of deleted snapshots, for example from the free pages of a database. Also deletes
    /// a received snapshot, complete or not, that is not newer than the newest normal one. `raftctl purge`
    /// calls this after `retain`.
    ///
    /// # Errors
    ///
    /// After [`StorageError::Unsupported`], the purge warns. Any other error fails only the purge.
    async fn erase(&self) -> Result<(), StorageError>;
}

/// Checks a storage while the node uses it, to find problems before the node needs the data.
///
/// # Contract
///
/// * The node calls `check` about once per second, less often in a process with more than 100 groups, and
///   more often while little space is free. The call runs on a worker thread. It may block, but must not make
///   writes wait for the data that it reads.
/// * `check` reports a problem in every call, until the problem is gone. Data that the storage has purged or
///   replaced in the meantime is not damaged.
/// * An error stops the node. Return one if new writes would not survive a restart.
/// * A scrubber can outlive its storage, and must not keep it locked.
pub trait Scrubber: Send + 'static {
    /// Checks that the storage still exists and has space. Then verifies about `bytes_max` bytes, starting
    /// where the previous call ended. `bytes_max` can be 0.
    fn check(&mut self, bytes_max: u64) -> Result<Findings, StorageError>;
}

/// The result of [`Scrubber::check`]. Both texts appear in `Status::storage_warning`, so they should name the
/// cause, and what to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Findings {
    /// Describes damage in the log, or in the newest snapshot. The node then takes a new snapshot.
    pub damage: Option<String>,
    /// For a damaged log: a purge through this entry removes the damage.
    pub purge_through: LogIndex,
    /// Describes any other problem, such as a full disk.
    pub warning: Option<String>,
    /// How many bytes the call has verified.
    pub bytes_read: u64,
    /// Whether the call has reached the end of the data. The node pauses before the next pass.
    pub is_pass_complete: bool,
    /// The free space on the disk, if it is known. With it, the node compacts its log while a snapshot still
    /// fits, and warns if the next one may not.
    pub free_bytes: Option<u64>,
    /// For a log that reports `free_bytes`: the space that a purge of all entries would free.
    pub log_bytes: u64,
}

/// Provides the storages of groups that start and stop while the process runs, such as the groups of a
/// [`ShardedNode`](crate::shards::ShardedNode).
///
/// # Contract
///
/// * All methods run on a worker thread, and may block. The node can open several groups at a time.
/// * `open` returns the data that the group has stored before, or empty storages for a new group.
/// * `remove` succeeds if the group has no data. The node never opens a removed group again. If a crash
///   interrupts `remove`, the node repeats the call.
/// * No call affects another group.
/// * `damage` returns `None` for an intact group. A storage that implements it also implements `repair`.
pub trait GroupStorage: Send + Sync + 'static {
    /// Opens the log and the snapshots of a group.
    fn open(&self, group: GroupId) -> Result<Storages, StorageError>;

    /// Deletes all data of a group that has stopped.
    fn remove(&self, group: GroupId) -> Result<(), StorageError>;

    /// Returns the groups that have data, even if they no longer run here.
    ///
    /// # Errors
    ///
    /// After [`StorageError::Unsupported`], a purge fails.
    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError>;

    /// From now on, treats a partly missing replica as damage, and keeps the rest of it, unless its group is
    /// one of the `unused` ones. With `self_repair`, the node calls this before it opens a group, and after
    /// each change of the shard map. It must not block.
    ///
    /// # Errors
    ///
    /// [`Unsupported`] if the storage can't recognize such a replica.
    fn protect_replicas(&self, unused: &[GroupId]) -> Result<(), Unsupported>;

    /// If a group that has failed to start has damage that `repair` removes, returns what the node needs to
    /// find a leader. Changes nothing.
    ///
    /// # Errors
    ///
    /// [`Unsupported`] if the storage repairs nothing. The node then stops at damage.
    fn damage(&self, group: GroupId) -> Result<Option<GroupDamage>, Unsupported>;

    /// Drops the damaged data of a stopped group, and [fences](crate::types::HardState::fenced) its log if
    /// that loses entries. With `self_repair`, the node calls this once a current leader of the group has
    /// responded. `unix_time` lets the storage limit how often it repairs.
    ///
    /// # Errors
    ///
    /// [`StorageError::Unsupported`] only if `damage` is unsupported too.
    fn repair(&self, group: GroupId, unix_time: Duration) -> Result<(), StorageError>;
}

/// What the files of a node still say about its cluster, although a group is damaged.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct GroupDamage {
    /// The [incarnations](LogState::incarnation) of the logs of all groups. Only a leader of the node's own
    /// cluster has recorded one of them.
    pub incarnations: Vec<(GroupId, u64)>,
    /// The members to ask, in addition to those in the settings.
    pub addresses: Vec<(NodeId, String)>,
}

/// The storages of one node in one group.
pub struct Storages {
    /// The log and the vote.
    pub log: Box<dyn LogStorage>,
    /// The snapshots.
    pub snapshots: Box<dyn SnapshotStorage>,
}
