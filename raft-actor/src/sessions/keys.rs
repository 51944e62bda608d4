//! The idempotency keys, with the outputs of their writes.
//!
//! Whether a write is applied depends only on the keys that have not expired. It never depends on the size of
//! an output, which can differ between builds.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    config::Config,
    error::SessionError,
    types::{ClusterTime, ShardId},
};

/// The default limits for all keys and for those of one user. Each shard has the same ones, because all
/// writes can go to one shard.
const LIMITS_DEFAULT: (u64, u64) = (500_000, 10_000);

/// Outputs up to this size stay as long as their key. Larger ones share a budget.
const SMALL_BYTES: usize = 128;
const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// How many expired keys an entry removes, so that none pauses for a whole table.
const REMOVALS_PER_ENTRY: usize = 64;

pub(crate) type KeyId = [u8; 16];
type User = [u8; 8];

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
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct KeyUse {
    id: KeyId,
    user: User,
    fingerprint: [u8; 8],
    lifetime: Duration,
    keys_max: u64,
    user_keys_max: u64,
}

impl KeyUse {
    /// With a shard, both hashes cover it. So a claim admits no retry that another shard would apply again.
    pub(crate) fn new(request: KeyedRequest, config: &Config, shard: Option<ShardId>) -> KeyUse {
        let (keys_max, user_keys_max) = LIMITS_DEFAULT;
        let user_keys_max = config.idempotency_user_keys_max.unwrap_or(user_keys_max);
        let shard = shard.map_or(0, |it| u64::from(it.0));
        KeyUse {
            id: request.key,
            user: request.user.unwrap_or_default(),
            fingerprint: request.fingerprint.wrapping_add(shard << 48 | shard).to_be_bytes(),
            lifetime: config.key_lifetime(),
            keys_max: config.idempotency_keys_max.unwrap_or(keys_max),
            user_keys_max: request.user.map_or(u64::MAX, |_| user_keys_max),
        }
    }

    /// Doubles the limits, so that a shard which its own writes have filled still takes the claims of others.
    pub(crate) fn for_claim(self) -> KeyUse {
        let [keys_max, user_keys_max] = [self.keys_max, self.user_keys_max].map(|max| max.saturating_mul(2));
        KeyUse { keys_max, user_keys_max, ..self }
    }
}

/// The key of an entry, with the rules of release 0.1.4 or with today's.
#[derive(Clone, Copy)]
pub(crate) enum LoggedKey {
    First(KeyUse),
    Second(KeyUse),
}

