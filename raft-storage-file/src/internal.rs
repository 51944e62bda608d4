//! Items that are public only for `raft-storage` and `raft-service`. Any release can change them.

use std::{path::Path, sync::Arc};

use raft_actor::storage::StorageError;

#[cfg(feature = "tool")]
pub use crate::tools::database::check_database;
pub use crate::tools::stopped::{StoppedGroup, open_stopped};
use crate::{disk::Disk, inspect::Each};

pub fn dump_with_commands(disk: &Arc<dyn Disk>, folder: &Path, each: Each<'_>) -> Result<(), StorageError> {
    crate::inspect::dump_with_commands(disk, folder, each)
}
