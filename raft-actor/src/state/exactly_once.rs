//! The replicated state around an application's state machine: its sessions and idempotency keys.
//!
//! `wire` decodes an entry to a `command`, and `apply` decides what it does to `session_table` and `keys`.
//! With a store, the leader decides in `run`, and every node follows in `apply_executed`. Users reach the
//! public types through [`crate::sessions`].

pub(crate) mod apply;
mod apply_executed;
pub(crate) mod command;
pub(crate) mod keys;
pub(crate) mod old_data;
mod opaque_table;
pub(crate) mod outcome;
mod run;
pub(crate) mod session_table;
pub(crate) mod single_entry;
mod unapplied;
mod wire;

use std::{io, marker::PhantomData};

use bytes::Bytes;

use self::{
    apply::NewCommands,
    apply_executed::ExecutedEntries,
    command::{SessionCommand, SessionId, SessionOutput},
    opaque_table::OpaqueTable,
    outcome::Outcome,
    run::{Answer, Execution},
    session_table::{ALL_ANSWER_BYTES_MAX, SessionTable},
    single_entry::{Applied, apply_entry},
    unapplied::Unapplied,
};
use crate::{
    model::{
        entry::SnapshotView,
        error::{SessionError, WriteError},
        types::ClusterTime,
    },
    state::state_machine::{
        Backend, Batch, BatchStateMachine, Digest, Encoding, FeedView, KeyRecords, MachineInfo, Position,
        Queries, Records, StateMachine, StateMachineError,
        execution::{KeepAnswer, Run, RunSetup},
        needs_restore, position_in,
    },
};

/// The smallest part of [`ALL_ANSWER_BYTES_MAX`] that a shard gets.
const SHARE_BYTES_MIN: u64 = 1 << 20;

const NO_EXECUTOR: &str = "the state machine cannot log rows";

/// Wraps a state machine, and applies each write in a [session](crate::sessions) exactly once.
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
    unapplied: Unapplied,
}

impl<S: BatchStateMachine> Sessions<S> {
    /// Wraps `machine`. No session is open yet.
    pub fn new(machine: S) -> Sessions<S> {
        Sessions { machine, table: OpaqueTable::default(), shards: 0, unapplied: Unapplied::default() }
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

    /// Removes some expired idempotency keys between two entries, and returns the number of the others.
    pub(crate) fn expire_keys(&mut self, now: ClusterTime) -> u64 {
        self.table.keys.expire_between_entries(now)
    }

    fn lend_chunks(&mut self) {
        if let Some(backend) = self.machine.backend().and_then(Backend::keys) {
            self.table.keys.use_store(backend.chunks());
        }
    }

    fn budget(&self) -> u64 {
        (ALL_ANSWER_BYTES_MAX / self.shards.max(1)).max(SHARE_BYTES_MIN)
    }
}

impl<S: StateMachine> Sessions<S> {
    /// Applies one command. Nodes apply commands in batches instead, so you only need this in tests.
    pub fn apply(&mut self, at: Position, command: SessionCommand<S::Command>) -> SessionOutput<S::Output> {
        let at = Position { encoding: <S as StateMachine>::ENCODING, ..at };
        match apply_entry(self, (at, Some(command)), &[]) {
            Ok(Some(Applied::Output(output))) => output,
            // No output says that a write was skipped.
            _ => SessionOutput::Refused(SessionError::Forgotten),
        }
    }
}

impl<S: BatchStateMachine> BatchStateMachine for Sessions<S> {
    type Command = SessionCommand<S::Command>;
    type Output = SessionOutput<S::Output>;

    const ENCODING: Encoding = S::ENCODING;
    const INFO: MachineInfo = MachineInfo {
        receives_skipped_commands: true,
        checks_commands: S::INFO.checks_commands,
        has_receipts: true,
        has_rows: S::INFO.has_rows,
        takes_runs: S::INFO.has_rows,
        outbox_names: S::INFO.outbox_names,
        check_correction: S::INFO.check_correction,
        application_part: |command| {
            if wire::is_correction(command) {
                return Some(command);
            }
            let (head, command) = SessionCommand::take(command, S::INFO.outbox_names).ok()?;
            head.command().and((S::INFO.application_part)(command))
        },
        is_built_in: wire::is_built_in,
        is_correction: wire::is_correction,
        ..MachineInfo::DEFAULT
    };

