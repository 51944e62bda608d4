//! The texts that `raftctl` and the dashboard show about a cluster.

pub(crate) mod advice;
pub(crate) mod health;
pub mod story;
pub mod summary;
pub mod words;
