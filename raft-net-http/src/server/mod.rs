//! The HTTP servers of a process: their listeners, their limits and their shutdown.

pub mod connections;
mod exit;
pub mod guard;
mod listen;
pub(crate) mod resources;
pub mod run;
mod signals;
#[cfg(feature = "tls")]
mod tls;
