//! Items that are public only for the other crates of the framework. Any release can change them.

pub use crate::{
    error::wording::*,
    node::survey::{ReplicaContents, StoredReplica},
    sessions::keys::KeyedRequest,
    state_machine::{
        allowance::Allowance,
        blame::outside_command,
        database::{DatabaseFailure, DatabaseMonitor, DatabaseWork},
        digest::{build_id, build_of, request_fingerprint, request_hash},
        message_pack::command_text,
        named_outbox::outbox_name,
        records::position_in,
    },
    status::problems::*,
};

pub mod joining {
    pub use crate::node::joining::*;
}

pub mod offline {
    pub use crate::offline::*;
}

pub fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    crate::error::panic_message(panic)
}
