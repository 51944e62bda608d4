//! Recovers a data group of a sharded cluster from a backup.

use raft_actor::{backup::SavedShard, types::GroupId};

use super::Operator;
use crate::{
    http::ClientError,
    requests::{GIVE_UP_PATH, INSTALL_SHARD_PATH, OPEN_SHARD_PATH},
};

/// Small enough for the limits of a server, and for a slow network.
const PART_BYTES: usize = 256 << 10;

impl Operator {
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

    /// Sends a shard that awaits its data from a backup. Any other shard stays as it is. It is safe to repeat
    /// the call.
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
