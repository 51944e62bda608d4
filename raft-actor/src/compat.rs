//! Code that exists for the data, the nodes and the contracts of old releases. Each module has the name and
//! the import rules of the module that it serves.
//!
//! | Module | What it does | Callers |
//! |---|---|---|
//! | `membership::binary` | Adds extensions to the released fields | serde |
//! | [`membership::first_layout`] | Marks the data of 0.1.0 | `core/`: elections, identity, log, snapshots |
//! | [`membership::promotion`] | Encodes promotions, removals and the plan | `membership/`, serde |
//! | [`backup`] | Reads a backup header of 0.1.0 | `Header::decode` |
//! | [`state_machine`] | Recognizes old entries and backups | The applier, `BatchStateMachine::restore` |
//! | [`state_machine::restore_probe`] | Detects a missing `restore` | `lacks_restore_method` |
//! | [`sessions`] | Applies the session rules of 0.1.0 | `Sessions`, `SessionTable::admit` |
//! | [`node`] | Promotes under a leader of 0.1.1, locks out 0.1.0 | `Node::change_membership`, `recover` |
//! | [`shards`] | Sends writes and shards to 0.1.1 | `Router::forward_write`, `Transfer::begin` |

mod backup;
pub(crate) mod membership {
    mod binary;
    pub(crate) mod first_layout;
    pub(crate) mod promotion;
}
pub(crate) mod node;
mod sessions;
pub(crate) mod shards;
pub(crate) mod state_machine;
