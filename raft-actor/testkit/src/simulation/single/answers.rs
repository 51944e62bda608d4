//! Compares the answers that clients received with the committed log.
//!
//! After the run, this module applies the log once to a state machine without faults. It has its own
//! implementation of sessions, which shares only the encoding of commands with the real one. For a store, it
//! runs no command, but takes the rows and the outputs from the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    clients::{NAMED, ObservedCall, Position},
    deadlines::fire_if_due,
};
use crate::{
    invariants::{Violation, ensure},
    simulation::{
        ACKNOWLEDGED_IS_KEPT, Command, EXACTLY_ONCE, FindDatabase, LINEARIZABLE, Operation, Outcome, Output,
        Workload,
    },
};
use raft_actor::{
    entry::{Entry, Payload},
    internal::execution::{Executed, RowSource, Verdict, Work, is_switched},
    sessions::{SessionCommand, Sessions},
    state_machine::{self, BatchStateMachine, Encoding, RecordChange, StateMachine, StateMachineError},
    types::{LogId, LogIndex},
};

/// The state that all nodes must have after the last entry.
pub(super) struct ReferenceState<W: Workload> {
    pub(super) machine: W::Machine,
    pub(super) applied: LogIndex,
}

struct Checker<'a, W: Workload> {
    machine: W::Machine,
    plain: BTreeMap<LogId, &'a ObservedCall<W>>,
    in_sessions: BTreeMap<(u64, u64), &'a ObservedCall<W>>,
    /// Successful reads, by the index of the last entry before them.
    reads: BTreeMap<LogIndex, Vec<&'a ObservedCall<W>>>,
    sessions: BTreeMap<u64, Session>,
    /// The latest client of each name, with the id of its session.
    names: BTreeMap<String, (u64, u64)>,
    /// How often each command without a session is in the log.
    times: BTreeMap<Bytes, u64>,
    applied: LogIndex,
}

/// The state of a session, independent of the implementation that is tested.
#[derive(Default)]
struct Session {
    lowest_awaited: u64,
    applied: BTreeSet<u64>,
}

/// Checks all answers against the committed log, and returns the state at its end.
pub(super) fn check_answers<W: Workload>(
    workload: &W,
    store: Option<FindDatabase<W::Machine>>,
    committed: &[Entry],
    history: &[ObservedCall<W>],
) -> Result<ReferenceState<W>, Violation> {
    reads_are_fresh(history)?;
    let mut checker = Checker::new(workload, history);
    checker.check_reads()?;
    let (mut version, mut is_executed) = (1, false);
    for entry in committed {
        let at = state_machine::Position::new(entry.id).with_time(entry.time).with_version(version);
        is_executed |= is_switched(entry);
        if let Some(store) = store.filter(|_| is_executed) {
            checker.follow(store, at, entry)?;
        } else {
            fire_if_due(&mut checker.machine, at);
            if let Payload::Command(bytes) = &entry.payload {
                checker.apply(at, bytes, None)?;
            }
        }
        if let Payload::Membership(membership) = &entry.payload {
            version = membership.version();
        }
        checker.applied = entry.id.index;
        checker.check_reads()?;
    }
    checker.check_acknowledged()?;
    checker.check_counts(history)?;
    Ok(ReferenceState { machine: checker.machine, applied: checker.applied })
}

