//! The terminal sessions on the pages. They need Linux with user namespaces, `ip` and `curl`.

#[path = "../programs.rs"]
mod programs;
#[path = "../session.rs"]
mod session;
mod tutorial;
