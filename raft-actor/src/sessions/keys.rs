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

use crate::{config::Config, error::SessionError, state_machine::is_same_request, types::ClusterTime};

const LIFETIME_DEFAULT: Duration = Duration::from_secs(3600);

/// The default limits for all keys and for those of one user: without shards, and in each shard.
const LIMITS_DEFAULT: (u64, u64) = (500_000, 10_000);
const SHARD_LIMITS_DEFAULT: (u64, u64) = (20_000, 1000);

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
    pub(crate) fn new(request: KeyedRequest, config: &Config, is_sharded: bool) -> KeyUse {
        let (keys_max, user_keys_max) = if is_sharded { SHARD_LIMITS_DEFAULT } else { LIMITS_DEFAULT };
        let user_keys_max = config.idempotency_user_keys_max.unwrap_or(user_keys_max);
        KeyUse {
            id: request.key,
            user: request.user.unwrap_or_default(),
            fingerprint: request.fingerprint.to_be_bytes(),
            lifetime: config.idempotency_key_lifetime.unwrap_or(LIFETIME_DEFAULT),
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
    pub(super) fn earlier(&mut self, now: ClusterTime, key: &KeyUse) -> Result<Option<&[u8]>, SessionError> {
        if self.expiries.get(&key.id).is_some_and(|expires| *expires >= now) {
            let receipt = self.get(key.id).filter(|it| is_same_request(it.fingerprint(), key.fingerprint));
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

    /// Stores a key. If the large outputs exceed `budget`, drops those whose keys expire first.
    pub(super) fn record(&mut self, now: ClusterTime, key: &KeyUse, output: &[u8], budget: u64) {
        let expires = now.after(key.lifetime).0.to_be_bytes();
        let output = if output.len() <= OUTPUT_BYTES_MAX { output } else { &[] };
        // A retry renews a claim. The first fingerprint stays, as in the shard of the write.
        let first = self.get(key.id).filter(|it| it.expires() >= now);
        let fingerprint = first.map_or(key.fingerprint, Receipt::fingerprint);
        self.insert(Receipt([&expires[..], &key.id, &key.user, &fingerprint, output].concat().into()));
        while self.large_bytes > budget
            && let Some(oldest) = self.large.first().cloned()
        {
            self.drop_output(&oldest);
        }
    }

    pub(super) fn drop_output(&mut self, receipt: &Receipt) {
        self.insert(Receipt(receipt.0[..Receipt::HEAD_BYTES].into()));
    }
}
