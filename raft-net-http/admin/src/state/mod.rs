//! The state of this process. Nothing here sends an RPC.

mod alarms;
pub(crate) mod client_address;
pub(crate) mod clock;
pub(crate) mod founding;
pub(crate) mod history;
pub(crate) mod local;
pub(crate) mod own_metrics;
pub(crate) mod process;
pub(crate) mod readiness;
pub(crate) mod shared;
pub(crate) mod tables;
