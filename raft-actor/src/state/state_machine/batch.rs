//! State machines that apply several commands together, and can store their state in a database.

use std::io;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    ApplyCorrection, Backend, Digest, Encoding, FeedView, KeyRecords, MachineInfo, Position, RecordChange,
    Records, StateMachine, StateMachineError,
    execution::{KeepAnswer, Run},
    needs_restore, outside_command,
    own_snapshots::{self, MissingRestore},
    position_in,
};
use crate::{
    codec::encoding::encode,
    model::{
        entry::{SnapshotMeta, SnapshotView},
        error::WriteError,
        types::ClusterTime,
    },
};

/// A state machine that applies commands in batches.
///
/// Most applications implement [`StateMachine`], which is simpler. Each [`StateMachine`] is also a
/// `BatchStateMachine`. Implement this trait instead if the state is in a database, if `apply` can fail, or
/// if it is faster to apply many commands together.
///
/// # Contract
///
/// The rules of [`StateMachine`] apply here, too. The node calls all methods with `self` one after the other.
/// In addition:
///
/// * `apply_batch` calls [`Batch::next`] until it returns `None`, and answers each command with
///   [`Batch::reply`] before it takes the next one.
/// * The result does not depend on how the log is divided into batches. Each node divides it differently.
/// * If something in the state has a deadline, `apply_batch` calls [`Batch::next_entry`] instead of
///   [`Batch::next`]. Before it applies an entry, it does everything that is due at the time of the entry. It
///   never does this at the end of a batch, because that is a different entry on each node.
/// * A mistake of a client is an output, not an error. An error stops the node. The other nodes apply the
///   same commands, so an error that depends on a command stops them too.
///
/// # State in a database
///
/// If a state machine stores its state itself, the node must know after a restart which commands the state
/// already contains. So the node gives the state machine some [`Records`] to store. They contain its position
/// in the log and the sessions.
///
/// * `apply_batch` stores the changes from [`Batch::records`] in the same transaction as the state. If they
///   were stored separately, a crash could cause commands to be lost or applied twice.
/// * `load_records` returns the records as of the last commit. In a new database, there are none yet.
/// * Commits need not be flushed. If a power failure undoes the latest ones, the node applies their commands
///   again. But after `sync` has returned, no earlier commit can get lost. The node calls `sync` before it
///   deletes entries from its log.
/// * `restore` replaces the state and all records in one transaction. If it fails, both are unchanged.
/// * A database belongs to one node. Move or delete it together with the log of this node. Never start the
///   node with an older copy of its log.
///
/// # Example
///
/// This counter fails instead of overflowing.
///
/// ```
/// use raft_actor::{Batch, BatchStateMachine, StateMachineError};
///
/// struct Counter(u64);
///
/// impl BatchStateMachine for Counter {
///     type Command = u64;
///     type Output = u64;
///
///     fn apply_batch(&mut self, batch: &mut Batch<'_, Counter>) -> Result<(), StateMachineError> {
///         while let Some((_, amount)) = batch.next()? {
///             self.0 = self.0.checked_add(amount).ok_or("the counter is full")?;
///             batch.reply(self.0);
///         }
///         Ok(())
///     }
/// }
/// ```
pub trait BatchStateMachine: Sized + Send + 'static {
    /// See [`StateMachine::Command`].
    type Command: PartialEq + Serialize + DeserializeOwned + Send + 'static;

    /// See [`StateMachine::Output`].
    type Output: Serialize + DeserializeOwned + Send + 'static;

    #[doc(hidden)]
    const INFO: MachineInfo = MachineInfo::DEFAULT;

    /// See [`StateMachine::ENCODING`].
    const ENCODING: Encoding = Encoding::Postcard;

    /// Applies all commands of the batch. Their clients are answered after this method has returned.
    ///
    /// # Errors
    ///
    /// An error stops the node. No client of this batch gets an output.
    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError>;

    /// Executes a run on the leader of a store.
    #[doc(hidden)]
    fn execute_batch(
        &mut self,
        run: &mut Run<'_>,
        keep: KeepAnswer<'_, Self::Output>,
    ) -> Result<(), StateMachineError> {
        let _ = (run, keep);
        Err("only a store with sessions executes runs".into())
    }

    /// See [`StateMachine::next_deadline`]. The node calls this method only after each batch.
    fn next_deadline(&self) -> Option<ClusterTime> {
        None
    }

    /// Returns the records that the last commit has stored, or `None` if the state lives only in memory. The
    /// node calls this method first, and once. Default: `None`.
    ///
    /// # Errors
    ///
    /// After an error, the node does not start.
    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        Ok(None)
    }

    #[doc(hidden)]
    fn backend(&mut self) -> Option<&mut dyn Backend> {
        None
    }

    /// Returns when all commits would survive a power failure. Default: returns immediately, because the
    /// state lives only in memory, or because each commit is flushed.
    ///
    /// # Errors
    ///
    /// An error stops the node.
    fn sync(&mut self) -> Result<(), StateMachineError> {
        Ok(())
    }

    /// See [`StateMachine::version`].
    fn version(&self) -> u32 {
        1
    }

    /// See [`StateMachine::since`].
    fn since(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// See [`StateMachine::erased_outputs`]. A state machine that wraps another one must forward it.
    fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        let _ = command;
        None::<fn(&Self::Output) -> bool>
    }

    /// Returns whether a command with this output has changed nothing. Only a store knows that. This is
    /// public only for `raft-service`.
    #[doc(hidden)]
    fn is_undone(_: &Self::Output) -> Option<bool> {
        None
    }

    /// See [`StateMachine::is_retryable`]. A state machine that wraps another one must forward it.
    fn is_retryable(output: &Self::Output) -> bool {
        let _ = output;
        false
    }

    /// See [`StateMachine::encode_command`].
    fn encode_command(command: &Self::Command) -> Result<Bytes, StateMachineError> {
        Self::ENCODING.encode_request(command)
    }

    /// See [`StateMachine::decode_command`].
    fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        Self::ENCODING.decode_request(bytes)
    }

    /// See [`StateMachine::snapshot`].
    ///
    /// # Errors
    ///
    /// After an error, the node keeps its log, and retries with backoff.
    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        Ok(None)
    }

    /// Replaces the whole state with a snapshot. If the state machine stores records, also replaces all of
    /// them with `records`. See [`StateMachine::restore`] for errors.
    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let _ = (records, reader);
        Err(MissingRestore("BatchStateMachine").into())
    }

    /// See [`StateMachine::restore_in_one_pass`].
    #[doc(hidden)]
    fn restore_in_one_pass(
        &mut self,
        records: &Records,
        reader: &mut dyn io::Read,
    ) -> Result<(), StateMachineError> {
        let _ = (records, reader);
        Err(needs_restore())
    }

    /// See [`StateMachine::check_snapshot`]. A state machine that wraps another one must forward it. With a
    /// database, decode the snapshot without storing it.
    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let _ = reader;
        own_snapshots::check_nothing()
    }

    /// See [`StateMachine::digest`]. With a database, begin a read transaction, and return
    /// [`Digest::of_bytes`]. A state machine that wraps another one must forward it.
    ///
    /// # Errors
    ///
    /// The node logs an error, and misses this comparison.
    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        Ok(None)
    }

    /// See [`StateMachine::change_feed`]. A state machine that wraps another one must forward it.
    fn change_feed(&self) -> Option<FeedView<'_>> {
        None
    }

    /// See [`StateMachine::outbox_view`]. A state machine that wraps another one must forward it.
    fn outbox_view(&self) -> Option<FeedView<'_>> {
        self.change_feed()
    }

    #[doc(hidden)]
    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        let _ = name;
        None
    }

    /// See [`StateMachine::raise_counters`]. After a crash, a database can receive the same call again, so
    /// the method must be idempotent. A state machine that wraps another one must forward it.
    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        let _ = floor;
        Ok(())
    }

    /// See [`StateMachine::decode_first_layout`].
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "only for the data of release 0.1.0")]
    fn decode_first_layout(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        Self::decode_command(bytes)
    }

    /// See [`StateMachine::encode_first_layout_output`].
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "only for the data of release 0.1.0")]
    fn encode_first_layout_output(at: Position, output: &Self::Output) -> Option<Bytes> {
        let _ = at;
        encode(output, &[]).ok()
    }

    /// See [`StateMachine::convert_first_layout_output`].
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "only for the data of release 0.1.0")]
    fn convert_first_layout_output(output: &Bytes) -> Option<Bytes> {
        Some(output.clone())
    }
}