impl LoggedKey {
    pub(crate) fn key(&self) -> &KeyUse {
        let (LoggedKey::First(key) | LoggedKey::Second(key)) = self;
        key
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

/// The expiry, the key, the user, the fingerprint, and then the output. Snapshots and databases contain these
/// bytes, and they sort by expiry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Receipt(Arc<[u8]>);

impl Receipt {
    pub(super) const HEAD_BYTES: usize = 40;

    pub(super) fn of(bytes: &[u8]) -> Option<Receipt> {
        (bytes.len() >= Receipt::HEAD_BYTES).then(|| Receipt(bytes.into()))
    }

    fn field<const N: usize>(&self, start: usize) -> [u8; N] {
        *self.0[start..].first_chunk().expect("a receipt has a whole head")
    }

    pub(super) fn expires(&self) -> ClusterTime {
        ClusterTime(u64::from_be_bytes(self.field(0)))
    }

    pub(super) fn id(&self) -> KeyId {
        self.field(8)
    }

    fn user(&self) -> User {
        self.field(24)
    }

    fn fingerprint(&self) -> [u8; 8] {
        self.field(32)
    }

    pub(super) fn output(&self) -> &[u8] {
        &self.0[Receipt::HEAD_BYTES..]
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Receipt {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyTable {
    pub(super) receipts: BTreeSet<Receipt>,
    expiries: BTreeMap<KeyId, ClusterTime>,
    per_user: BTreeMap<User, u64>,
    /// The receipts whose outputs are not small, and the size of these outputs.
    large: BTreeSet<Receipt>,
    large_bytes: u64,
    /// The keys that the current batch has changed. Can contain duplicates.
    pub(super) changed: Vec<KeyId>,
}

impl KeyTable {
    /// Returns a copy that can only be written to a snapshot.
    pub(super) fn without_indexes(&self) -> KeyTable {
        KeyTable { receipts: self.receipts.clone(), ..KeyTable::default() }
    }

    pub(super) fn get(&self, id: KeyId) -> Option<&Receipt> {
        let mut start = [0; 24];
        start[..8].copy_from_slice(&self.expiries.get(&id)?.0.to_be_bytes());
        start[8..].copy_from_slice(&id);
        self.receipts.range::<[u8], _>((Bound::Included(&start[..]), Bound::Unbounded)).next()
    }

    /// Returns whether the key is new. Otherwise, the receipt replaces the earlier one.
    pub(super) fn insert(&mut self, receipt: Receipt) -> bool {
        let earlier = self.get(receipt.id()).cloned();
        earlier.iter().for_each(|earlier| self.remove(earlier));
        self.expiries.insert(receipt.id(), receipt.expires());
        *self.per_user.entry(receipt.user()).or_default() += 1;
        if receipt.output().len() > SMALL_BYTES {
            self.large_bytes += receipt.output().len() as u64;
            self.large.insert(receipt.clone());
        }
        self.changed.push(receipt.id());
        self.receipts.insert(receipt);
        earlier.is_none()
    }

    fn remove(&mut self, receipt: &Receipt) {
        self.expiries.remove(&receipt.id());
        if let Entry::Occupied(mut count) = self.per_user.entry(receipt.user()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if self.large.remove(receipt) {
            self.large_bytes -= receipt.output().len() as u64;
        }
        self.changed.push(receipt.id());
        self.receipts.remove(receipt);
    }

    /// Removes a claim. A fingerprint covers the shard of its write, so no applied write here has the same.
    pub(super) fn release(&mut self, key: &KeyUse) {
        if let Some(claim) = self.get(key.id).filter(|it| it.fingerprint() == key.fingerprint).cloned() {
            self.remove(&claim);
        }
    }

    /// Removes a key if it has this expiry, and otherwise returns it. The expiry identifies one write, so
    /// the key stays while the next write would get the same one.
    pub(super) fn forget(&mut self, now: ClusterTime, key: &KeyUse, expires: ClusterTime) -> Option<Receipt> {
        let receipt = self.get(key.id)?.clone();
        if receipt.expires() != expires || now.after(key.lifetime) == expires {
            return Some(receipt);
        }
        self.remove(&receipt);
        None
    }

    /// Called for each entry.
    #[inline]
    pub(super) fn expire(&mut self, now: ClusterTime) {
        if !self.receipts.is_empty() {
            let _ = (0..REMOVALS_PER_ENTRY).all(|_| self.remove_expired(now));
        }
    }

    /// Removes one expired key, if there is one.
    pub(super) fn remove_expired(&mut self, now: ClusterTime) -> bool {
        let first = self.receipts.first().filter(|it| it.expires() < now).cloned();
        first.inspect(|receipt| self.remove(receipt)).is_some()
    }

    /// Returns the stored output of a key, or `None` if the key is new, and there is room for it.
    pub(super) fn earlier(
        &mut self,
        now: ClusterTime,
        logged: &LoggedKey,
    ) -> Result<Option<&[u8]>, SessionError> {
        let key = logged.key();
        if self.expiries.get(&key.id).is_some_and(|expires| *expires >= now) {
            let receipt = self.get(key.id).filter(|it| logged.repeats(it.fingerprint()));
            return receipt.map(|it| Some(it.output())).ok_or(SessionError::KeyReused);
        }
        loop {
            let refusal = match self.per_user.get(&key.user).copied().unwrap_or(0) {
                count if count >= key.user_keys_max => SessionError::TooManyKeysOfUser,
                _ if self.receipts.len() as u64 >= key.keys_max => SessionError::TooManyKeys,
                _ => return Ok(None),
            };
            if !self.remove_expired(now) {
                return Err(refusal);
            }
        }
    }

    /// Stores a key. If the large outputs exceed `budget`, drops the oldest ones.
    pub(super) fn record(&mut self, now: ClusterTime, key: &KeyUse, output: &[u8], budget: u64) {
        let expires = now.after(key.lifetime).0.to_be_bytes();
        let output = if output.len() <= OUTPUT_BYTES_MAX { output } else { &[] };
        // A retry renews a claim. The first fingerprint stays, as in the shard of the write.
        let first = self.get(key.id).filter(|it| it.expires() >= now);
        let fingerprint = first.map_or(key.fingerprint, Receipt::fingerprint);
        self.insert(Receipt([&expires[..], &key.id, &key.user, &fingerprint, output].concat().into()));
        // A key that outlives this one is from before a reduction of the lifetime.
        let later = now.after(key.lifetime).0.saturating_add(1).to_be_bytes();
        let later = (Bound::Included(&later[..]), Bound::Unbounded);
        while self.large_bytes > budget
            && let Some(oldest) = self.large.range::<[u8], _>(later).next().or(self.large.first()).cloned()
        {
            self.drop_output(&oldest);
        }
    }

    pub(super) fn drop_output(&mut self, receipt: &Receipt) {
        self.insert(Receipt(receipt.0[..Receipt::HEAD_BYTES].into()));
    }
}
