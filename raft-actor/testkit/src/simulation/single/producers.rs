//! Clients that restart under their name, and repeat the writes whose outcome they don't know.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::sync::oneshot;

use super::{
    clients::{OutcomeOf, connections},
    run::Run,
};
use crate::simulation::{
    Chance, Command, EXACTLY_ONCE, Outcome, Output, Workload, coverage, engine::ANSWER_TIMEOUT,
};
use raft_actor::{
    client::{Client, ClientConfig, Producer},
    error::ClientError,
    runtime::{Affinity, timeout},
    types::Time,
};

/// The process has crashed, or can't write any more.
struct Crashed;

/// A client with a name. It crashes now and then, even while it waits for a reply, and then repeats its last
/// writes.
pub(super) struct SimulatedProducer<W: Workload> {
    /// The number of the client, which is also its name.
    number: u64,
    run: Arc<Run<W>>,
    chance: Chance,
    /// The current process. `None` after a crash.
    process: Option<Producer<W::Machine>>,
    /// The last sequence number. No other producer uses the same numbers.
    sequence: u64,
    /// The writes that a new process repeats, each with its output as text.
    rows: BTreeMap<u64, (Command<W>, Option<String>)>,
    has_written: bool,
}

impl<W: Workload> SimulatedProducer<W> {
    pub(super) fn new(number: u64, run: &Arc<Run<W>>) -> SimulatedProducer<W> {
        SimulatedProducer {
            number,
            run: run.clone(),
            chance: Chance::stream(run.seed, "producer", number),
            process: None,
            sequence: number << 32,
            rows: BTreeMap::new(),
            has_written: false,
        }
    }

    /// Writes a command, and repeats it until the cluster responds. Returns its sequence number, and its
    /// outcome, which is `Unknown` only if a command has erased the output, or if the run has long ended. A
    /// full outbox can refuse a write for good, because a simulation delivers no events.
    pub(super) async fn write(&mut self, command: Command<W>) -> (u64, OutcomeOf<W>) {
        self.sequence += 1 + self.chance.below(3);
        self.rows.insert(self.sequence, (command, None));
        let mut ends_at: Option<Time> = None;
        loop {
            let now: Time = self.run.runtime.now();
            if self.run.is_ending.load(Ordering::Relaxed)
                && now > *ends_at.get_or_insert(now.after(ANSWER_TIMEOUT))
            {
                return (self.sequence, Outcome::Unknown);
            }
            let first = if self.process.is_some() { self.sequence } else { 0 };
            let process = self.process().await;
            if let Ok(outcome) = self.write_rows(process, first).await
                && !self.chance.once_in(4)
            {
                if matches!(outcome, Outcome::Failed) || self.chance.once_in(4) {
                    self.rows.clear();
                }
                return (self.sequence, outcome);
            }
            self.process = None;
            self.run.monitor.note(coverage::PRODUCER_CRASHES);
        }
    }

    /// Writes all rows from this number on, and returns the outcome of the last one. Fails if the process
    /// crashes.
    async fn write_rows(
        &mut self,
        process: Producer<W::Machine>,
        first: u64,
    ) -> Result<OutcomeOf<W>, Crashed> {
        let mut last = Outcome::Failed;
        let rows: Vec<_> =
            self.rows.range(first..).map(|(id, (command, _))| (*id, command.clone())).collect();
        for (sequence, command) in rows {
            // Most processes live longer than a write takes.
            let lifetime = if self.chance.once_in(8) { self.chance.millis(0, 500) } else { ANSWER_TIMEOUT };
            let result = self.write_row(process.clone(), sequence, command, lifetime).await;
            last = match result.ok_or(Crashed)? {
                Ok(output) => Outcome::Written(output),
                Err(ClientError::Refused(_)) => Outcome::Failed,
                Err(ClientError::AnswerGone) if self.run.has_erased_outputs() => {
                    last = Outcome::Unknown;
                    continue;
                }
                Err(error @ (ClientError::AnswerGone | ClientError::Forgotten)) => {
                    let what = format!("the output of write {sequence} is gone: {error}");
                    self.run.monitor.fail(EXACTLY_ONCE, what);
                    return Err(Crashed);
                }
                Err(_) => return Err(Crashed),
            };
            self.has_written |= matches!(last, Outcome::Written(_));
            let output = format!("{last:?}");
            let earlier =
                self.rows.get_mut(&sequence).and_then(|(_, earlier)| earlier.replace(output.clone()));
            if earlier.as_ref().is_some_and(|earlier| *earlier != output) {
                let what = format!("write {sequence} returned {earlier:?}, and then {output}");
                self.run.monitor.fail(EXACTLY_ONCE, what);
            }
        }
        Ok(last)
    }

    /// Sends a write. Returns `None` if the process crashes before it receives the reply. Its requests can
    /// still arrive after the crash.
    async fn write_row(
        &mut self,
        process: Producer<W::Machine>,
        sequence: u64,
        command: Command<W>,
        lifetime: Duration,
    ) -> Option<Result<Output<W>, ClientError>> {
        let (reply, result) = oneshot::channel();
        let work = async move {
            // The receiver is gone after a crash.
            let _ = reply.send(process.write_as(sequence, command).await);
        };
        self.run.runtime.spawn("producer", Affinity::Any, Box::pin(work));
        timeout(&*self.run.runtime, lifetime, result).await?.ok()
    }

    /// Returns the current process, or starts a new one.
    async fn process(&mut self) -> Producer<W::Machine> {
        loop {
            if let Some(process) = &self.process {
                return process.clone();
            }
            let config = ClientConfig::default().with_deadline(Duration::from_secs(20));
            let (runtime, connections) = (self.run.runtime.clone(), connections(&self.run, &Arc::default()));
            let opened = Client::open_named_with(runtime, connections, self.number.to_string(), config).await;
            if self.has_written && opened.as_ref().is_ok_and(|process| !process.is_resumed()) {
                let what = format!("the cluster has forgotten the writes of client {}", self.number);
                self.run.monitor.fail(EXACTLY_ONCE, what);
            }
            self.process = opened.ok();
        }
    }
}
