//! Wraps the state machine of a workload, and reports what it does to the monitor.

use std::{cell::Cell, hash::Hasher, io};

use bytes::Bytes;
use fnv::FnvHasher;

use super::deadlines::WithDeadline;
use crate::{
    database::{DurableMachine, MemoryDatabase},
    simulation::{Command, FindDatabase, Output, Workload, failed_command, storage::NodeContext},
};
use raft_actor::{
    entry::{Payload, SnapshotView},
    error::WriteError,
    internal::{
        Backend, MachineInfo,
        execution::{KeepAnswer, Run},
    },
    sessions::{SessionCommand, SessionOutput, SessionTable, Sessions},
    state_machine::{
        Batch, BatchEntry, BatchSource, BatchStateMachine, Digest, RecordChange, Records, StateMachineError,
    },
    types::{ClusterTime, LogId, LogIndex},
};

/// A workload's state machine on a node: adds sessions, and reports every output to the monitor.
pub(super) struct MonitoredStateMachine<W: Workload> {
    sessions: Sessions<DurableMachine<WithDeadline<W::Machine>>>,
    context: NodeContext,
    /// The index of the last applied entry.
    applied: LogIndex,
}

impl<W: Workload> MonitoredStateMachine<W> {
    /// Without either database, the state lives only in memory.
    pub(super) fn new(
        machine: W::Machine,
        database: Option<MemoryDatabase>,
        own_database: Option<FindDatabase<W::Machine>>,
        context: NodeContext,
    ) -> MonitoredStateMachine<W> {
        // The state machine's own database would not store the added deadline.
        let machine = WithDeadline::new(machine, own_database.is_none(), context.clone());
        let machine = match own_database {
            Some(find) => {
                DurableMachine::with_own_database(machine, Box::new(move |it| find(it.machine_mut())))
            }
            None => DurableMachine::new(machine, database),
        };
        MonitoredStateMachine { sessions: Sessions::new(machine), context, applied: LogIndex(0) }
    }

    pub(super) fn sessions(&self) -> &SessionTable {
        self.sessions.table()
    }

    /// Returns the index of the last applied entry, and the user's state machine.
    pub(super) fn state(&self) -> (LogIndex, &W::Machine) {
        (self.applied, self.sessions.machine().machine().machine())
    }
}

/// The key of the record that contains [`MonitoredStateMachine::applied`].
const APPLIED: &[u8] = b"monitor";

/// Returns a hash of an encoded output.
fn digest(bytes: &[u8]) -> u64 {
    let mut hash = FnvHasher::default();
    hash.write(bytes);
    hash.finish()
}

impl<W: Workload> BatchStateMachine for MonitoredStateMachine<W> {
    type Command = SessionCommand<Command<W>>;
    type Output = SessionOutput<Output<W>>;

