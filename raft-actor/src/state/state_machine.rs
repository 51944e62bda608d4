//! The state machine: the data of your application, and the code that applies commands to it.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::own_snapshots::MissingRestore;
use crate::{
    codec::encoding::encode,
    model::{
        entry::SnapshotView,
        types::{ClusterTime, LogId},
    },
    state::state_machine::old_data::Layout,
};

pub(crate) mod allowance;
pub(crate) mod backend;
mod batch;
pub(crate) mod blame;
mod command_check;
mod deadline_meter;
pub(crate) mod execution;
mod feed;
pub(crate) mod info;
pub(crate) mod key_backend;
mod machine_type;
pub(crate) mod named_outbox;
pub(crate) mod old_data;
pub(crate) mod own_snapshots;
pub(crate) mod records;
pub(crate) mod result;
mod serde_machine;
pub(crate) mod tables;

pub use crate::{
    codec::{comparison::Transient, digest::Digest, encoding::Encoding},
    model::error::causes::StateMachineError,
};
pub(crate) use allowance::Allowance;
pub(crate) use backend::{
    AnswerInView, Backend, DatabaseFailure, DatabaseMonitor, DatabaseWork, ReadView, SharedMonitor,
};
pub(crate) use batch::outbox_of;
pub use batch::{Batch, BatchEntry, BatchSource, BatchStateMachine};
pub(crate) use blame::{outside_command, take_failed_outside};
pub use command_check::check_command;
pub(crate) use command_check::{check_encoded, encode_checked, explain_decoding, explain_encoding};
pub(crate) use deadline_meter::{DeadlineMeter, note_key_usage};
pub use feed::{Feed, FeedView, Outbox, OutboxFull};
pub(crate) use feed::{NO_OUTBOX, Page, WaitingEvent};
pub(crate) use info::MachineInfo;
pub(crate) use machine_type::{CheckSnapshot, MachineType};
pub use named_outbox::NamedOutbox;
pub(crate) use named_outbox::event_key;
pub(crate) use records::{KeyRecords, position_in, position_record};
pub use records::{RecordChange, Records};
#[doc(hidden)]
pub use serde_machine::Codec;
pub use serde_machine::SerdeMachine;
pub(crate) use tables::{ApplyCorrection, Corrected, CorrectedRow, Correction, TableInfo};

/// Where an entry is in the log. It is the same on every node, so the result of a command may depend on it.
/// [`ClusterTime`] has an example.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Position {
    /// The log ID of the entry. No other entry has the same one.
    pub id: LogId,
    /// The time of the cluster when the leader created the entry. Use it instead of a clock.
    pub time: ClusterTime,
    /// The version of the application that is in force. See [`StateMachine::version`].
    pub version: u32,
    pub(crate) layout: Layout,
    /// The encoding of the command. Its output has the same one, also when a later build replays the entry.
    pub(crate) encoding: Encoding,
    /// Whether the cluster has decided to skip the command.
    pub(crate) is_skipped: bool,
}

impl Position {
    /// Creates a position at the time 0, with version 1. Nodes do this themselves, so you only need it in
    /// tests.
    pub fn new(id: LogId) -> Position {
        Position { id, version: 1, ..Position::default() }
    }

    /// Sets the time.
    pub fn with_time(self, time: ClusterTime) -> Position {
        Position { time, ..self }
    }

    /// Sets the version.
    pub fn with_version(self, version: u32) -> Position {
        Position { version, ..self }
    }
}

