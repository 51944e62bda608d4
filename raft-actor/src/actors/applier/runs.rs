//! Executes the [runs](crate::state_machine::execution) of a leader.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use super::{Applier, Machine, Stop};
use crate::{
    actors::messages::{RunFailure, ToApplier, ToConsensus},
    codec::guard::reason_of,
    environment::runtime::{Runtime, SharedRuntime, actor::Context},
    model::{config::Config, types::Time},
    state::state_machine::{
        StateMachineError,
        execution::{Run, RunOrder, RunResult, RunSetup, Unfit},
    },
};

#[derive(Clone, Copy)]
pub(super) struct RunRules {
    entry_bytes_max: usize,
    survives_failures: bool,
}

impl RunRules {
    pub(super) fn new(config: &Config) -> RunRules {
        let entry_bytes_max: usize = config.entry_bytes_max().try_into().unwrap_or(usize::MAX);
        RunRules { entry_bytes_max, survives_failures: config.skip_panics != Some(false) }
    }
}

impl Applier {
    /// Always returns the run to the consensus actor, unless the node stops.
    pub(super) async fn execute(
        &mut self,
        order: RunOrder,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        if !self.is_resting(|| context.now()) {
            self.finish_entries(context).await?;
        }
        if self.check_database()? {
            self.consensus.send(ToConsensus::Executed(Err(RunFailure::Damaged), Duration::ZERO));
            return Ok(());
        }
        let (runtime, rules): (SharedRuntime, RunRules) = (context.runtime().clone(), self.run_rules);
        let work = move |machine: &mut Machine| machine.execute(order, rules, &*runtime);
        let (result, took) = match self.turns {
            Some(_) => work(self.machine.as_mut().ok_or(Stop::Shutdown)?),
            None => self.on_worker(context, work).await?,
        };
        let result: Result<Box<RunResult>, RunFailure> = match result {
            _ if self.check_database()? => Err(RunFailure::Damaged),
            Ok(result) => Ok(Box::new(result)),
            Err(error) => Err(RunFailure::Unfit(error.downcast::<Unfit>()?.0)),
        };
        self.consensus.send(ToConsensus::Executed(result, took));
        Ok(())
    }
}

impl Machine {
    /// Also returns how long the run has taken.
    fn execute(
        &mut self,
        order: RunOrder,
        RunRules { entry_bytes_max, survives_failures }: RunRules,
        runtime: &dyn Runtime,
    ) -> (Result<RunResult, StateMachineError>, Duration) {
        let (began, time): (Time, _) = (runtime.now(), order.time);
        let (date, result) = (runtime.unix_time().as_millis() as u64, RunResult::default());
        let setup =
            RunSetup { is_fresh: order.is_fresh, entry_bytes_max, date, progress: self.progress.shared() };
        let has_taken = |time: Duration| {
            self.progress.set();
            runtime.now().since(began) >= time
        };
        let mut run = Run { order, setup, survives_failures, has_taken: &has_taken, result };
        let _span = tracing::debug_span!("run", after = run.order.after.index.0).entered();
        let batch = AssertUnwindSafe(|| self.state_machine.execute_batch(&mut run));
        let outcome = self.deadline_meter.during(|| catch_unwind(batch));
        let outcome = outcome.unwrap_or_else(|panic| Err(reason_of(Err(panic)).into()));
        self.deadline_meter.note_deadline(run.result.due, time);
        (outcome.map(|()| run.result), runtime.now().since(began))
    }
}