    const ENCODING: raft_actor::Encoding = <W::Machine as BatchStateMachine>::ENCODING;
    const INFO: MachineInfo = MachineInfo { takes_runs: true, ..MachineInfo::DEFAULT };

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        let MonitoredStateMachine { sessions, context, applied } = self;
        let id = &Cell::new(LogId::ZERO);
        let mut commands = MonitoredCommands { batch, context, applied, id };
        let describe = || {
            let Payload::Command(bytes) = context.monitor.entry(id.get())?.payload else { return None };
            Some(match Self::decode_command(&bytes).ok()? {
                SessionCommand::WithoutSession(command) | SessionCommand::InSession { command, .. } => {
                    format!("{command:?}")
                }
                other => format!("{other:?}"),
            })
        };
        failed_command::watch(|| sessions.apply_batch(&mut Batch::new(&mut commands)), &describe)
    }

    fn execute_batch(
        &mut self,
        run: &mut Run<'_>,
        keep: KeepAnswer<'_, Self::Output>,
    ) -> Result<(), StateMachineError> {
        self.sessions.execute_batch(run, keep)
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.sessions.next_deadline()
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        let Some(records) = self.sessions.load_records()? else { return Ok(None) };
        if let Some(applied) = records.get(APPLIED) {
            self.applied = LogIndex(postcard::from_bytes(applied)?);
        }
        Ok(Some(records))
    }

    fn backend(&mut self) -> Option<&mut dyn Backend> {
        self.sessions.backend()
    }

    fn sync(&mut self) -> Result<(), StateMachineError> {
        self.sessions.sync()
    }

    fn version(&self) -> u32 {
        self.sessions.version()
    }

    fn since(command: &Self::Command) -> u32 {
        Sessions::<W::Machine>::since(command)
    }

    fn encode_command(command: &Self::Command) -> Result<Bytes, StateMachineError> {
        Sessions::<W::Machine>::encode_command(command)
    }

    fn decode_command(bytes: &Bytes) -> Result<Self::Command, StateMachineError> {
        Sessions::<W::Machine>::decode_command(bytes)
    }

    fn snapshot(&mut self) -> Result<Option<SnapshotView>, StateMachineError> {
        let Some(view) = self.sessions.snapshot()? else { return Ok(None) };
        let applied = self.applied;
        Ok(Some(Box::new(move |writer| {
            writer.write_all(&applied.0.to_le_bytes())?;
            view(writer)
        })))
    }

    fn restore(&mut self, records: &Records, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut applied = [0; 8];
        reader.read_exact(&mut applied)?;
        let applied = LogIndex(u64::from_le_bytes(applied));
        self.context.monitor.restoring(self.context.node, applied, self.version());
        let mut records = records.clone();
        records.insert(APPLIED.to_vec(), postcard::to_vec(&applied.0)?);
        self.sessions.restore(&records, reader)?;
        self.applied = applied;
        Ok(())
    }

    fn digest(&mut self) -> Result<Option<Digest>, StateMachineError> {
        self.sessions.digest()
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        reader.read_exact(&mut [0; 8])?;
        Sessions::<WithDeadline<W::Machine>>::check_snapshot(reader)
    }
}

/// Passes entries on, and reports every output to the monitor.
struct MonitoredCommands<'a, 'b, W: Workload> {
    batch: &'a mut Batch<'b, MonitoredStateMachine<W>>,
    context: &'a NodeContext,
    applied: &'a mut LogIndex,
    /// The last entry.
    id: &'a Cell<LogId>,
}

impl<W: Workload> BatchSource<Sessions<DurableMachine<WithDeadline<W::Machine>>>>
    for MonitoredCommands<'_, '_, W>
{
    fn next_entry(&mut self) -> Result<Option<BatchEntry<MonitoredStateMachine<W>>>, StateMachineError> {
        let next = self.batch.next_entry()?;
        if let Some((at, _)) = &next {
            self.id.set(at.id);
            *self.applied = at.id.index;
        }
        Ok(next)
    }

    fn reply(&mut self, output: SessionOutput<Output<W>>) {
        let NodeContext { monitor, node, .. } = self.context;
        let encoded = MonitoredStateMachine::<W>::ENCODING.encode(&output).unwrap_or_default();
        monitor.applied(*node, self.id.get(), digest(&encoded), |payload| {
            let Some(Payload::Command(bytes)) = payload else { return format!("with {output:?}") };
            match (MonitoredStateMachine::<W>::decode_command(bytes), &output) {
                (
                    Ok(SessionCommand::WithoutSession(command) | SessionCommand::InSession { command, .. }),
                    SessionOutput::Output(output),
                ) => format!("{command:?} with {output:?}"),
                (command, output) => format!("{command:?} with {output:?}"),
            }
        });
        self.batch.reply(output);
    }

    fn encoded_command(&self) -> &[u8] {
        self.batch.encoded_command()
    }

    fn is_executed(&self) -> bool {
        self.batch.is_executed()
    }

    fn executed_entry(&self) -> Option<Bytes> {
        self.batch.executed_entry()
    }

    fn answer(&mut self, answer: Option<Result<SessionOutput<Output<W>>, WriteError>>) {
        self.batch.answer(answer);
    }

    fn records(&mut self) -> Vec<RecordChange> {
        let applied = postcard::to_vec(&self.applied.0).unwrap_or_default();
        self.batch.records().chain([(APPLIED.to_vec(), Some(applied))]).collect()
    }
}