impl<'a, W: Workload> Checker<'a, W> {
    fn new(workload: &W, history: &'a [ObservedCall<W>]) -> Checker<'a, W> {
        let mut checker = Checker {
            machine: workload.machine(),
            plain: BTreeMap::new(),
            in_sessions: BTreeMap::new(),
            reads: BTreeMap::new(),
            sessions: BTreeMap::from([(NAMED.0, Session::default())]),
            names: BTreeMap::new(),
            times: BTreeMap::new(),
            applied: LogIndex(0),
        };
        for observed in history {
            match observed.position {
                Position::Write(Some(place)) => drop(checker.plain.insert(place, observed)),
                Position::InSession(Some((session, sequence))) => {
                    checker.in_sessions.insert((session.0, sequence), observed);
                }
                Position::Read(applied) if matches!(observed.call.outcome, Outcome::Read(_)) => {
                    checker.reads.entry(applied).or_default().push(observed);
                }
                _ => {}
            }
        }
        checker
    }

    /// Writes the rows of an entry after the switch, and checks the answer to its request.
    fn follow(
        &mut self,
        store: FindDatabase<W::Machine>,
        at: state_machine::Position,
        entry: &Entry,
    ) -> Result<(), Violation> {
        let Some(executed) = Executed::of(entry) else { return Ok(()) };
        let executor = store(&mut self.machine).executor().expect("the store has switched");
        let written =
            executor.write_rows(&mut OneEntry(Some((at.id.index, Bytes::copy_from_slice(executed.rows)))));
        written.map_err(|error| undecodable(at.id, &error))?;
        let request: Bytes = Bytes::copy_from_slice(executed.request);
        match (executed.work, executed.verdict) {
            (Work::Request, Verdict::Applied) => self.apply(at, &request, Some(executed.output)),
            // A write that has not run has no command here, and no effect.
            (Work::Request, Verdict::NotRun) if Sessions::<W::Machine>::decode_command(&request).is_ok() => {
                self.apply(at, &request, Some(&[]))
            }
            _ => Ok(()),
        }
    }

    /// Returns `None` if the log of a store has not kept the output.
    fn output(
        &mut self,
        at: state_machine::Position,
        command: Command<W>,
        logged: Option<&[u8]>,
    ) -> Option<Output<W>> {
        match logged {
            None => Some(self.machine.apply(at, command)),
            Some(logged) => Encoding::MessagePack.decode(logged).ok().filter(|_| !logged.is_empty()),
        }
    }

    /// `logged` is the output of a command that the leader has run.
    fn apply(
        &mut self,
        at: state_machine::Position,
        bytes: &Bytes,
        logged: Option<&[u8]>,
    ) -> Result<(), Violation> {
        let id = at.id;
        let command =
            Sessions::<W::Machine>::decode_command(bytes).map_err(|error| undecodable(id, &error))?;
        let (session, sequence, lowest_awaited, command) = match command {
            SessionCommand::WithoutSession(command) => {
                *self.times.entry(bytes.clone()).or_default() += 1;
                let observed = self.plain.remove(&id);
                let acknowledged = observed.map(|observed| format!("{:?}", observed.call.operation));
                let is_same = observed.is_none_or(|observed| match &observed.call.operation {
                    Operation::Write(wanted) => {
                        let wanted = SessionCommand::WithoutSession(wanted.clone());
                        Sessions::<W::Machine>::encode_command(&wanted).is_ok_and(|wanted| wanted == bytes)
                    }
                    Operation::Read(_) => false,
                });
                ensure(is_same, ACKNOWLEDGED_IS_KEPT, || {
                    format!("{acknowledged:?} was acknowledged at {id}, but the log has {command:?} there")
                })?;
                let output = self.output(at, command, logged);
                return observed.map_or(Ok(()), |observed| check_write(observed, id, output.as_ref()));
            }
            SessionCommand::BuiltIn(_) => unreachable!("a `Simulation` has neither keys nor deliveries"),
            SessionCommand::Open(_) => {
                self.sessions.insert(id.index.0, Session::default());
                return Ok(());
            }
            SessionCommand::OpenNamed { name, client, .. } => {
                let latest = self.names.entry(name).or_default();
                if latest.0 != client {
                    *latest = (client, id.index.0);
                }
                return Ok(());
            }
            SessionCommand::InSession { session, sequence, lowest_awaited, command } => {
                if self.names.values().any(|(_, latest)| *latest == session.0) {
                    (NAMED, sequence, 0, command)
                } else {
                    (session, sequence, lowest_awaited, command)
                }
            }
        };
        let Some(state) = self.sessions.get_mut(&session.0) else { return Ok(()) };
        state.lowest_awaited = state.lowest_awaited.max(lowest_awaited);
        if sequence < state.lowest_awaited || !state.applied.insert(sequence) {
            return ensure(logged.is_none(), EXACTLY_ONCE, || {
                format!("the leader has run write {sequence} of session {session} at {id}, which is not new")
            });
        }
        let output = self.output(at, command, logged);
        match self.in_sessions.get(&(session.0, sequence)) {
            Some(observed) => {
                let was_refused = matches!(observed.call.outcome, Outcome::Failed);
                ensure(!was_refused, EXACTLY_ONCE, || {
                    format!("{:?}, but it was applied at {id}", observed.call)
                })?;
                check_write(observed, id, output.as_ref())
            }
            None => Ok(()),
        }
    }

    /// Checks the reads that have seen exactly the commands applied so far.
    fn check_reads(&mut self) -> Result<(), Violation> {
        for observed in self.reads.remove(&self.applied).unwrap_or_default() {
            let (Operation::Read(query), Outcome::Read(seen)) =
                (&observed.call.operation, &observed.call.outcome)
            else {
                continue;
            };
            let is = W::read(&self.machine, query);
            ensure(*seen == is, LINEARIZABLE, || {
                format!("{:?}, but the state after {} is {is:?}", observed.call, self.applied)
            })?;
        }
        Ok(())
    }

    /// Checks that every acknowledged operation was found in the log.
    fn check_acknowledged(&self) -> Result<(), Violation> {
        let lost = self.plain.iter().next();
        ensure(lost.is_none(), ACKNOWLEDGED_IS_KEPT, || {
            let (place, observed) =
                lost.map_or((LogId::ZERO, None), |(place, observed)| (*place, Some(&observed.call)));
            format!("{observed:?} was acknowledged at {place}, but that entry was not committed")
        })?;
        let unseen = self.reads.iter().next();
        ensure(unseen.is_none(), LINEARIZABLE, || {
            format!("a read returned the state after {:?}, but there is no entry", unseen.map(|(at, _)| at))
        })?;
        for ((session, sequence), observed) in &self.in_sessions {
            let was_written = matches!(observed.call.outcome, Outcome::Written(_));
            let is_there = self.sessions.get(session).is_some_and(|state| state.applied.contains(sequence));
            ensure(!was_written || is_there, ACKNOWLEDGED_IS_KEPT, || {
                format!("{:?} in session {session}, sequence {sequence}, is not in the log", observed.call)
            })?;
        }
        Ok(())
    }

    /// Checks how often each command without a session is in the log. The minimum is the number of its
    /// acknowledged writes. The maximum also includes its writes with an unknown outcome.
    fn check_counts(&self, history: &[ObservedCall<W>]) -> Result<(), Violation> {
        let mut expected: BTreeMap<Bytes, (u64, u64)> = BTreeMap::new();
        for observed in history {
            let (Position::Write(_), Operation::Write(command)) =
                (observed.position, &observed.call.operation)
            else {
                continue;
            };
            let encoded =
                Sessions::<W::Machine>::encode_command(&SessionCommand::WithoutSession(command.clone()));
            let (certain, possible) = expected.entry(encoded.unwrap_or_default()).or_default();
            match observed.call.outcome {
                Outcome::Written(_) => *certain += 1,
                Outcome::Unknown => *possible += 1,
                Outcome::Failed | Outcome::Read(_) => {}
            }
        }
        for (command, times) in &self.times {
            let (certain, possible) = expected.get(command).copied().unwrap_or_default();
            ensure((certain..=certain + possible).contains(times), EXACTLY_ONCE, || {
                let decoded = Sessions::<W::Machine>::decode_command(command);
                format!("{decoded:?} was applied {times} times: {certain} acknowledged, {possible} unknown")
            })?;
        }
        Ok(())
    }
}

fn undecodable(id: LogId, error: &StateMachineError) -> Violation {
    let what = format!("{id} was committed, but cannot be decoded: {error}");
    Violation { invariant: ACKNOWLEDGED_IS_KEPT, what }
}

struct OneEntry(Option<(LogIndex, Bytes)>);

impl RowSource for OneEntry {
    fn next_rows(&mut self) -> Result<Option<(LogIndex, Option<Bytes>)>, StateMachineError> {
        Ok(self.0.take().map(|(index, rows)| (index, Some(rows))))
    }

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

/// Checks an acknowledged write. Its output must be that of the reference state machine, and its entry must
/// have been committed between the beginning and the end of the call.
fn check_write<W: Workload>(
    observed: &ObservedCall<W>,
    id: LogId,
    output: Option<&Output<W>>,
) -> Result<(), Violation> {
    if let Outcome::Written(received) = &observed.call.outcome {
        ensure(output.is_none_or(|output| received == output), LINEARIZABLE, || {
            format!("{:?}, but at {id} the output is {output:?}", observed.call)
        })?;
        let (before, after) = observed.committed;
        ensure(before < id.index && id.index <= after, LINEARIZABLE, || {
            format!(
                "{:?}, but its entry {id} was not committed during the call: the commit index rose from \
                 {before} to {after}",
                observed.call
            )
        })?;
    }
    Ok(())
}

/// Checks that each read has seen every entry that was committed when the read began.
fn reads_are_fresh<W: Workload>(history: &[ObservedCall<W>]) -> Result<(), Violation> {
    for observed in history {
        let (Position::Read(applied), Outcome::Read(_)) = (observed.position, &observed.call.outcome) else {
            continue;
        };
        let (before, after) = observed.committed;
        ensure(before <= applied && applied <= after, LINEARIZABLE, || {
            format!(
                "{:?}; it read the state after entry {applied}, but entry {before} was already committed",
                observed.call
            )
        })?;
    }
    Ok(())
}
