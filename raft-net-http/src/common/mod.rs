//! Helpers that several layers share.

pub(crate) mod body_hash;
pub(crate) mod client_count;
pub(crate) mod close_after;
pub(crate) mod current_request;
pub(crate) mod disk_reserve;
pub(crate) mod failure;
pub(crate) mod file_budget;
pub(crate) mod head;
pub(crate) mod line_queue;
pub(crate) mod log_limit;
pub(crate) mod log_writer;
pub(crate) mod media;
pub(crate) mod next_start;
pub(crate) mod reactor;
pub(crate) mod resolver;
pub(crate) mod stream;
pub(crate) mod temporary;
