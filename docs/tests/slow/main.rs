//! The terminal sessions on the pages. They need Linux with user namespaces, `ip` and `curl`.
//! The tests of the store need root.

mod other_languages;
#[path = "../programs.rs"]
mod programs;
#[path = "../session.rs"]
mod session;
mod store;
mod template_clients;
mod tutorial;
