//! The replicated state: the traits that an application implements, and the wrapper that applies each
//! write exactly once.

pub(crate) mod exactly_once;
pub mod sessions;
pub mod state_machine;
