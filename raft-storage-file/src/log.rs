//! The log of a node, and its term and vote. Begin with `file_log`.

pub(crate) mod applied;
pub(crate) mod aside;
pub(crate) mod file_log;
pub(crate) mod frame;
pub(crate) mod frame_index;
pub(crate) mod hard_state;
pub(crate) mod live_files;
mod lost;
pub(crate) mod options;
pub(crate) mod preallocation;
pub(crate) mod read;
pub(crate) mod recovery;
pub(crate) mod segment;
pub(crate) mod store;
pub(crate) mod thread;
