//! The HTTP servers of a process: their listeners, their limits and their shutdown.

mod admission;
mod bind;
pub mod connections;
mod drain;
pub(crate) mod exit;
pub mod guard;
mod hangup;
mod listen;
pub(crate) mod resources;
pub mod run;
mod signals;
mod timeouts;
#[cfg(feature = "tls")]
mod tls;