/// Returns a named outbox, or else the result of `outbox_view`.
pub(crate) fn outbox_of<'a, M: BatchStateMachine>(
    machine: &'a M,
    name: Option<&'static str>,
) -> Option<FeedView<'a>> {
    name.map_or_else(|| machine.outbox_view(), |name| machine.named_outbox(name))
}

#[allow(deprecated, reason = "old releases need these members")]
fn finish_restore<M: StateMachine>(machine: &mut M, snapshot: &SnapshotMeta) {
    if snapshot.is_from_backup() || (snapshot.is_backup_before_skip() && !M::REPLACES_START_FROM_BACKUP) {
        machine.start_from_backup();
    }
}

#[allow(deprecated, reason = "old releases need these members")]
impl<M: StateMachine> BatchStateMachine for M {
    type Command = <M as StateMachine>::Command;
    type Output = <M as StateMachine>::Output;

    const INFO: MachineInfo = MachineInfo { key_records: KeyRecords::Unused, ..<M as StateMachine>::INFO };
    const ENCODING: Encoding = <M as StateMachine>::ENCODING;

    fn apply_batch(&mut self, batch: &mut Batch<'_, M>) -> Result<(), StateMachineError> {
        let mut deadline = <M as StateMachine>::next_deadline(self);
        while let Some((at, command)) = batch.next_entry()? {
            if deadline.is_some_and(|deadline| deadline <= at.time) {
                deadline = outside_command(|| {
                    self.fire(at);
                    Ok::<_, StateMachineError>(<M as StateMachine>::next_deadline(self))
                })?;
            }
            if let Some(command) = command {
                let output = self.apply(at, command);
                // Before the reply, so that a panic here fails the command that has caused it.
                deadline = <M as StateMachine>::next_deadline(self);
                batch.reply(output);
            } else if let Some((outbox, number)) = batch.acknowledgement() {
                self.acknowledge_outbox(&outbox, number);
                deadline = <M as StateMachine>::next_deadline(self);
            }
        }
        Ok(())
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        <M as StateMachine>::next_deadline(self)
    }