/// Your application's data, and the code that applies commands to it. You implement this trait.
///
/// Every node applies the same commands in the same order, so every node has the same state.
///
/// ```
/// use std::collections::BTreeMap;
///
/// use raft_actor::{Position, StateMachine};
///
/// #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Words(BTreeMap<String, u64>);
///
/// impl StateMachine for Words {
///     type Command = String;
///     type Output = u64;
///
///     fn apply(&mut self, _: Position, word: String) -> u64 {
///         let count = self.0.entry(word).or_default();
///         *count = count.saturating_add(1);
///         *count
///     }
/// }
///
/// assert_eq!(Words::default().apply(Position::default(), "raft".into()), 1);
/// ```
///
/// A `Service` of the crate `raft-service` needs no more than this. It wraps the state in [`SerdeMachine`],
/// which provides the snapshots, the digests and the encoding. A [`Node`](crate::Node) that you compose
/// yourself needs that wrapper, or your own `snapshot`, `restore` and `check_snapshot`.
///
/// # The state lives in memory
///
/// When a node starts, it restores its latest snapshot, and applies all later commands in its log. So pass it
/// the initial state. If `apply` wrote to a database, each restart would apply commands a second time. For
/// tables on disk, use `raft_service::store`. For another database, implement [`BatchStateMachine`].
///
/// # Contract
///
/// `apply`:
///
/// * It is deterministic. The result depends only on the state and the command, never on a clock, random
///   numbers, the order of a hash map, or anything else outside.
/// * It may block, because it runs on a worker thread. But later commands and reads wait for it, so aim for
///   microseconds. With [`Config::apply_inline`](crate::Config::apply_inline), it runs on the thread that
///   sends heartbeats, and must never block.
/// * It should never panic. In a `Service`, a panic fails the command, and pauses the cluster while the
///   leader rebuilds its state. Without [`skip_panics`](crate::Config::skip_panics), it stops every node.
/// * If a command can't be carried out, its output says so. There is no other way to report an error.
/// * The node calls it once for each command, in the order of the log. The first call is for the first
///   command in the log, or for the first one after the restored snapshot.
///
/// Your own snapshots:
///
/// * `snapshot` captures the state at the time of the call. Later commands do not change the snapshot.
/// * `restore` can read the snapshots of every node.
/// * `restore` replaces the whole state. Nothing of the previous state is left.
///
/// Deadlines:
///
/// * `next_deadline` depends only on the state. A snapshot contains everything that it needs.
/// * `fire` follows the rules of `apply`. If it leaves something due, for example because an outbox is full,
///   the node calls it again at each later entry, and at least once per second. Until then, `apply` must
///   compare each deadline with `at.time` itself.
/// * A running service changes `fire` and `next_deadline` only behind [`Position::version`].
///
/// Your own encoding:
///
/// * `decode_command` can read the output of `encode_command` from every node. A new version of the
///   application must still decode every command that is in a log.
pub trait StateMachine: Send + 'static {
    /// A command that clients can submit. The node that receives a command from the client encodes it once,
    /// and refuses it unless it decodes to an equal value. See [`Transient`] for a field that may differ.
    type Command: PartialEq + Serialize + DeserializeOwned + Send + 'static;

    /// What [`Node::write`](crate::node::Node::write) returns for a command.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    #[doc(hidden)]
    const INFO: MachineInfo = MachineInfo {
        outbox_names: || Self::OUTBOXES.iter().map(|it| it.name).collect(),
        ..MachineInfo::DEFAULT
    };

    /// The encoding of commands, outputs, queries and answers. Default: [`Encoding::Postcard`], but
    /// [`SerdeMachine`] always uses MessagePack. A state machine that wraps another one must forward it.
    const ENCODING: Encoding = Encoding::Postcard;

    /// The outboxes that [`Node::deliver_outbox`](crate::Node::deliver_outbox) delivers, each from the macro
    /// [`outbox!`](crate::outbox). The log contains their names, so keep each name in later releases.
    /// Default: none.
    const OUTBOXES: &'static [NamedOutbox<Self>] = &[];

    /// Applies a committed command, and returns its output.
    fn apply(&mut self, at: Position, command: Self::Command) -> Self::Output;

    /// Returns the time at which the state must change although no client writes, for example because a lock
    /// expires. Default: `None`, which means that nothing expires.
    ///
    /// The node calls this method for each entry, so it must be quick. Keep the deadlines sorted, for example
    /// in a `BTreeMap`.
    fn next_deadline(&self) -> Option<ClusterTime> {
        None
    }

    /// Does what is due at `at.time`, for example deletes expired locks.
    ///
    /// Commands wait for this method, and during a backlog it runs before each of them. So handle a bounded
    /// number of deadlines per call. Stop at a full outbox, or earlier if commands need room in it.
    ///
    /// The node calls this method before it applies the first entry whose time has reached
    /// [`StateMachine::next_deadline`]. This is the same entry on every node. If no client writes, the leader
    /// appends an entry without a command.
    ///
    /// The time of the cluster stands still while there is no leader. So each change of leader delays a
    /// deadline by the time without a leader, plus at most a second. A deadline is early only if the clock of
    /// the leader is too fast.
    fn fire(&mut self, at: Position) {
        let _ = at;
    }

    /// Returns the newest version of the commands that this build can apply. Default: 1.
    ///
    /// To add a command in a release, return a higher number here, and return that number for the new command
    /// from `since`. Nodes accept the command only when all members run the new release. From then on,
    /// [`Position::version`] has the new number. So `apply` can also change its rules at the same entry on
    /// every node.
    fn version(&self) -> u32 {
        1
    }

    /// Returns the version that introduced this command. Default: 1.
    fn since(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// For a command that erases personal data, returns a test for the outputs that contain it. The
    /// [sessions](crate::sessions) and the idempotency keys drop each stored output that passes the test,
    /// including that of this command. A retry of its write then gets `AnswerGone`. Default: `None`.
    ///
    /// With postcard, the stored outputs decide which writes a session accepts. So there, use this only for
    /// a command with a new [`since`](StateMachine::since), whose own output stays.
    fn erased_outputs(command: &Self::Command) -> Option<impl Fn(&Self::Output) -> bool> {
        let _ = command;
        None::<fn(&Self::Output) -> bool>
    }

    /// Returns whether an output says that the command has changed nothing, and can succeed later, as with a
    /// full outbox. The node that has received the write then frees its idempotency key, so a retry runs
    /// the command again. The log records this, so a release can change the rule. Default: `false`.
    fn is_retryable(output: &Self::Output) -> bool {
        let _ = output;
        false
    }

    /// Encodes a command for the log and for other nodes. Default: uses [`StateMachine::ENCODING`].
    ///
    /// With your own encoding of commands, outputs use postcard. [`SerdeMachine`] never calls this method.
    ///
    /// Implement this method if your commands are already bytes, or have a format of their own. The node
    /// keeps the returned bytes in its log cache. If they are a slice of a larger buffer, the whole buffer
    /// stays in memory.
    ///
    /// # Errors
    ///
    /// If this method returns an error, the write fails with
    /// [`WriteError::Malformed`](crate::error::WriteError::Malformed).
    fn encode_command(command: &Self::Command) -> Result<Bytes, StateMachineError> {
        <Self as StateMachine>::ENCODING.encode_request(command)
    }

    /// Decodes a command that [`StateMachine::encode_command`] has written.
    ///
    /// `bytes` can be a slice of a much larger buffer. That buffer stays in memory until all clones and
    /// slices of `bytes` are dropped. So copy the parts that the state keeps.
    ///
    /// This function must be quick, because the node also calls it on the thread that sends heartbeats.
    ///
    /// # Errors
    ///
    /// The effect of an error depends on where the command comes from:
    ///
    /// * If a client has submitted the command, it does not reach the log. The write fails with
    ///   [`WriteError::Rejected`](crate::error::WriteError::Rejected) on the leader, and with
    ///   [`WriteError::Malformed`](crate::error::WriteError::Malformed) on other nodes.
    /// * If the leader has replicated the command to this node, the node does not accept the entry, and
    ///   reports the error in [`Status::replication_error`](crate::status::Status::replication_error).
    /// * If the command is already in the log of this node, the node stops.
    fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        <Self as StateMachine>::ENCODING.decode_request(bytes)
    }

    /// Returns a function that writes the current state. The function runs on another thread, while the node
    /// continues to apply commands.
    ///
    /// This method itself must be quick, because commands wait for it. Default: `None`. [`SerdeMachine`]
    /// then serializes the state. Without that wrapper, there are no snapshots and no log compaction.
    ///
    /// If this method or the function fails or panics, the node keeps its log, reports the reason in
    /// [`Status::snapshot_error`](crate::status::Status::snapshot_error), and retries with backoff.
    fn snapshot(&self) -> Option<SnapshotView> {
        None
    }

    /// Replaces the whole state with a snapshot that the function from [`StateMachine::snapshot`] has
    /// written. [`SerdeMachine`] does not call this method for its own snapshots.
    ///
    /// # Errors
    ///
    /// If the node can't restore its own snapshot, it does not start. If the node can't restore a snapshot
    /// from the leader, it returns to its previous state, and reports the error in
    /// [`Status::replication_error`](crate::status::Status::replication_error).
    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let _ = reader;
        Err(MissingRestore("StateMachine").into())
    }

    /// Tries to restore a snapshot without buffering it. After an error, the state is unchanged, and the node
    /// opens the snapshot again for [`StateMachine::restore`].
    #[doc(hidden)]
    fn restore_in_one_pass(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let _ = reader;
        Err(needs_restore())
    }

    /// Return `Some(self.clone())` if the state is cheap to clone, as with the collections of
    /// [`imbl`](https://docs.rs/imbl). [`SerdeMachine`] then computes snapshots, backups and digests from the
    /// clone on another thread, so commands wait only for this method. Default: `None`.
    ///
    /// Later commands must not change the clone, so it must not share a `Mutex` or an atomic with the state.
    /// Your own [`snapshot`](StateMachine::snapshot) and [`digest`](StateMachine::digest) take precedence.
    fn clone_for_snapshot(&self) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }

    /// Checks that [`StateMachine::restore`] can read a new snapshot or backup. Usually, this is
    /// `Self::default().restore(reader)`, which needs memory for a second copy of the state. The node calls
    /// this function on another thread, while it writes the snapshot.
    ///
    /// Default: [`SerdeMachine`] and shards call `restore` on a copy of the initial state. Any other state in
    /// memory that implements [`StateMachine::snapshot`] needs this function, or its node does not start.
    ///
    /// # Errors
    ///
    /// After an error or a panic, the node discards the snapshot, keeps its log, and reports the reason in
    /// [`Status::snapshot_error`](crate::status::Status::snapshot_error).
    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let _ = reader;
        own_snapshots::check_nothing()
    }

    /// Returns a digest of the state, usually `Some(Digest::of(self))`. Default: `None`. [`SerdeMachine`]
    /// then computes the digest. Without that wrapper, the replicas are not compared.
    ///
    /// All replicas call this method after the same entry, once per
    /// [`Config::digest_interval`](crate::Config::digest_interval). If their digests differ, the cluster is
    /// not [healthy](crate::status::Health). The method runs on a worker thread, but commands wait for it. So
    /// use [`Digest::later`] for a large state.
    fn digest(&self) -> Option<Digest> {
        None
    }

    /// Raises the counters whose values must never repeat to at least `floor`. Default: does nothing.
    ///
    /// Each node of a restored or recovered cluster calls this method before the first new command, or
    /// receives the result in a snapshot. The method must be deterministic. `floor` is the index at which the
    /// log continues, and grows by a million per second of wall-clock time.
    fn raise_counters(&mut self, floor: u64) {
        let _ = floor;
    }

    /// Returns the view of the state's [`Feed`] or [`Outbox`]. Default: `None`.
    fn change_feed(&self) -> Option<FeedView<'_>> {
        None
    }

    /// Returns the view of the [`Outbox`] that [`Node::deliver`](crate::Node::deliver) delivers. Implement it
    /// if readers follow another queue. Default: [`change_feed`](StateMachine::change_feed).
    fn outbox_view(&self) -> Option<FeedView<'_>> {
        StateMachine::change_feed(self)
    }

    /// Our wrappers forward this method and the next one.
    #[doc(hidden)]
    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        Self::OUTBOXES.iter().find(|it| it.name == name).map(|it| it.view(self))
    }

    #[doc(hidden)]
    fn acknowledge_outbox(&mut self, name: &str, number: u64) {
        Self::OUTBOXES.iter().filter(|it| it.name == name).for_each(|it| (it.acknowledge)(self, number));
    }

    // The other members serve the data of earlier releases.

    /// Adjusts the state when a new cluster [starts from a backup](crate::node::NodeBuilder::restore).
    /// Default: does nothing.
    ///
    /// The node calls this method whenever [`StateMachine::restore`] has loaded the backup. The method must
    /// be deterministic, like `apply`, so it has the same result in every restore of a backup. For counters
    /// whose values must never repeat, use [`StateMachine::raise_counters`].
    ///
    /// In a sharded cluster, one node calls it for each shard, and the replicas receive the result. The
    /// recovery of a data group starts no new cluster, so it calls only `raise_counters`.
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "use `raise_counters`")]
    fn start_from_backup(&mut self) {}

    /// Whether [`StateMachine::raise_counters`] replaces [`StateMachine::start_from_backup`]. If so, the node
    /// calls the latter only in a cluster that release 0.1.1 has restored. Default: `false`.
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "use `raise_counters`")]
    const REPLACES_START_FROM_BACKUP: bool = false;

    /// Decodes a command that your application wrote with the first release of raft-actor. Default:
    /// [`StateMachine::decode_command`].
    ///
    /// You need this method and the next three only if your own encodings have changed since that release. A
    /// state machine that wraps another one must forward them.
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "only for the data of release 0.1.0")]
    fn decode_first_layout(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        Self::decode_command(bytes)
    }

    /// Restores a snapshot that your application wrote with the first release. Default:
    /// [`StateMachine::restore`].
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "only for the data of release 0.1.0")]
    fn restore_first_layout(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(self, reader)
    }

    /// Encodes an output as the sessions of the first release stored it. Its size decided which later writes
    /// they accepted. `None` means that the output is gone. Default: Postcard.
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "only for the data of release 0.1.0")]
    fn encode_first_layout_output(at: Position, output: &Self::Output) -> Option<Bytes> {
        let _ = at;
        encode(output, &[]).ok()
    }

    /// Converts such an output to the Postcard encoding of [`StateMachine::Output`]. `None` means that the
    /// output is gone. Default: returns it unchanged.
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "only for the data of release 0.1.0")]
    fn convert_first_layout_output(output: &Bytes) -> Option<Bytes> {
        Some(output.clone())
    }
}

