//! Recovers a data group of a sharded cluster from a backup.

use raft_actor::{
    backup::{BackupReader, Header, SavedShard},
    types::GroupId,
};
use raft_actor_protocol::internal::{GIVE_UP_PATH, INSTALL_SHARD_PATH, OPEN_SHARD_PATH};

use super::Operator;
use crate::http::ClientError;

/// Small enough for the limits of a server, and for a slow network.
const PART_BYTES: usize = 256 << 10;

impl Operator {
    /// Returns the header that a backup of the sharded cluster would have. Its members show whether a saved
    /// backup belongs to this cluster.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`] except [`ClientError::Unknown`].
    pub fn backup_header(&self) -> Result<Header, ClientError> {
        let path: &str = "/raft/v1/backup?stale=true&header_only=true";
        self.repeat(|| {
            let (node, body) = self.http.open(path, Some("application/octet-stream"), self.timeout)?;
            BackupReader::new(body).map(|backup| backup.header().clone()).map_err(|error| {
                let message: String = format!("cannot read the header of a backup: {error}");
                ClientError::Unavailable { node, message }
            })
        })
    }

    /// Calls [`ShardedNode::give_up_group`](raft_actor::ShardedNode::give_up_group), **which loses the writes
    /// of the group since the last backup**. Use a timeout of minutes: the node waits for `request_timeout`
    /// on each survivor of a group without a leader.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn give_up_group(&self, group: GroupId) -> Result<(), ClientError> {
        self.repeat(|| self.http.supervised().write(GIVE_UP_PATH, &group))
    }

    /// Sends a shard that awaits its data from a backup, or whose data its group has lost. Any other shard
    /// stays as it is. It is safe to repeat the call.
    ///
    /// # Errors
    ///
    /// Every [`ClientError`].
    pub fn restore_shard(&self, saved: &SavedShard) -> Result<(), ClientError> {
        // A part may have arrived although its request has failed, so each attempt begins with the first one.
        let can_repeat = |error: &ClientError| !matches!(error, ClientError::Refused { .. });
        self.repeat_while(can_repeat, || {
            for (number, part) in saved.data.chunks(PART_BYTES).enumerate() {
                let (shard, is_first) = (saved.shard, number == 0);
                self.http
                    .write_bytes(&format!("{INSTALL_SHARD_PATH}?shard={shard}&is_first={is_first}"), part)?;
            }
            self.http.write(OPEN_SHARD_PATH, &(saved.shard, saved.version, saved.checksum()))
        })
    }
}