    fn version(&self) -> u32 {
        <M as StateMachine>::version(self)
    }

    fn since(command: &<M as StateMachine>::Command) -> u32 {
        <M as StateMachine>::since(command)
    }

    fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        <M as StateMachine>::erased_outputs(command)
    }

    fn is_retryable(output: &Self::Output) -> bool {
        <M as StateMachine>::is_retryable(output)
    }

    fn encode_command(command: &<M as StateMachine>::Command) -> Result<Bytes, StateMachineError> {
        <M as StateMachine>::encode_command(command)
    }

    fn decode_command(bytes: &Bytes) -> Result<<M as StateMachine>::Command, StateMachineError> {
        <M as StateMachine>::decode_command(bytes)
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        Ok(<M as StateMachine>::snapshot(self))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let snapshot = position_in(records)?;
        match snapshot.membership.is_first_layout() {
            true => self.restore_first_layout(reader)?,
            false => <M as StateMachine>::restore(self, reader)?,
        }
        finish_restore(self, &snapshot);
        Ok(())
    }

    fn restore_in_one_pass(
        &mut self,
        records: &Records,
        reader: &mut dyn io::Read,
    ) -> Result<(), StateMachineError> {
        let snapshot = position_in(records)?;
        <M as StateMachine>::restore_in_one_pass(self, reader)?;
        finish_restore(self, &snapshot);
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        <M as StateMachine>::check_snapshot(reader)
    }

    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        Ok(<M as StateMachine>::digest(self))
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        <M as StateMachine>::change_feed(self)
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        <M as StateMachine>::outbox_view(self)
    }

    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        <M as StateMachine>::named_outbox(self, name)
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        <M as StateMachine>::raise_counters(self, floor);
        Ok(())
    }

    #[doc(hidden)]
    fn decode_first_layout(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        <M as StateMachine>::decode_first_layout(bytes)
    }

    #[doc(hidden)]
    fn encode_first_layout_output(at: Position, output: &Self::Output) -> Option<Bytes> {
        <M as StateMachine>::encode_first_layout_output(at, output)
    }

    #[doc(hidden)]
    fn convert_first_layout_output(output: &Bytes) -> Option<Bytes> {
        <M as StateMachine>::convert_first_layout_output(output)
    }
}

/// Committed entries, in the order of the log. See [`BatchStateMachine::apply_batch`].
pub struct Batch<'a, M: BatchStateMachine> {
    source: &'a mut dyn BatchSource<M>,
}

