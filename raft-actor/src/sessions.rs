//! Sessions, which apply each write exactly once (thesis §6.3).
//!
//! If a client does not know the outcome of a write, it has to send the write again. Then the log may contain
//! this write twice, so the state machine itself must recognize repeated writes. For this, [`Sessions`] wraps
//! your state machine. The client opens a session and numbers its writes. `Sessions` applies each write once,
//! and stores its output. If a write with the same number arrives again, `Sessions` only returns the stored
//! output.
//!
//! The sessions are part of the replicated state. So they are the same on every node, and survive elections
//! and restarts.
//!
//! # What the cluster deletes, and when
//!
//! * An output, as soon as the client no longer needs it. Each write contains the lowest sequence number
//!   whose output the client still waits for. If the number of a write is too far above this lowest number,
//!   the write is rejected. This limits the memory of a session.
//! * An output that is larger than [`SessionLimits::answer_bytes_max`]. If the client repeats such a write,
//!   the reply is [`SessionError::AnswerGone`]: the write was applied, but its output is gone.
//! * The outputs that a command [erases](StateMachine::erased_outputs).
//! * The outputs of idle sessions, if all sessions together keep more than [`ALL_ANSWER_BYTES_MAX`].
//! * A session that was not used for [`SessionLimits::idle_max`]. The cluster measures this with
//!   [`Position::time`], so every node ends the same sessions.
//! * A session, if a new session would exceed [`SessionLimits::sessions_max`]. The cluster first ends
//!   sessions that were never used. If there are none, it ends the session that would expire first. If even
//!   this session was used within the last `2 * sessions_max` log entries or so, the new session is rejected
//!   instead. The cluster never ends a named session in this way. So that new sessions don't evict each
//!   other, a node lets the sessions of [`Client`](crate::client::Client)s and of the HTTP API exceed the
//!   limit by up to an eighth, and evicts idle ones in batches.
//!
//! With [`Encoding::MessagePack`], the size of an output can differ between builds, so it never decides
//! whether a write is applied. If the outputs exceed a limit, the node drops the oldest ones, and a repeated
//! write gets [`SessionError::AnswerGone`].
//!
//! Once a session has ended, its writes are rejected and never applied: the cluster no longer knows which of
//! these writes it had already applied.
//!
//! The limits are part of the command that opens a session. So all nodes use the same limits, even if their
//! settings differ.
//!
//! # Named sessions
//!
//! Some clients must continue after a restart. For example, a producer reads rows from a table, writes each
//! of them to the cluster, and then deletes the row. After a crash, it does not know which of the remaining
//! rows the cluster has already received. So it opens a session with a name
//! ([`Client::open_named`](crate::client::Client::open_named)), uses the ids of the rows as sequence numbers,
//! and after a crash repeats all rows that are left.
//!
//! * **Repeated writes.** The session keeps outputs even if the client has received them. It remembers the
//!   [`answers_max`](SessionLimits::answers_max) writes with the highest numbers. If the client repeats one
//!   of them, it receives the same output again. If the outputs need too much memory, the session deletes
//!   those with the lowest numbers. It still knows that these writes were applied, and replies
//!   [`SessionError::AnswerGone`].
//! * **Late writes.** Numbers can have gaps, and need not arrive in order. But once `answers_max` writes with
//!   higher numbers were applied, the session can reject a write with [`SessionError::Forgotten`]. So the
//!   client must delete a row before it has written that many later ones.
//! * **Two clients with the same name.** When a client opens the session, the session gets a new id. The
//!   writes of the previous client contain the old id, so they are rejected. So no write is applied twice.
//! * **Expiry.** If the session was not used for [`idle_max`](SessionLimits::idle_max), it ends, and the
//!   cluster forgets its writes. The next client with this name begins a new session.

use std::{fmt, io, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    entry::SnapshotView,
    error::SessionError,
    state_machine::{
        Batch, BatchStateMachine, Digest, Encoding, FeedView, KeyRecords, Position, Queries, Records,
        SharedMonitor, StateMachine, StateMachineError, encode, fire_if_due, position_in,
    },
    types::ClusterTime,
};

pub(crate) mod built_in;
pub(crate) mod keys;
mod new_commands;
mod opaque_table;
pub(crate) mod table;

use built_in::BuiltIn;
pub(crate) use keys::KeyedRequest;
use new_commands::NewCommands;
use opaque_table::OpaqueTable;
use table::Admission;
pub use table::SessionTable;

