//! After a failure of the state machine, returns to the state before the failed entry.
//!
//! A failed command may have changed any part of the state. So the applier loads the latest snapshot, or the
//! last commit of a database, and replays the log. It handles no message meanwhile, so nobody sees the older
//! state. It drops the later entries, but keeps their clients until the core sends those entries again.

use std::{collections::VecDeque, io, pin::pin, time::Duration};

use tokio::sync::oneshot;

use super::{AnyMachine, Applier, Machine, Stop, skips::Skips, turn::Committed, watchdog::ProgressReader};
use crate::{
    actors::messages::{ToApplier, ToConsensus, ToLogStore},
    codec::guard::guarded,
    core::Input,
    environment::runtime::{actor::Context, mailbox::Addr},
    model::{
        config::Config,
        entry::{Entries, SnapshotMeta},
        error::WriteError,
        membership::decision::{ApplyFailure, Decision},
        types::LogIndex,
    },
    state::state_machine::{Records, StateMachineError, position_in, position_record},
};

/// A shorter replay is not worth a snapshot.
const SLOW_REPLAY: Duration = Duration::from_millis(50);

/// What a rebuild needs in addition to the snapshot storage.
pub(crate) struct Rebuilder {
    log_store: Addr<ToLogStore>,
    read_bytes_max: u64,
    /// The snapshot of the state before the first entry. It is used until the node has stored one.
    initial_state: Vec<u8>,
}

impl Rebuilder {
    pub(crate) fn new(log_store: Addr<ToLogStore>, initial_state: Vec<u8>, config: &Config) -> Rebuilder {
        Rebuilder { log_store, read_bytes_max: config.append_bytes_max, initial_state }
    }
}

/// Serializes a state that has applied no entry. Returns `None` if the state machine has no snapshots.
pub(crate) fn initial_state(machine: &mut dyn AnyMachine) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let written = guarded(|| Ok(machine.snapshot()?.ok_or("no snapshots")?(&mut bytes)?));
    written.ok().map(|()| bytes)
}

impl Applier {
    /// Lets the node continue after a failure that [`Machine::apply`] has recorded.
    pub(crate) fn with_rebuilder(mut self, rebuilder: Option<Rebuilder>) -> Applier {
        if let Some(machine) = &mut self.machine {
            let can_roll_back = !machine.is_durable || machine.state_machine.backend().is_some();
            machine.results.halts = rebuilder.is_some() && can_roll_back;
        }
        self.rebuilder = rebuilder;
        self
    }

    /// Handles an error of [`Machine::run`]. The database can also fail during a rebuild.
    pub(super) async fn recover(
        &mut self,
        error: StateMachineError,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        if self.check_database()? {
            return Ok(());
        }
        match self.halt(error, context).await {
            Err(Stop::Failed(_)) if self.check_database()? => Ok(()),
            halted => halted,
        }
    }

    /// Halts before the failed entry. Stops the node with `error` if that is impossible.
    async fn halt(&mut self, error: StateMachineError, context: &Context<ToApplier>) -> Result<(), Stop> {
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        let is_durable = machine.is_durable;
        let Some(failure) = machine.failure.take().filter(|_| self.rebuilder.is_some()) else {
            return Err(error.into());
        };
        let stored = match is_durable {
            true => {
                let roll_back = |it: &mut Machine| guarded(|| it.state_machine.return_to_last_commit());
                // If the disk has failed, no output of the batch is reliable.
                let Ok(Some(records)) = self.on_worker(context, roll_back).await? else {
                    return Err(error.into());
                };
                Some(position_in(&records)?)
            }
            false => None,
        };
        let index = failure.entry.index;
        let was_slow = self.rebuild(failure, stored, context).await.map_err(|stop| match stop {
            Stop::Failed(why) => Stop::Failed(format!("{error}; the node cannot rebuild its state: {why}")),
            Stop::Shutdown => Stop::Shutdown,
        })?;
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        machine.halted_at = Some(index);
        self.consensus.send(Input::StateRebuilt { was_slow: was_slow && !is_durable }.into());
        self.on_worker(context, |machine| machine.check_conditions(true)).await
    }

    /// `stored` describes the last commit of a database. Returns whether the replay has taken longer than
    /// a snapshot would.
    async fn rebuild(
        &mut self,
        failure: ApplyFailure,
        stored: Option<SnapshotMeta>,
        context: &Context<ToApplier>,
    ) -> Result<bool, Stop> {
        let last = failure.entry.index.previous();
        self.answer_through(last)?;
        let own = &mut self.machine.as_mut().ok_or(Stop::Shutdown)?.results;
        let (results, mismatch) = (std::mem::take(&mut own.recorded), own.mismatch.take());
        self.consensus.send(ToConsensus::Applied { index: last, results, took: Duration::ZERO });
        let (reply, sources) = oneshot::channel();
        self.consensus.send(ToConsensus::ApplyFailed { failure: Box::new(failure), mismatch, reply });
        let (snapshot, skips) =
            self.watchdog.watch(context, pin!(sources)).await.map_err(|_| Stop::Shutdown)?;
        // After a restore or a recovery, only the snapshot has the new index, until the next commit.
        let is_current = |it: &SnapshotMeta| snapshot.as_ref().is_none_or(|latest| latest.last <= it.last);
        let began = context.now();
        let contained = match stored.filter(is_current) {
            Some(contained) => contained,
            None => self.load(snapshot, context).await?,
        };
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        let loaded = context.now();
        machine.batches.clear();
        machine.continue_from(contained, skips);
        self.replay(last, context).await?;
        Ok(context.now().since(loaded) > loaded.since(began).max(SLOW_REPLAY))
    }

