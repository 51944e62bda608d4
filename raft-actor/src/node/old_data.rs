//! Keeps the first release out of a log that a later one has continued.

use crate::{
    environment::storage::{LogStorage, StorageError},
    model::entry::{LogState, SnapshotMeta},
};

/// If the node has data in the first layout, keeps older releases from opening its log.
pub(crate) async fn exclude_older_releases(
    log: &mut dyn LogStorage,
    state: &LogState,
    newest: Option<&SnapshotMeta>,
) -> Result<(), StorageError> {
    let has_first_layout = state.memberships.iter().any(|(_, membership)| membership.is_first_layout())
        || newest.is_some_and(|snapshot| snapshot.membership.is_first_layout());
    if has_first_layout { log.exclude_older_releases().await } else { Ok(()) }
}