/// Maximum size of the outputs that all sessions together keep, in bytes. Each output counts for its encoded
/// size plus 64 bytes.
///
/// If the outputs are larger, the cluster deletes those of the sessions that would expire first. A single
/// session can exceed this limit if its own limits allow it. In named sessions, only the encoded size counts.
/// The limit is a constant, because every node must delete the same outputs.
///
/// With postcard, the limit applies to each shard. With [`Encoding::MessagePack`], the shards of a group
/// share it, but each gets at least 1 MiB. The encoded sizes and the 64 bytes then have separate limits.
pub const ALL_ANSWER_BYTES_MAX: u64 = 64 << 20;

/// The smallest part of [`ALL_ANSWER_BYTES_MAX`] that a shard gets.
const SHARE_BYTES_MIN: u64 = 1 << 20;

/// How many bytes an output counts for, in addition to its size.
const ANSWER_OVERHEAD: u64 = 64;

/// The id of a session: the log index of the entry that opened it. So no two sessions have the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub u64);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The limits of a session, set when it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SessionLimits {
    /// How long the session stays open if it is not used. Only the time counts in which the cluster has a
    /// leader. Default: 7 days.
    pub idle_max: Duration,
    /// Maximum number of sessions in the whole cluster. If this limit is reached, opening a session ends
    /// another one, or fails if all sessions are in use. Nodes [allow an eighth more](self) for a while.
    /// Default: 10,000. 0 counts as 1.
    pub sessions_max: u64,
    /// Maximum number of outputs that the session keeps. If the client still waits for all of them, the
    /// session accepts only the oldest write in flight. Default: 1,024. 0 counts as 1.
    pub answers_max: u64,
    /// Maximum size of the encoded outputs that the session keeps, in bytes. If the client still waits for
    /// all of them, the session accepts only the oldest write in flight. A single larger output is not kept.
    /// With [`Encoding::MessagePack`], a full session drops its oldest outputs instead. Default: 1 MiB.
    pub answer_bytes_max: u64,
}

impl Default for SessionLimits {
    fn default() -> SessionLimits {
        SessionLimits {
            idle_max: Duration::from_secs(7 * 24 * 3600),
            sessions_max: 10_000,
            answers_max: 1024,
            answer_bytes_max: 1 << 20,
        }
    }
}

impl SessionLimits {
    /// Sets [`SessionLimits::idle_max`].
    pub fn with_idle_max(mut self, idle_max: Duration) -> SessionLimits {
        self.idle_max = idle_max;
        self
    }

    /// Sets [`SessionLimits::sessions_max`].
    pub fn with_sessions_max(mut self, sessions_max: u64) -> SessionLimits {
        self.sessions_max = sessions_max;
        self
    }

    /// Sets [`SessionLimits::answers_max`].
    pub fn with_answers_max(mut self, answers_max: u64) -> SessionLimits {
        self.answers_max = answers_max;
        self
    }

    /// Sets [`SessionLimits::answer_bytes_max`].
    pub fn with_answer_bytes_max(mut self, answer_bytes_max: u64) -> SessionLimits {
        self.answer_bytes_max = answer_bytes_max;
        self
    }
}

/// A command for a state machine with sessions, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionCommand<C> {
    /// A command outside of any session. If the command is in the log twice, it is applied twice. The
    /// encoding is one byte longer than that of the command itself.
    WithoutSession(C),
    /// Opens a session.
    Open(SessionLimits),
    /// A command in a session. It is applied only once, even if it is in the log several times.
    InSession {
        /// The session.
        session: SessionId,
        /// The sequence number that the client has given to this command. The first command of a session has
        /// the number 1. Commands can arrive in any order.
        sequence: u64,
        /// The lowest sequence number whose output the client still waits for, at most `sequence`. If the
        /// session has no name, the cluster deletes the outputs of all lower sequence numbers.
        lowest_awaited: u64,
        /// The command for your state machine.
        command: C,
    },
    /// Opens a session with a name. If there is one already, it continues under a new id, and the previous id
    /// becomes invalid. See [named sessions](self#named-sessions).
    OpenNamed {
        /// The name.
        name: String,
        /// A random number that the client has chosen. If the command is in the log twice, it takes effect
        /// only once.
        client: u64,
        /// The new limits of the session.
        limits: SessionLimits,
    },
}

