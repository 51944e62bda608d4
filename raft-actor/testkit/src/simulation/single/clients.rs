//! Clients. Each client executes one operation after the other, on any running node, and records the answers.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;

use super::{producers::SimulatedProducer, run::Run, state_machine::MonitoredStateMachine};
use crate::simulation::{
    ANSWERS, Call, Chance, Command, ENCODABLE, EXACTLY_ONCE, Operation, Outcome, Output, Workload, coverage,
    engine::ANSWER_TIMEOUT,
};
use raft_actor::{
    client::{Client, ClientConfig, Connection, WriteAnswer},
    error::{ClientError, WriteError},
    node::Consistency,
    runtime::timeout,
    sessions::{SessionCommand, SessionId, SessionOutput},
    state_machine::check_command,
    types::{LogId, LogIndex, NodeId},
};

/// A call, with facts that only the simulation knows.
pub(super) struct ObservedCall<W: Workload> {
    pub(super) call: Call<W>,
    /// The highest index known to be committed when the call began, and when it ended.
    pub(super) committed: (LogIndex, LogIndex),
    pub(super) position: Position,
}

/// The position of an operation in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    /// A write without a session, with its log position if it is known.
    Write(Option<LogId>),
    /// A write in a session, with the session and the sequence number. `None` if the write was never sent.
    /// The session of a client with a name has many ids, so these writes contain [`NAMED`] instead.
    InSession(Option<(SessionId, u64)>),
    /// A read that has seen all entries up to this index, and none after it.
    Read(LogIndex),
}

/// Stands for all sessions with names. Their clients use different sequence numbers.
pub(super) const NAMED: SessionId = SessionId(0);

/// The calls of all clients, in the order in which they ended.
pub(super) type History<W> = Arc<Mutex<Vec<ObservedCall<W>>>>;

/// A connection to the node on one machine. It records the last write that was sent in a session. One record
/// is enough, because the client of a session sends one write at a time.
struct MachineConnection<W: Workload> {
    run: Arc<Run<W>>,
    machine: usize,
    sent: Arc<Mutex<Option<(SessionId, u64)>>>,
}

#[async_trait]
impl<W: Workload> Connection<W::Machine> for MachineConnection<W> {
    fn node(&self) -> NodeId {
        self.run.on_machine(self.machine, |machine| machine.id).unwrap_or_default()
    }

    async fn write(&self, command: SessionCommand<Command<W>>) -> WriteAnswer<W::Machine> {
        if let SessionCommand::InSession { session, sequence, .. } = &command {
            *self.sent.lock() = Some((*session, *sequence));
        }
        let node = self.run.on_machine(self.machine, |machine| machine.node.clone());
        node.ok_or(WriteError::Stopped)?.write(command).await
    }
}

/// Returns a connection to each machine.
pub(super) fn connections<W: Workload>(
    run: &Arc<Run<W>>,
    sent: &Arc<Mutex<Option<(SessionId, u64)>>>,
) -> Vec<Arc<dyn Connection<W::Machine>>> {
    let machines = 0..run.machines().len();
    let connection = |machine| MachineConnection { run: run.clone(), machine, sent: sent.clone() };
    machines.map(|machine| Arc::new(connection(machine)) as Arc<dyn Connection<W::Machine>>).collect()
}

/// One client.
pub(super) struct SimulatedClient<W: Workload> {
    number: u64,
    run: Arc<Run<W>>,
    history: History<W>,
    chance: Chance,
    /// The client for writes in a session. `None` if this client uses no session, or if the session is not
    /// open yet.
    session: Option<Client<W::Machine>>,
    /// The client for writes in a session with a name, if this client uses one.
    producer: Option<SimulatedProducer<W>>,
    sent: Arc<Mutex<Option<(SessionId, u64)>>>,
}

impl<W: Workload> SimulatedClient<W> {
    pub(super) fn new(number: u64, run: &Arc<Run<W>>, history: &History<W>) -> SimulatedClient<W> {
        SimulatedClient {
            number,
            run: run.clone(),
            history: history.clone(),
            chance: Chance::stream(run.seed, "client", number),
            session: None,
            producer: (number % 4 == 3).then(|| SimulatedProducer::new(number, run)),
            sent: Arc::default(),
        }
    }

    /// Executes operations until the run ends.
    pub(super) async fn run(mut self) {
        let pause = self.run.simulation.pause;
        if self.number % 4 == 1 {
            self.open_session().await;
        }
        let mut number = 0;
        while !self.run.is_ending.load(Ordering::Relaxed) {
            // Most pauses are long, but some are very short, so that several operations follow in quick
            // succession.
            let wait = if self.chance.once_in(3) { pause / 50 } else { pause * 3 };
            let wait = self.chance.between(Duration::ZERO, wait);
            self.run.sleep(wait).await;
            let run = self.run.clone();
            let operation = run.simulation.workload.next(self.number, number, &mut self.chance);
            number += 1;
            self.carry_out(operation).await;
        }
        self.run.clients.fetch_sub(1, Ordering::Relaxed);
    }

