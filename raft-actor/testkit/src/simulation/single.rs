//! Simulates clusters with one group: their clients, their operator, and the checks of their answers.

mod actions;
mod answers;
mod clients;
mod deadlines;
pub(super) mod misbehaviour;
mod producers;
mod run;
mod spares;
mod state_machine;
mod upgrades;

pub(super) use self::run::run;