    /// Restores the node's own snapshot, or the initial state.
    async fn load(
        &mut self,
        snapshot: Option<SnapshotMeta>,
        context: &Context<ToApplier>,
    ) -> Result<SnapshotMeta, Stop> {
        let storage = snapshot.as_ref().and(self.snapshots.clone()).map(|(storage, _)| storage);
        let snapshot = snapshot.unwrap_or_default();
        let machine = self.machine.as_ref().ok_or(Stop::Shutdown)?;
        let mut in_one_pass = machine.state_machine.machine_type().tries_one_pass(&snapshot);
        loop {
            let reader = match &storage {
                Some(storage) => self.watchdog.watch(context, storage.open(snapshot.id).as_mut()).await?,
                None => Box::new(io::Cursor::new(self.rebuilder()?.initial_state.clone())),
            };
            let mut reader = ProgressReader(reader, self.watchdog.progress.clone());
            let records = Records::from([position_record(&snapshot)]);
            let restore = move |machine: &mut Machine| match in_one_pass {
                true => machine.state_machine.restore_in_one_pass(&records, &mut reader),
                false => machine.state_machine.restore(&records, &mut reader),
            };
            match self.on_worker(context, restore).await? {
                Err(_) if in_one_pass => in_one_pass = false,
                restored => return Ok(restored.map(|()| snapshot)?),
            }
        }
    }

    /// Applies the log through `last` again. The log store reads the next entries meanwhile.
    async fn replay(&mut self, last: LogIndex, context: &Context<ToApplier>) -> Result<(), Stop> {
        let applied = self.machine.as_ref().ok_or(Stop::Shutdown)?.applied.0.index;
        let mut reading = self.read_after(applied, last)?;
        while let Some(read) = reading {
            let entries = self.watchdog.watch(context, pin!(read)).await.map_err(|_| Stop::Shutdown)??;
            let end = entries.last().ok_or("the log storage has returned no entry")?.id.index;
            reading = self.read_after(end, last)?;
            let apply = move |machine: &mut Machine| {
                machine.batches.push_back(Committed { entries, received: 0, is_awaited: false });
                machine.apply(&mut 0, &|| false)
            };
            self.on_worker(context, apply).await??;
        }
        Ok(())
    }

    fn read_after(
        &self,
        previous: LogIndex,
        last: LogIndex,
    ) -> Result<Option<oneshot::Receiver<Result<Entries, String>>>, Stop> {
        let Rebuilder { log_store, read_bytes_max, .. } = self.rebuilder()?;
        Ok((previous < last).then(|| {
            let (reply, entries) = oneshot::channel();
            log_store.send(ToLogStore::Replay {
                first: previous.next(),
                last,
                bytes_max: *read_bytes_max,
                reply,
            });
            entries
        }))
    }

    fn rebuilder(&self) -> Result<&Rebuilder, Stop> {
        self.rebuilder.as_ref().ok_or(Stop::Shutdown)
    }

    /// Answers the clients of the entries through `last`. The others keep waiting.
    pub(super) fn answer_through(&mut self, last: LogIndex) -> Result<(), Stop> {
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        let waiters = self.watchdog.waiters.drain(..).flatten();
        let (applied, later): (VecDeque<_>, VecDeque<_>) = waiters.partition(|it| it.id.index <= last);
        machine.answer([applied].into_iter());
        self.watchdog.waiters.push(later);
        Ok(())
    }

    /// Called after a restore. The snapshot contains the failed entry, and the core sends later ones again.
    pub(super) fn end_halt(&mut self) -> Result<(), Stop> {
        let machine = self.machine.as_mut().ok_or(Stop::Shutdown)?;
        machine.halted_at = None;
        machine.allowances.clear();
        self.watchdog.waiters.drain(..).flatten().for_each(|it| it.waiter.answer(Err(WriteError::Unknown)));
        Ok(())
    }
}

impl Machine {
    pub(super) fn skip(&mut self, decision: Decision) {
        self.halted_at.take_if(|index| *index == decision.subject());
        self.skips.add(decision);
    }

    /// Records what the state contains, after it was replaced.
    pub(super) fn continue_from(&mut self, contained: SnapshotMeta, skips: Vec<Decision>) {
        let SnapshotMeta { last, time, membership, membership_log_id, .. } = contained;
        self.skips = Skips::new(self.state_machine.machine_type(), &membership);
        skips.into_iter().for_each(|decision| self.skips.add(decision));
        self.results.is_state_wrong = false;
        (self.applied, self.membership) = ((last, time), (membership_log_id, membership));
    }
}
