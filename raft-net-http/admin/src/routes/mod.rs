//! The handlers, one file per subject. [`Admin::routes`](crate::Admin::routes) mounts them.

pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod compare;
pub(crate) mod events;
pub(crate) mod faults;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod init;
pub(crate) mod leadership;
pub(crate) mod members;
pub mod metrics;
pub(crate) mod outboxes;
pub(crate) mod page;
pub(crate) mod purge;
pub(crate) mod size;
pub(crate) mod skip;
pub(crate) mod snapshots;
pub(crate) mod tables;