impl<C> SessionCommand<C> {
    pub(crate) fn map<T>(self, convert: impl FnOnce(C) -> T) -> SessionCommand<T> {
        match self {
            SessionCommand::WithoutSession(command) => SessionCommand::WithoutSession(convert(command)),
            SessionCommand::Open(limits) => SessionCommand::Open(limits),
            SessionCommand::OpenNamed { name, client, limits } => {
                SessionCommand::OpenNamed { name, client, limits }
            }
            SessionCommand::InSession { session, sequence, lowest_awaited, command } => {
                SessionCommand::InSession { session, sequence, lowest_awaited, command: convert(command) }
            }
        }
    }

    /// Splits this into the part that concerns sessions, which is encoded first, and the command.
    pub(crate) fn parts(&self) -> (SessionCommand<()>, Option<&C>) {
        match self {
            SessionCommand::WithoutSession(command) => (SessionCommand::WithoutSession(()), Some(command)),
            &SessionCommand::Open(limits) => (SessionCommand::Open(limits), None),
            &SessionCommand::OpenNamed { ref name, client, limits } => {
                (SessionCommand::OpenNamed { name: name.clone(), client, limits }, None)
            }
            &SessionCommand::InSession { session, sequence, lowest_awaited, ref command } => {
                let head = SessionCommand::InSession { session, sequence, lowest_awaited, command: () };
                (head, Some(command))
            }
        }
    }
}

impl SessionCommand<()> {
    fn encode_before(&self, command: &[u8]) -> Result<Bytes, StateMachineError> {
        encode(self, command)
    }

    /// Also returns the command that follows. A built-in command becomes a stand-in that can't apply the
    /// application's command, because only its bytes have the key.
    fn take(
        bytes: &[u8],
        outboxes: fn() -> Vec<&'static str>,
    ) -> Result<(SessionCommand<()>, &[u8]), StateMachineError> {
        if !BuiltIn::begins(bytes) {
            return Ok(postcard::take_from_bytes(bytes)?);
        }
        let write =
            SessionCommand::InSession { session: SessionId(0), sequence: 0, lowest_awaited: 0, command: () };
        Ok(match BuiltIn::check(bytes, outboxes)? {
            Some(command) => (write, command),
            None => (SessionCommand::Open(SessionLimits::default()), &[]),
        })
    }

    /// Adds the command to the part that concerns sessions. The inverse of [`SessionCommand::parts`].
    fn around<C, E>(self, command: impl FnOnce() -> Result<C, E>) -> Result<SessionCommand<C>, E> {
        Ok(match self {
            SessionCommand::WithoutSession(()) => SessionCommand::WithoutSession(command()?),
            SessionCommand::Open(limits) => SessionCommand::Open(limits),
            SessionCommand::OpenNamed { name, client, limits } => {
                SessionCommand::OpenNamed { name, client, limits }
            }
            SessionCommand::InSession { session, sequence, lowest_awaited, command: () } => {
                SessionCommand::InSession { session, sequence, lowest_awaited, command: command()? }
            }
        })
    }
}

/// The output of a state machine with sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionOutput<O> {
    /// The output of the command. If an earlier attempt was applied, this is the output of that attempt.
    Output(O),
    /// The new session.
    Opened(SessionId),
    /// The new id of a named session. Some writes were already applied in this session.
    Resumed(SessionId),
    /// This attempt was not applied.
    Refused(SessionError),
}

impl<O> SessionOutput<O> {
    pub(crate) fn map<T>(self, convert: impl FnOnce(O) -> T) -> SessionOutput<T> {
        match self {
            SessionOutput::Output(output) => SessionOutput::Output(convert(output)),
            SessionOutput::Opened(session) => SessionOutput::Opened(session),
            SessionOutput::Resumed(session) => SessionOutput::Resumed(session),
            SessionOutput::Refused(error) => SessionOutput::Refused(error),
        }
    }
}

