//! Tests what users run: a `Service` in each form of state, as real processes under a supervisor.

#![allow(missing_docs, reason = "this package is not published")]

pub mod app;
mod chain;
mod cluster;
mod erasure;
mod faults;
mod ledger;
mod load;
mod panics;
mod retry;
mod torture;

pub use self::{
    faults::Fault,
    torture::{Plan, interrupt, run},
};

/// An error describes a failed check, or what the machine lacks.
pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
