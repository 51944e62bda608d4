//! Hidden aliases for the flags, settings, subcommands and routes of the first release (0.1.0).
//!
//! Scripts parse their output, so it keeps the field names and the wording of that release.
//! `docs/src/operations/upgrade-first-release.md` lists the replacement of each alias.
//!
//! The present code calls this module in `commands.rs`, `Settings::read` and `api::routes`.
//! `store/first_layout` reads the data of that release, because it needs the private fields of the store.

mod client;
pub(crate) mod commands;
mod event_printer;
mod event_stream;
mod json;
mod recover;
pub(crate) mod routes;
pub(crate) mod settings;
