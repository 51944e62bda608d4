//! Measures the columns of a benchmark in turn, so that other load on the machine affects them alike.

use std::fmt::Display;

use raft_service::tokio::runtime;

use crate::{
    Result,
    table::{self, Figures},
};

#[derive(Clone, Copy)]
pub struct Rounds(pub u32);

impl Rounds {
    /// Prints a column for each variant, and its ratio to the first. Every other round reverses their order.
    pub fn compare<V: Display>(self, variants: &[V], measure: impl AsyncFn(&V) -> Result<Figures>) -> Result {
        let mut results = vec![Vec::new(); variants.len()];
        for round in 1..=self.0 {
            for turn in 0..variants.len() {
                let index = if round % 2 == 1 { turn } else { variants.len() - 1 - turn };
                let variant = &variants[index];
                // The tasks of the clients end with this runtime, so they can't disturb the next cluster.
                let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
                let figures = runtime.block_on(measure(variant));
                let figures = figures.map_err(|error| format!("round {round}, {variant}: {error}"))?;
                eprintln!("round {round}, {variant}: {figures:.2?}");
                results[index].push(figures);
            }
        }
        if self.0 > 1 {
            println!("Median and range of {} rounds. A ratio compares within a round.\n", self.0);
        }
        table::print(&Vec::from_iter(variants.iter().map(V::to_string)), &results);
        Ok(())
    }

    /// Prints a single column.
    pub fn repeat(self, measure: impl AsyncFn() -> Result<Figures>) -> Result {
        self.compare(&["raft-actor"], async |_| measure().await)
    }
}
