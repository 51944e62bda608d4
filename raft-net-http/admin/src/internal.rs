//! Items that are public only for `raft-service`. Any release can change them.

pub use crate::state::tables::Tables;
