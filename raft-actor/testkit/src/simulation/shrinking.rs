//! Finds the faults that a failure needs.

use super::{Failure, Report};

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