    fn apply_batch(&mut self, batch: &mut Batch<'_, Sessions<S>>) -> Result<(), StateMachineError> {
        let budget: u64 = self.budget();
        self.lend_chunks();
        if S::INFO.has_rows && batch.is_executed() {
            let Sessions { machine, table, unapplied, .. } = self;
            let mut entries = ExecutedEntries { batch, table, unapplied, budget, store: PhantomData::<S> };
            machine.backend().and_then(Backend::executor).ok_or(NO_EXECUTOR)?.write_rows(&mut entries)?;
        } else {
            self.machine.apply_batch(&mut Batch::new(&mut NewCommands::new(
                batch,
                &mut self.table,
                budget,
            )))?;
        }
        self.table.end_batch();
        Ok(())
    }

    fn execute_batch(
        &mut self,
        run: &mut Run<'_>,
        keep: KeepAnswer<'_, Self::Output>,
    ) -> Result<(), StateMachineError> {
        self.lend_chunks();
        let (Sessions { machine, table, unapplied, .. }, setup): (_, RunSetup) = (self, run.setup.clone());
        let mut keep = |id, answer: Result<Answer, WriteError>| keep(id, answer.and_then(typed::<S>));
        let mut execution = Execution { run, table, unapplied, keep: &mut keep, bytes: 0 };
        let executor = machine.backend().and_then(Backend::executor).ok_or(NO_EXECUTOR)?;
        let result = executor.run(&setup, &mut |store| execution.execute(store));
        table.keys.release_store();
        result
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        self.machine.change_feed()
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        self.machine.outbox_view()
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
        if let Some(backend) = self.machine.backend().and_then(Backend::keys) {
            return self.table.load_from(backend).map(Some);
        }
        let Some(records) = self.machine.load_records()? else { return Ok(None) };
        self.table = OpaqueTable::from_records(&records, S::INFO.key_records)?;
        Ok(Some(records))
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        self.machine.backend()
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        self.machine.sync()
    }

    fn version(&self) -> u32 {
        self.machine.version()
    }

    fn since(command: &Self::Command) -> u32 {
        command.command().map_or_else(|| command.correction().map_or(1, |it| it.version), S::since)
    }

    /// Encodes the part that concerns sessions with postcard, followed by the command as the wrapped state
    /// machine encodes it.
    fn encode_command(command: &Self::Command) -> Result<Bytes, StateMachineError> {
        let encoded = command.command().map(S::encode_command).transpose()?.unwrap_or_default();
        command.head().encode_between(&[], &encoded)
    }

    fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        let (head, command) = SessionCommand::take(bytes, S::INFO.outbox_names)?;
        head.correction().map(S::INFO.check_correction).transpose()?;
        head.try_map(|()| S::decode_command(&bytes.slice_ref(command)))
    }

    #[allow(deprecated, reason = "old releases need these members")]
    fn decode_first_layout(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        let (head, command) = SessionCommand::take_first_layout(bytes)?;
        head.try_map(|()| S::decode_first_layout(&bytes.slice_ref(command)))
    }

    /// Writes the sessions with their outputs, followed by the wrapped state machine.
    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        if self.table.keys.chunks.is_on_disk
            && let Some(backend) = self.machine.backend().and_then(Backend::keys)
        {
            return self.table.snapshot_in(backend).map(Some);
        }
        Ok(self.machine.snapshot()?.map(|machine| with_table(&self.table, machine)))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        if let Some(backend) = self.machine.backend().and_then(Backend::keys) {
            return self.table.restore_in(backend, records, reader);
        }
        let (table, records) = read_table(records, S::INFO.key_records, reader)?;
        self.machine.restore(&records, reader)?;
        self.table = table;
        Ok(())
    }

    fn restore_in_one_pass(
        &mut self,
        records: &Records,
        reader: &mut dyn io::Read,
    ) -> Result<(), StateMachineError> {
        // The keys of a store may not fit into memory.
        if self.machine.backend().and_then(Backend::keys).is_some() {
            return Err(needs_restore());
        }
        let (table, records) = read_table(records, S::INFO.key_records, reader)?;
        self.machine.restore_in_one_pass(&records, reader).map(|()| self.table = table)
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        SessionTable::check(reader)?;
        S::check_snapshot(reader)
    }

    /// Leaves out the sessions: equal outputs can have different encodings, for example with a hash map.
    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        self.machine.digest()
    }
}

/// In a simulated upgrade, the output has the type of another build, so only its bytes fit.
fn typed<S: BatchStateMachine>(answer: Answer) -> Result<SessionOutput<S::Output>, WriteError> {
    Ok(match answer {
        Answer::Output(output, encoded) => SessionOutput::Output(match output.downcast() {
            Ok(output) => *output,
            Err(_) => S::ENCODING.decode(&encoded).map_err(|_| WriteError::Unknown)?,
        }),
        Answer::Acknowledged => Outcome::Done.into_reply(),
        Answer::Corrected(corrected) => corrected.into_reply(),
    })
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
