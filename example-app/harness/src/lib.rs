//! The code that the tests and benchmarks of several packages share.
//!
//! Depend on this package only by `path`, in `[dev-dependencies]`. Without a version, cargo leaves it out of
//! a published package.

#![allow(missing_docs, reason = "this package is not published")]

#[cfg(feature = "programs")]
pub mod any_program;
#[cfg(feature = "browser")]
pub mod browser;
pub mod corpus;
#[cfg(feature = "programs")]
pub mod example;
pub mod http;
#[cfg(feature = "in-process")]
pub mod in_process;
pub mod mock;
pub mod network;
#[cfg(feature = "pins")]
pub mod pins;
pub mod ports;
pub mod process;
mod processes;
#[cfg(feature = "shapes")]
pub mod shapes;
pub mod small_disk;
pub mod strace;
mod wait;

pub use processes::Processes;
pub use wait::{poll, wait_for, wait_until};