impl<'a, M: BatchStateMachine> Batch<'a, M> {
    /// Creates a batch. You only need this for a state machine that wraps another one, and for tests.
    pub fn new(source: &'a mut dyn BatchSource<M>) -> Batch<'a, M> {
        Batch { source }
    }

    /// Returns the next command, or `None` at the end of the batch.
    ///
    /// # Errors
    ///
    /// Fails if the command can't be decoded, or if the previous command has no reply. Return the error from
    /// `apply_batch`.
    #[allow(clippy::should_implement_trait, reason = "the items of an iterator can't be used with `?`")]
    pub fn next(&mut self) -> Result<Option<(Position, M::Command)>, StateMachineError> {
        while let Some((at, command)) = self.next_entry()? {
            if let Some(command) = command {
                return Ok(Some((at, command)));
            }
        }
        Ok(None)
    }

    /// Returns the next entry, or `None` at the end of the batch. An entry without a command only advances
    /// the time, and needs no reply.
    ///
    /// # Errors
    ///
    /// The same as [`Batch::next`].
    pub fn next_entry(&mut self) -> Result<Option<BatchEntry<M>>, StateMachineError> {
        self.source.next_entry()
    }

    /// Sets the output of the last command.
    pub fn reply(&mut self, output: M::Output) {
        self.source.reply(output);
    }

    /// See [`BatchSource::acknowledgement`].
    #[doc(hidden)]
    pub fn acknowledgement(&mut self) -> Option<(String, u64)> {
        self.source.acknowledgement()
    }

    /// See [`BatchSource::correct`].
    #[doc(hidden)]
    pub fn correct(&mut self, apply: ApplyCorrection<'_>) -> Result<(), StateMachineError> {
        self.source.correct(apply)
    }

    /// See [`BatchSource::encoded_command`].
    #[doc(hidden)]
    pub fn encoded_command(&self) -> &[u8] {
        self.source.encoded_command()
    }

    /// See [`BatchSource::is_executed`].
    #[doc(hidden)]
    pub fn is_executed(&self) -> bool {
        self.source.is_executed()
    }

    /// See [`BatchSource::executed_entry`].
    #[doc(hidden)]
    pub fn executed_entry(&self) -> Option<Bytes> {
        self.source.executed_entry()
    }

    /// See [`BatchSource::answer`].
    #[doc(hidden)]
    pub fn answer(&mut self, answer: Option<Result<M::Output, WriteError>>) {
        self.source.answer(answer);
    }

    /// See [`BatchSource::refuse`].
    pub(crate) fn refuse(&mut self, is_in_session: bool) {
        self.source.refuse(is_in_session);
    }

    /// Returns the records that have changed. A state machine that stores its state itself must call this
    /// after the last command, and store the changes in the same transaction.
    pub fn records(&mut self) -> impl Iterator<Item = RecordChange> + use<M> {
        self.source.records().into_iter()
    }
}

/// An entry of a [`Batch`], with its command if it has one.
pub type BatchEntry<M> = (Position, Option<<M as BatchStateMachine>::Command>);

/// Provides the entries of a [`Batch`], and receives the outputs of their commands.
pub trait BatchSource<M: BatchStateMachine> {
    /// See [`Batch::next_entry`].
    fn next_entry(&mut self) -> Result<Option<BatchEntry<M>>, StateMachineError>;

    /// See [`Batch::reply`].
    fn reply(&mut self, output: M::Output);

    /// Replaces the reply to a skipped command. `is_in_session` says that no attempt can ever be applied.
    #[doc(hidden)]
    fn refuse(&mut self, is_in_session: bool) {
        let _ = is_in_session;
    }

    /// After an entry without a command, returns the outbox and the number that it acknowledges, if any.
    #[doc(hidden)]
    fn acknowledgement(&mut self) -> Option<(String, u64)> {
        None
    }

    /// After an entry without a command, applies its correction, if it has one, and replies with the result.
    #[doc(hidden)]
    fn correct(&mut self, apply: ApplyCorrection<'_>) -> Result<(), StateMachineError> {
        let _ = apply;
        Ok(())
    }

    /// Returns the bytes of the last command, if the source has them.
    #[doc(hidden)]
    fn encoded_command(&self) -> &[u8] {
        &[]
    }

    /// Returns whether the batch begins with the switch of a store, or follows it. No entry then has a
    /// command.
    #[doc(hidden)]
    fn is_executed(&self) -> bool {
        false
    }

    /// Returns the bytes of the last entry, if it is an executed one.
    #[doc(hidden)]
    fn executed_entry(&self) -> Option<Bytes> {
        None
    }

    /// Replaces the reply to an executed entry. With `None`, its client gets what the run has kept.
    #[doc(hidden)]
    fn answer(&mut self, answer: Option<Result<M::Output, WriteError>>) {
        let _ = answer;
    }

    /// See [`Batch::records`].
    fn records(&mut self) -> Vec<RecordChange>;
}
