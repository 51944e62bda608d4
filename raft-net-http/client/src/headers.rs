//! The request headers of both clients.

use std::hash::{BuildHasher, RandomState};

use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, HeaderValue},
};
use raft_actor::{
    Consistency,
    sessions::SessionId,
    types::{ClusterId, GroupId, ShardId},
};
use raft_actor_protocol::{
    internal::{batch::ItemHead, without_mark},
    requests::{
        CLUSTER_HEADER, CONSISTENCY_HEADER, GROUP_HEADER, IDEMPOTENCY_KEY_HEADER, LOWEST_AWAITED_HEADER,
        SEQUENCE_HEADER, SESSION_HEADER, SHARD_HEADER,
    },
};

#[derive(Clone, Debug, Default)]
pub(crate) struct Headers {
    /// From [`bearer`].
    pub(crate) token: Option<HeaderValue>,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) group: Option<GroupId>,
    pub(crate) shard: Option<ShardId>,
    pub(crate) session: Option<SessionId>,
    pub(crate) sequence: Option<u64>,
    pub(crate) lowest_awaited: Option<u64>,
    pub(crate) consistency: Option<Consistency>,
    /// From [`new_key`].
    pub(crate) key: Option<u128>,
}

impl Headers {
    /// Returns the headers that differ between the items of a batch.
    pub(crate) fn of_item(&self) -> ItemHead {
        ItemHead {
            shard: self.shard.map(|id| id.0),
            session: self.session.map(|id| id.0),
            sequence: self.sequence,
            lowest_awaited: self.lowest_awaited,
            consistency: self
                .consistency
                .filter(|it| *it != Consistency::Linearizable)
                .map(|it| it.to_string()),
        }
    }

    /// Adds the headers that are set. ureq and hyper use the same type of map.
    pub(crate) fn add_to(self, map: &mut HeaderMap) {
        let text = |it: Consistency| it.to_string().try_into().expect("a consistency is printable");
        let headers = [
            (CLUSTER_HEADER, self.cluster.map(|id| id.0.into())),
            (GROUP_HEADER, self.group.map(|id| id.0.into())),
            (SHARD_HEADER, self.shard.map(|id| id.0.into())),
            (SESSION_HEADER, self.session.map(|id| id.0.into())),
            (SEQUENCE_HEADER, self.sequence.map(HeaderValue::from)),
            (LOWEST_AWAITED_HEADER, self.lowest_awaited.map(HeaderValue::from)),
            (CONSISTENCY_HEADER, self.consistency.map(text)),
            (IDEMPOTENCY_KEY_HEADER, self.key.and_then(|key| format!("{key:032x}").try_into().ok())),
        ];
        map.extend(self.token.map(|token| (AUTHORIZATION, token)));
        for (name, value) in headers {
            if let Some(value) = value {
                map.insert(name, value);
            }
        }
    }
}

/// Returns the value of the header `authorization` for a token.
pub(crate) fn bearer(token: &str) -> HeaderValue {
    // `fs::read_to_string` keeps the byte order mark of a file.
    let value = HeaderValue::from_str(&format!("Bearer {}", without_mark(token).trim()));
    // No token contains such characters, so the nodes reject it anyway.
    let mut value = value.unwrap_or_else(|_| HeaderValue::from_static("Bearer not-a-token"));
    // Debug output must not contain the token.
    value.set_sensitive(true);
    value
}

/// Returns a random idempotency key. The system seeds `RandomState`, so processes that start together differ.
pub(crate) fn new_key() -> u128 {
    let state = RandomState::new();
    u128::from(state.hash_one(0)) << 64 | u128::from(state.hash_one(1))
}
