//! Helpers that several layers share.

pub(crate) mod close_after;
pub(crate) mod failure;
pub(crate) mod log_limit;
pub(crate) mod stream;