/// Wraps a state machine, and applies each write in a session exactly once. See the [module](self).
///
/// Pass it to [`Node::builder`](crate::node::Node::builder), and write through a
/// [`Client`](crate::client::Client), which numbers and repeats the writes. `Sessions` changes how commands
/// are encoded, so you can't add it to a cluster that already has data.
///
/// # Example
///
/// The same write arrives twice. The counter applies the write once, and returns the same output again.
/// `Counter` is the state machine from [the first page](crate).
///
/// ```
/// use raft_actor::{
///     LogId, LogIndex, Sessions, Term,
///     sessions::{SessionCommand, SessionLimits, SessionOutput},
///     state_machine::Position,
/// };
/// # use raft_actor::StateMachine;
/// # #[derive(Default)]
/// # struct Counter(u64);
/// #
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Output = u64;
/// #
/// #     fn apply(&mut self, _: Position, amount: u64) -> u64 {
/// #         self.0 = self.0.saturating_add(amount);
/// #         self.0
/// #     }
/// # }
///
/// let at = |index| Position::new(LogId::new(Term(1), LogIndex(index)));
/// let mut counter = Sessions::new(Counter::default());
/// let open = SessionCommand::Open(SessionLimits::default());
/// let SessionOutput::Opened(session) = counter.apply(at(1), open) else {
///     panic!("the session was not opened");
/// };
///
/// let add = SessionCommand::InSession { session, sequence: 1, lowest_awaited: 1, command: 40 };
/// assert_eq!(counter.apply(at(2), add.clone()), SessionOutput::Output(40));
/// assert_eq!(counter.apply(at(3), add), SessionOutput::Output(40));
/// ```
#[derive(Clone, Debug, Default)]
pub struct Sessions<S> {
    machine: S,
    table: OpaqueTable,
    /// The number of shards that share [`ALL_ANSWER_BYTES_MAX`], or 0.
    shards: u64,
}

impl<S: BatchStateMachine> Sessions<S> {
    /// Wraps `machine`. No session is open yet.
    pub fn new(machine: S) -> Sessions<S> {
        Sessions { machine, table: OpaqueTable::default(), shards: 0 }
    }

    /// Returns the wrapped state machine.
    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// Returns the open sessions.
    pub fn table(&self) -> &SessionTable {
        &self.table
    }

    /// Returns the reason for [`SessionError::AnswerGone`] if the session still has the output of this write,
    /// but can't decode it.
    pub fn output_error(&self, session: SessionId, sequence: u64) -> Option<String> {
        self.table.output_error::<S::Output>(S::ENCODING, session, sequence)
    }

    /// Divides the memory for outputs among this many shards. Every replica must pass the same number.
    pub(crate) fn share_memory(&mut self, shards: u64) {
        self.shards = shards;
    }

    fn budget(&self) -> u64 {
        (ALL_ANSWER_BYTES_MAX / self.shards.max(1)).max(SHARE_BYTES_MIN)
    }
}

impl<S: StateMachine> Sessions<S> {
    /// Applies one command. Nodes apply commands in batches instead, so you only need this in tests.
    pub fn apply(&mut self, at: Position, command: SessionCommand<S::Command>) -> SessionOutput<S::Output> {
        fire_if_due(&mut self.machine, at);
        let encoding: Encoding = <S as StateMachine>::ENCODING;
        let output = match self.table.admit(Position { encoding, ..at }, encoding, command) {
            Admission::Apply { command, write } => {
                if let Some(is_erased) = <S as StateMachine>::erased_outputs(&command) {
                    self.table.erase_outputs(at.time, encoding, is_erased);
                }
                let output = self.machine.apply(at, command);
                let budget: u64 = self.budget();
                self.table.applied(write, &output, budget);
                SessionOutput::Output(output)
            }
            Admission::Answered(output) => output,
            // No output says that a write was skipped.
            Admission::Skipped => SessionOutput::Refused(SessionError::Forgotten),
        };
        self.table.end_batch();
        output
    }
}

impl<S: BatchStateMachine> BatchStateMachine for Sessions<S> {
    type Command = SessionCommand<S::Command>;
    type Output = SessionOutput<S::Output>;

