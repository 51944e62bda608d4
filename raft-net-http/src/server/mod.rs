//! The HTTP servers of a process: their listeners, their limits and their shutdown.

mod admission;
mod bind;
pub(crate) mod connections;
pub(crate) mod drain;
mod embedded;
mod event_streams;
pub(crate) mod exit;
pub mod guard;
mod hangup;
mod listen;
mod other_server;
pub(crate) mod panics;
pub(crate) mod resources;
pub mod run;
mod signals;
mod systemd;
mod timeouts;
#[cfg(feature = "tls")]
mod tls;
mod unchunked;
mod usual_forms;

pub use self::{embedded::Embedded, other_server::OtherServer};
