//! The parts of a node that replace those of the framework. `main.rs` puts them together.

pub mod grpc;
pub mod storage;

/// Any error that can cross threads.
pub type AnyError = Box<dyn std::error::Error + Send + Sync>;