    const ENCODING: Encoding = S::ENCODING;
    const RECEIVES_SKIPPED_COMMANDS: bool = true;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Sessions<S>>) -> Result<(), StateMachineError> {
        let (budget, format) = (self.budget(), self.machine.key_records());
        let mut commands = NewCommands::new(batch, &mut self.table, budget, format);
        self.machine.apply_batch(&mut Batch::new(&mut commands))?;
        self.table.end_batch();
        Ok(())
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        self.machine.change_feed()
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        self.machine.outbox_view()
    }

    fn outbox_names() -> Vec<&'static str> {
        S::outbox_names()
    }

    fn named_outbox(&self, name: &str) -> Option<FeedView<'_>> {
        self.machine.named_outbox(name)
    }

    fn raise_counters(&mut self, floor: u64) -> Result<(), StateMachineError> {
        self.machine.raise_counters(floor)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.machine.next_deadline()
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        let Some(records) = self.machine.load_records()? else { return Ok(None) };
        self.table = OpaqueTable::from_records(&records, self.machine.key_records())?;
        Ok(Some(records))
    }

    fn return_to_last_commit(&mut self) -> Result<Option<Records>, StateMachineError> {
        let Some(records) = self.machine.return_to_last_commit()? else { return Ok(None) };
        self.table = OpaqueTable::from_records(&records, self.machine.key_records())?;
        Ok(Some(records))
    }

    fn database_monitor(&self) -> Option<SharedMonitor> {
        self.machine.database_monitor()
    }

    fn rewrite_database(&mut self) -> Result<(), StateMachineError> {
        self.machine.rewrite_database()
    }

    fn application_part(command: &[u8]) -> Option<&[u8]> {
        let (head, command) = SessionCommand::take(command, S::outbox_names).ok()?;
        head.parts().1.and(S::application_part(command))
    }

    fn is_built_in(command: &[u8]) -> bool {
        BuiltIn::begins(command)
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        self.machine.sync()
    }

    fn version(&self) -> u32 {
        self.machine.version()
    }

    fn since(command: &Self::Command) -> u32 {
        command.parts().1.map_or(1, S::since)
    }

    /// Encodes the part that concerns sessions with postcard, followed by the command as the wrapped state
    /// machine encodes it.
    fn encode_command(command: &Self::Command) -> Result<Bytes, StateMachineError> {
        let (head, command) = command.parts();
        let command = command.map(S::encode_command).transpose()?.unwrap_or_default();
        head.encode_before(&command)
    }

    fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        let (head, command) = SessionCommand::take(bytes, S::outbox_names)?;
        head.around(|| S::decode_command(&bytes.slice_ref(command)))
    }

    #[allow(deprecated, reason = "old releases need these members")]
    fn decode_first_layout(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        let (head, command) = SessionCommand::take_first_layout(bytes)?;
        head.around(|| S::decode_first_layout(&bytes.slice_ref(command)))
    }

    /// Writes the sessions with their outputs, followed by the wrapped state machine.
    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        Ok(self.machine.snapshot()?.map(|machine| with_table(&self.table, machine)))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let (table, records) = read_table(records, self.machine.key_records(), reader)?;
        self.machine.restore(&records, reader)?;
        self.table = table;
        Ok(())
    }

    fn restore_in_one_pass(
        &mut self,
        records: &Records,
        reader: &mut dyn io::Read,
    ) -> Result<(), StateMachineError> {
        let (table, records) = read_table(records, self.machine.key_records(), reader)?;
        self.machine.restore_in_one_pass(&records, reader).map(|()| self.table = table)
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        SessionTable::check(reader)?;
        S::check_snapshot(reader)
    }

    fn lacks_restore_method(&mut self) -> Result<bool, StateMachineError> {
        self.machine.lacks_restore_method()
    }

    /// Leaves out the sessions: equal outputs can have different encodings, for example with a hash map.
    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        self.machine.digest()
    }
}

/// Puts a copy of the table before the snapshot of the state machine.
fn with_table(table: &SessionTable, machine: SnapshotView) -> SnapshotView {
    let table = table.for_snapshot();
    Box::new(move |writer| {
        table.write_to(writer)?;
        machine(writer)
    })
}

/// Reads the table at the start of a snapshot. Also returns `records` with those of the table.
fn read_table(
    records: &Records,
    format: KeyRecords,
    reader: &mut dyn io::Read,
) -> Result<(OpaqueTable, Records), StateMachineError> {
    let table = match position_in(records)?.membership.is_first_layout() {
        true => SessionTable::read_first_layout(reader)?,
        false => SessionTable::read_from(reader)?,
    };
    let records = records.clone().into_iter().chain(table.records(format)).collect();
    Ok((OpaqueTable::new(table), records))
}

impl<S: Queries> Queries for Sessions<S> {
    type Query = S::Query;
    type Answer = S::Answer;

    fn answer(&self, query: S::Query) -> S::Answer {
        self.machine.answer(query)
    }

    fn answer_at(&self, now: ClusterTime, query: S::Query) -> S::Answer {
        self.machine.answer_at(now, query)
    }
}