/// Answers the queries of clients in other processes, which can't send the closure of a read. A `Service`
/// serves them after `with_queries`, or with a login, after `with_query_requests`.
///
/// ```
/// # use raft_actor::{Position, Queries, StateMachine};
/// # struct Words(std::collections::BTreeMap<String, u64>);
/// # impl StateMachine for Words {
/// #     type Command = (); type Output = (); fn apply(&mut self, _: Position, (): ()) {}
/// # }
/// impl Queries for Words {
///     type Query = String;
///     type Answer = u64;
///
///     fn answer(&self, word: String) -> u64 {
///         self.0.get(&word).copied().unwrap_or(0)
///     }
/// }
/// ```
pub trait Queries: BatchStateMachine {
    /// A query that clients can send.
    type Query: Serialize + DeserializeOwned + Send + 'static;

    /// The answer to a query.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Lets the queries of our store run beside its commands.
    #[doc(hidden)]
    const ANSWER_IN_VIEW: Option<AnswerInView<Self::Query, Self::Answer>> = None;

    /// Answers a query. The node applies no commands in the meantime.
    fn answer(&self, query: Self::Query) -> Self::Answer;

    /// Answers a query that needs the time of the cluster, such as a remaining lifetime. Nodes call this
    /// method for every query. `now` is that of [`Node::read_with_time`](crate::Node::read_with_time).
    /// Default: [`Queries::answer`]. A state machine that wraps another one must forward it.
    fn answer_at(&self, now: ClusterTime, query: Self::Query) -> Self::Answer {
        let _ = now;
        self.answer(query)
    }
}

pub(crate) fn needs_restore() -> StateMachineError {
    "the state machine has its own format of snapshots".into()
}

/// The state machine of a witness, created by [`Node::witness`](crate::node::Node::witness). It has no state,
/// and accepts the commands of any application.
#[derive(Debug)]
pub struct Witness(());

/// A command that a witness has skipped. Clients can't create such a value, so they can't write through a
/// witness.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct SkippedCommand(());

impl Witness {
    pub(crate) fn new() -> Witness {
        Witness(())
    }
}

impl StateMachine for Witness {
    type Command = SkippedCommand;
    type Output = ();

    const INFO: MachineInfo = MachineInfo { is_witness: true, ..MachineInfo::DEFAULT };

    fn apply(&mut self, _: Position, _: SkippedCommand) {}

    /// A witness skips all commands, whatever their version.
    fn version(&self) -> u32 {
        u32::MAX
    }

    fn decode_command(_: &Bytes) -> Result<SkippedCommand, StateMachineError> {
        Ok(SkippedCommand(()))
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        Some(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}
