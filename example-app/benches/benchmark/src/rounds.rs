//! Measures the columns of a benchmark in turn, so that other load on the machine affects them alike.

use std::fmt::Display;

use raft_service::tokio::runtime;

use crate::{
    Result,
    table::{self, Base, Figures},
    usage,
};

const STOLEN_PERCENT_MAX: f64 = 10.0;

/// The last attempt of a round counts in any case. The table shows its stolen time.
const ATTEMPTS_MAX: u32 = 3;

#[derive(Clone, Copy)]
pub struct Rounds(pub u32);

impl Rounds {
    /// Prints a column for each variant, and its ratio to the first. Every other round reverses their order.
    pub fn compare<V: Display>(self, variants: &[V], measure: impl AsyncFn(&V) -> Result<Figures>) -> Result {
        self.compare_with_bases(variants, None, measure)
    }

    /// With `base`, also compares rows with each other.
    pub fn compare_with_bases<V: Display>(
        self,
        variants: &[V],
        base: Option<Base>,
        measure: impl AsyncFn(&V) -> Result<Figures>,
    ) -> Result {
        let mut results = vec![Vec::new(); variants.len()];
        for round in 1..=self.0 {
            let mut attempt = 1;
            let columns = loop {
                let (columns, stolen) = run_round(round, variants, &measure)?;
                if stolen <= STOLEN_PERCENT_MAX || attempt == ATTEMPTS_MAX {
                    break columns;
                }
                eprintln!(
                    "repeating round {round}, because the host has stolen {stolen:.0} % of the CPU time"
                );
                attempt += 1;
            };
            results.iter_mut().zip(columns).for_each(|(rounds, figures)| rounds.push(figures));
        }
        if self.0 > 1 {
            println!("Median and range of {} rounds. A ratio compares within a round.\n", self.0);
        }
        table::print(&Vec::from_iter(variants.iter().map(V::to_string)), &results, base);
        Ok(())
    }

    /// Prints a single column.
    pub fn repeat(self, measure: impl AsyncFn() -> Result<Figures>) -> Result {
        self.compare(&["raft-actor"], async |_| measure().await)
    }
}

/// Returns the figures of each variant, and the highest percentage of stolen CPU time.
fn run_round<V: Display>(
    round: u32,
    variants: &[V],
    measure: &impl AsyncFn(&V) -> Result<Figures>,
) -> Result<(Vec<Figures>, f64)> {
    let (mut columns, mut most_stolen) = (vec![Vec::new(); variants.len()], 0.0_f64);
    for turn in 0..variants.len() {
        let index = if round % 2 == 1 { turn } else { variants.len() - 1 - turn };
        let (variant, before) = (&variants[index], usage::stolen_and_total()?);
        // The tasks of the clients end with this runtime, so they can't disturb the next cluster.
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let figures = runtime.block_on(measure(variant));
        let mut figures = figures.map_err(|error| format!("round {round}, {variant}: {error}"))?;
        let after = usage::stolen_and_total()?;
        let stolen = 100.0 * (after.0 - before.0) / (after.1 - before.1);
        figures.push(("Stolen CPU time, %".into(), stolen));
        eprintln!("round {round}, {variant}: {figures:.2?}");
        (columns[index], most_stolen) = (figures, most_stolen.max(stolen));
    }
    Ok((columns, most_stolen))
}
