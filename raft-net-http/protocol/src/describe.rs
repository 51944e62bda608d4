//! The texts that `raftctl` and the dashboard show about a cluster.

pub(crate) mod advice;
pub(crate) mod comparison;
pub(crate) mod health;
pub(crate) mod phrases;
pub(crate) mod printable;
pub mod story;
pub mod summary;
pub mod words;
