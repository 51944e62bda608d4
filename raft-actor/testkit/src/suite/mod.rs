//! Conformance suites for your own implementations of storage, transport and runtime.
//!
//! Call `check_strict` of the part that you replace, and [`power_cuts::check`] for a storage.
//!
//! `check_strict` fails if a method returns `Unsupported`, and names the feature that needs it. To leave a
//! method out on purpose, pass its name in `omitted`, for example `&["LogStorage::erase"]`.

pub mod group_storage;
pub mod log_storage;
mod optional;
pub mod power_cuts;
pub mod runtime;
mod samples;
pub mod snapshot_storage;
pub mod transport;
