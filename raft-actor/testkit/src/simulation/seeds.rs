//! Runs seeds, and finds the faults that a failure needs.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use super::{
    Coverage, Failure, NO_PANIC, PlannedFault, Report, coverage, faults::describe, monitor::Monitor,
    workload::stream_seed,
};
use crate::{invariants::Violation, simulator::SimRuntime};
use raft_actor::{internal::panic_message, runtime::Runtime};

/// Runs `simulate` until it ends, panics, or the monitor sees a violation.
pub(super) fn run_seed(
    mut plan: Vec<PlannedFault>,
    seed: u64,
    monitor: &Monitor,
    simulate: impl AsyncFnOnce(&SimRuntime, &[PlannedFault]) -> Result<(), Violation>,
) -> Result<Report, Failure> {
    let mut simulator = SimRuntime::new(stream_seed(seed, "scheduling", 0));
    simulator.forwards_panics = true;
    let run = || simulator.run_until(monitor.until_violation(Box::pin(simulate(&simulator, &plan))));
    let outcome = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        Err(Violation { invariant: NO_PANIC, what: panic_message(&*panic).to_owned() })
    });
    let (at, mut coverage) = (Duration::from_nanos(simulator.now().0), monitor.coverage());
    coverage.note(coverage::RUNS, 1);
    coverage.lasted(at);
    match outcome {
        Ok(()) => Ok(Report { seed, hash: simulator.trace_hash() ^ monitor.hash(), coverage }),
        Err(violation) => {
            plan.retain(|planned| planned.at <= at);
            let selections = monitor.selections();
            plan.iter_mut().for_each(|planned| planned.description = describe(&planned.fault, &selections));
            Err(Failure { seed, at, violation, faults: plan.into(), coverage })
        }
    }
}

/// See [`Simulation::check`](super::Simulation::check).
#[track_caller]
pub(super) fn check(
    seeds: impl IntoIterator<Item = u64>,
    run: impl Fn(u64, Option<&[usize]>) -> Result<Report, Failure>,
) -> Coverage {
    let mut total = Coverage::default();
    for seed in seeds {
        match run(seed, None) {
            Ok(report) => total.add(&report.coverage),
            Err(failure) => panic!("{}", shrink(failure, 20, |seed, faults| run(seed, Some(faults)))),
        }
    }
    total
}

/// See [`Simulation::shrink`](super::Simulation::shrink).
pub(super) fn shrink(
    failure: Failure,
    runs_max: usize,
    replay: impl Fn(u64, &[usize]) -> Result<Report, Failure>,
) -> Failure {
    let mut shortest = failure;
    let mut runs = 0;
    let mut parts = 2;
    while !shortest.faults.is_empty() && runs < runs_max {
        let numbers = shortest.numbers();
        let size = numbers.len().div_ceil(parts).max(1);
        let mut found = None;
        for part in numbers.chunks(size) {
            if runs == runs_max {
                break;
            }
            runs += 1;
            let rest: Vec<usize> = numbers.iter().copied().filter(|number| !part.contains(number)).collect();
            let again = replay(shortest.seed, &rest);
            if let Err(failure) = again
                && failure.violation.invariant == shortest.violation.invariant
            {
                found = Some(failure);
                break;
            }
        }
        match found {
            Some(failure) => {
                shortest = failure;
                parts = parts.saturating_sub(1).max(2);
            }
            None if size == 1 => break,
            None => parts *= 2,
        }
    }
    shortest
}