    async fn open_session(&mut self) {
        let connections = connections(&self.run, &self.sent);
        while self.session.is_none() && !self.run.is_ending.load(Ordering::Relaxed) {
            let config = ClientConfig::default().with_deadline(Duration::from_secs(20));
            let opened = Client::open_with(self.run.runtime.clone(), connections.clone(), config).await;
            self.session = opened.ok();
        }
    }

    async fn carry_out(&mut self, operation: Operation<Command<W>, W::Query>) {
        if let Operation::Write(command) = &operation
            && let Err(error) = check_command::<W::Machine>(command)
        {
            return self.run.monitor.fail(ENCODABLE, format!("{command:?}: {error}"));
        }
        let (began, before) = (self.run.runtime.now(), self.run.monitor.committed());
        let result = match &operation {
            Operation::Read(query) => self.read(query.clone()).await,
            Operation::Write(command) => match (&mut self.producer, self.session.clone()) {
                (Some(producer), _) => {
                    let (sequence, outcome) = producer.write(command.clone()).await;
                    Some((outcome, Position::InSession(Some((NAMED, sequence)))))
                }
                (None, Some(session)) => self.write_in_session(&session, command.clone()).await,
                (None, None) => self.write(command.clone()).await,
            },
        };
        let Some((outcome, position)) = result else { return };
        let monitor = &self.run.monitor;
        let is_read = matches!(operation, Operation::Read(_));
        monitor.note(match (&outcome, is_read) {
            (Outcome::Written(_), _) => coverage::ACKNOWLEDGED,
            (Outcome::Read(_), _) => coverage::READS,
            (Outcome::Unknown, _) => coverage::UNKNOWN,
            (Outcome::Failed, true) => coverage::READS_FAILED,
            (Outcome::Failed, false) => coverage::REJECTED,
        });
        if matches!((&outcome, position), (Outcome::Written(_), Position::InSession(_))) {
            monitor.note(coverage::IN_SESSIONS);
        }
        let ended = self.run.runtime.now();
        monitor.add_to_hash(ended.0 ^ self.number << 56);
        let call = Call { client: self.number, began, ended, operation, outcome };
        let observed = ObservedCall { call, committed: (before, monitor.committed()), position };
        self.history.lock().push(observed);
    }

    async fn write(&mut self, command: Command<W>) -> Option<(OutcomeOf<W>, Position)> {
        let node = self.run.pick_running(self.chance.number())?;
        let command = SessionCommand::WithoutSession(command);
        let result = timeout(&*self.run.runtime, ANSWER_TIMEOUT, node.write_with_id(command)).await;
        let mut log_id = None;
        let outcome = match result {
            Some(Ok((id, SessionOutput::Output(output)))) => {
                log_id = Some(id);
                Outcome::Written(output)
            }
            Some(Err(WriteError::Unknown)) => Outcome::Unknown,
            Some(Err(_)) => Outcome::Failed,
            Some(Ok(_)) => {
                let what = format!(
                    "a write without a session on node {} returns the answer of a session",
                    node.id()
                );
                self.run.monitor.fail(ANSWERS, what);
                return None;
            }
            None => {
                self.run.monitor.fail(ANSWERS, format!("a write on node {} gets no answer", node.id()));
                return None;
            }
        };
        Some((outcome, Position::Write(log_id)))
    }

    async fn write_in_session(
        &mut self,
        session: &Client<W::Machine>,
        command: Command<W>,
    ) -> Option<(OutcomeOf<W>, Position)> {
        self.sent.lock().take();
        let id: SessionId = session.session();
        let result = session.write(command).await;
        // The client hides the loss of a session by opening another one.
        let outcome = match if session.session() == id { result } else { Err(ClientError::SessionExpired) } {
            Ok(output) => Outcome::Written(output),
            Err(ClientError::Unknown | ClientError::Forgotten) => Outcome::Unknown,
            Err(ClientError::AnswerGone) if self.run.has_erased_outputs() => Outcome::Unknown,
            Err(ClientError::SessionExpired) => {
                let what = format!("session {id} has expired, but nothing has ended it");
                self.run.monitor.fail(EXACTLY_ONCE, what);
                return None;
            }
            Err(_) => Outcome::Failed,
        };
        let sent = self.sent.lock().take();
        Some((outcome, Position::InSession(sent)))
    }

    async fn read(&mut self, query: W::Query) -> Option<(OutcomeOf<W>, Position)> {
        let node = self.run.pick_running(self.chance.number())?;
        let read = move |state_machine: &MonitoredStateMachine<W>| {
            let (applied, machine) = state_machine.state();
            (applied, W::read(machine, &query))
        };
        let runtime = self.run.runtime.clone();
        let result = if self.chance.once_in(3) {
            timeout(&*runtime, ANSWER_TIMEOUT, node.read_with(Consistency::Lease, read)).await
        } else {
            timeout(&*runtime, ANSWER_TIMEOUT, node.read(read)).await
        };
        match result {
            Some(Ok((applied, answer))) => Some((Outcome::Read(answer), Position::Read(applied))),
            Some(Err(_)) => Some((Outcome::Failed, Position::Read(LogIndex(0)))),
            None => {
                self.run.monitor.fail(ANSWERS, format!("a read on node {} gets no answer", node.id()));
                None
            }
        }
    }
}

pub(super) type OutcomeOf<W> = Outcome<Output<W>, <W as Workload>::Answer>;
