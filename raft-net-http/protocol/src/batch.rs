//! The binary format of batches. This module is public only for the server and the client.
//!
//! A body is a sequence of frames. A frame has a head and a length in postcard, and then that many bytes.
//! The content type has the version, so a change to a head needs a new content type.

use std::ops::Range;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The content type of a batch whose items are in postcard.
pub const POSTCARD_BATCH: &str = "application/vnd.raft-actor.batch.v1+postcard";
/// The content type of a batch whose items are in MessagePack.
pub const MESSAGE_PACK_BATCH: &str = "application/vnd.raft-actor.batch.v1+msgpack";

/// The response header with which a route announces that it accepts batches.
pub const BATCHES_HEADER: &str = "raft-batches";

/// The maximum number of writes in a batch.
pub const WRITES_MAX: usize = 256;
/// The maximum number of queries in a batch. It is lower because a node may hold all their results at once.
pub const QUERIES_MAX: usize = 64;

/// The head of a command or a query. Each field replaces a header of a single request.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ItemHead {
    /// `raft-shard`
    pub shard: Option<u32>,
    /// `raft-session`
    pub session: Option<u64>,
    /// `raft-sequence`
    pub sequence: Option<u64>,
    /// `raft-lowest-awaited`
    pub lowest_awaited: Option<u64>,
    /// `raft-consistency`
    pub consistency: Option<String>,
}

/// The head of a result.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResultHead {
    /// The position of the item in the request, from 0.
    pub index: usize,
    /// Whether the frame contains an error, which is always JSON.
    pub is_error: bool,
    /// `raft-leader`
    pub leader: Option<u64>,
}

/// Appends a frame to `body`.
pub fn write_frame(body: &mut Vec<u8>, head: &impl Serialize, content: &[u8]) {
    postcard::to_extend(&(head, content.len()), body).expect("a head has only numbers and text");
    body.extend_from_slice(content);
}

/// Returns the head of the first frame and the position of its content, or `None` if it is incomplete.
///
/// # Errors
///
/// The head is malformed.
pub fn read_frame<H: DeserializeOwned>(body: &[u8]) -> Result<Option<(H, Range<usize>)>, String> {
    match postcard::take_from_bytes::<(H, usize)>(body) {
        Ok(((head, length), rest)) if length <= rest.len() => {
            let start = body.len() - rest.len();
            Ok(Some((head, start..start + length)))
        }
        Ok(_) | Err(postcard::DeserializerError::Decode(postcard::DecodeError::Pop(_))) => Ok(None),
        Err(error) => Err(raft_actor::internal::PostcardError::from(error).to_string()),
    }
}
