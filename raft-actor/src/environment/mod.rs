//! The traits through which a node reaches time, tasks, disks and other nodes. An application can replace
//! each of them alone, and the simulator replaces all.

pub mod runtime;
pub mod storage;
pub mod transport;
