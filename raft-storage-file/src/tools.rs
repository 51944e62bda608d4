//! What the command `raft-storage` does with the directory of a stopped node.

pub mod inspect;
mod read_only_disk;
pub mod repair;
pub mod survivor;
