//! The idempotency keys as the log contains them, and the limits that a node gives them.

mod chunks;
pub(super) mod disk;
mod index;
pub(super) mod receipts;
pub(super) mod stored;
pub(super) mod table;
mod writes;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::{config::Config, types::ShardId};

/// The default limit for all keys, which the shards divide.
const KEYS_MAX: u64 = 4_000_000;

/// The same for a store, which keeps its keys on disk.
const KEYS_ON_DISK_MAX: u64 = 32_000_000;

/// All writes can go to one shard, so each takes half a million keys without its reserve.
const SHARD_KEYS_MIN: u64 = 572_000;

/// A user with fewer keys can use the reserve. A small reserve lowers this, so that it serves several users.
const FEW_KEYS: u64 = 1000;

pub(crate) type KeyId = [u8; 16];
pub(super) type User = [u8; 8];

/// The hashes that identify a request with an idempotency key. This is public only for `raft-net-http`.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct KeyedRequest {
    /// Covers the key and its user.
    pub key: [u8; 16],
    /// `None` for trusted callers, who have no limit of their own.
    pub user: Option<[u8; 8]>,
    /// Two hashes of 32 bits. A retry has at least one of them in common with the first request.
    pub fingerprint: u64,
}

/// A key as the log contains it. It has the limits of the node that has received the request, so that all
/// replicas use the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyUse {
    pub(super) id: KeyId,
    pub(super) user: User,
    fingerprint: [u8; 8],
    lifetime: Duration,
    keys_max: u64,
    user_keys_max: u64,
}

impl KeyUse {
    /// `shard` is that of the write, with the number of all shards. Both hashes cover it, so a claim admits
    /// no retry that another shard would apply again.
    pub(crate) fn new(request: KeyedRequest, config: &Config, shard: Option<(ShardId, u64)>) -> KeyUse {
        let (shard, shards) = shard.map_or((0, 1), |(shard, shards)| (u64::from(shard.0), shards));
        KeyUse {
            id: request.key,
            user: request.user.unwrap_or_default(),
            fingerprint: request.fingerprint.wrapping_add(shard << 48 | shard).to_be_bytes(),
            lifetime: config.key_lifetime(),
            keys_max: config.idempotency_keys_max.unwrap_or((KEYS_MAX / shards).max(SHARD_KEYS_MIN)),
            user_keys_max: request.user.and(config.idempotency_user_keys_max).unwrap_or(u64::MAX),
        }
    }

    /// Replaces the default limit with that for keys on disk.
    pub(crate) fn on_disk(self) -> KeyUse {
        KeyUse { keys_max: KEYS_ON_DISK_MAX, ..self }
    }

    /// Keeps the last eighth for users with few keys.
    pub(crate) fn attempts(self) -> Attempts {
        let reserve: u64 = self.keys_max / 8;
        let user_keys_max = (reserve / 8).clamp(1, FEW_KEYS).min(self.user_keys_max);
        Attempts {
            any_user: KeyUse { keys_max: self.keys_max - reserve, ..self },
            quiet_user: (reserve > 0).then_some(KeyUse { user_keys_max, ..self }),
        }
    }

    /// Doubles the limits, so that a shard which its own writes have filled still takes the claims of others.
    pub(crate) fn for_claim(self) -> KeyUse {
        let [keys_max, user_keys_max] = [self.keys_max, self.user_keys_max].map(|max| max.saturating_mul(2));
        KeyUse { keys_max, user_keys_max, ..self }
    }
}

/// An entry has no field for a reserve. So after a refusal, a second entry with other limits asks for it.
#[derive(Clone, Copy)]
pub(crate) struct Attempts {
    pub(crate) any_user: KeyUse,
    pub(crate) quiet_user: Option<KeyUse>,
}

/// The key of an entry, with the rules of release 0.1.4 or with today's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoggedKey {
    First(KeyUse),
    Second(KeyUse),
}

impl LoggedKey {
    pub(crate) fn key(&self) -> &KeyUse {
        let (LoggedKey::First(key) | LoggedKey::Second(key)) = self;
        key
    }

    /// Returns whether only a user with few keys can add this one, so that it may use a reserve.
    pub(crate) fn is_for_few_keys(&self) -> bool {
        self.key().user_keys_max <= 2 * FEW_KEYS
    }

    pub(crate) fn refuse_if_new(&mut self) {
        let (LoggedKey::First(key) | LoggedKey::Second(key)) = self;
        key.keys_max = 0;
    }

    /// In release 0.1.4, the build that applies a write decides whether to store its key.
    pub(super) fn keeps_retryable_output(&self) -> bool {
        matches!(self, LoggedKey::Second(_))
    }

    /// Every replica applies these rules, so they must never change. All releases compute the same lower
    /// half, so each recognizes the requests of the others.
    fn repeats(&self, stored: [u8; 8]) -> bool {
        let own = self.key().fingerprint;
        match self {
            // In release 0.1.4, the first two bytes name the build.
            LoggedKey::First(_) if stored[..2] == own[..2] => stored == own,
            LoggedKey::First(_) => stored[4..] == own[4..],
            LoggedKey::Second(_) => stored[..4] == own[..4] || stored[4..] == own[4..],
        }
    }
}
