//! A write to a shard from a handler of the application.

use actix_web::http::header::HeaderMap;
use raft_actor::{ShardId, Sharded, ShardedNode, sessions::SessionOutput, shards::shard_of_command};
use raft_actor_protocol::{ApiError, requests::SHARD_HEADER};

use super::{Failure, SessionHeaders, checked, header, unexpected};

/// The shard of a request, if its header names one.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardHeader(Option<ShardId>);

impl ShardHeader {
    /// Reads the header [`SHARD_HEADER`].
    ///
    /// # Errors
    ///
    /// The header is not a number.
    pub fn read(headers: &HeaderMap) -> Result<ShardHeader, String> {
        Ok(ShardHeader(header(headers, SHARD_HEADER)?.map(ShardId)))
    }
}

/// Does the same as [`submit_in`](super::submit_in) on a sharded node. A write in a session must name the
/// shard of that session, because another shard can have a session with the same id.
///
/// # Errors
///
/// The same JSON errors as the routes of [`ShardApi`](super::ShardApi).
pub async fn submit_sharded<S: Sharded>(
    node: &ShardedNode<S>,
    session: SessionHeaders,
    shard: ShardHeader,
    command: S::Command,
) -> Result<S::Output, Failure> {
    let command: S::Command = checked::<S>(command)?;
    let shard: ShardId = match shard.0 {
        Some(shard) => shard,
        None if session.is_in_session() => return Err(ApiError::shard_required().into()),
        None => {
            let shards: u32 = node.shard_count().await?;
            shard_of_command::<S>(&command, shards)?
        }
    };
    match session.write_with::<S, _>(command, |write| node.write_to(shard, write)).await? {
        SessionOutput::Output(output) => Ok(output),
        other => Err(unexpected(other)),
    }
}
