//! Hidden aliases for the flags, settings, subcommands and routes of the first release (0.1.0).
//!
//! Scripts parse their output, so it keeps the field names and the wording of that release.
//! `docs/src/operations/upgrade-first-release.md` lists the replacement of each alias.

mod client;
pub(crate) mod commands;
mod event_printer;
mod event_stream;
mod json;
mod recover;
pub(crate) mod routes;
pub(crate) mod settings;
