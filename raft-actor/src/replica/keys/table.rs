//! The table of keys, and the rules by which every replica changes it.
//!
//! Whether a write is applied depends only on the keys that have not expired. It never depends on the size of
//! an output, which can differ between builds.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    time::Duration,
};

use super::{
    KeyId, KeyUse, LoggedKey, User,
    receipts::{Head, Receipt, Receipts, head, unpack},
};
use crate::{error::SessionError, state_machine::note_key_usage, types::ClusterTime};

/// Outputs up to this size stay as long as their key. Larger ones share a budget.
const SMALL_BYTES: usize = 128;
const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// How many expired keys an entry removes, so that none pauses for a whole table.
const REMOVALS_PER_ENTRY: usize = 64;

/// The search for the time at which a limit has room can read the whole table, so it runs at most this often.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyTable {
    pub(crate) receipts: Receipts,
    /// Finds the expiry of a key, with eight bytes for each. See [`index_entry`].
    index: BTreeMap<u32, BTreeSet<u64>>,
    per_user: BTreeMap<User, u64>,
    /// The receipts whose outputs are not small, and the size of these outputs.
    large: BTreeSet<Head>,
    large_bytes: u64,
    /// When each full limit has room again, and until when that holds. Only responses depend on this.
    room_at: BTreeMap<(Option<User>, u64), (ClusterTime, ClusterTime)>,
    pub(crate) changed: Changed,
}

/// What a database must change after the current batch. The lists can contain duplicates.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changed {
    pub(crate) keys: Vec<KeyId>,
    pub(crate) chunks: Vec<Head>,
    /// The database's records in the other format.
    pub(crate) obsolete: Vec<Vec<u8>>,
}

impl PartialEq for KeyTable {
    fn eq(&self, other: &KeyTable) -> bool {
        self.receipts.iter().eq(other.receipts.iter())
    }
}

impl Eq for KeyTable {}

/// Returns the upper half of the expiry, and then the first four bytes of the key with the lower half.
fn index_entry(head: Head) -> (u32, u64) {
    let [upper, lower, key] = [0, 1, 2].map(|it| u32::from_be_bytes(head.as_chunks().0[it]));
    (upper, u64::from(key) << 32 | u64::from(lower))
}

impl KeyTable {
    /// Returns a copy that can only be written to a snapshot.
    pub(crate) fn without_indexes(&self) -> KeyTable {
        KeyTable { receipts: self.receipts.clone(), ..KeyTable::default() }
    }

    pub(crate) fn get(&self, id: KeyId) -> Option<Receipt<'_>> {
        let start = index_entry(head(ClusterTime(0), id)).1;
        self.index.iter().find_map(|(upper, entries)| {
            let mut candidates = entries.range(start..).take_while(|it| *it >> 32 == start >> 32);
            candidates.find_map(|entry| {
                let expires = ClusterTime(u64::from(*upper) << 32 | (entry - start));
                self.receipts.seek(head(expires, id)).filter(|it| it.id() == id)
            })
        })
    }

    /// Returns whether the key is new. Otherwise, the receipt replaces the earlier one.
    pub(crate) fn insert(&mut self, receipt: Receipt<'_>) -> bool {
        let earlier = self.get(receipt.id()).map(Receipt::head);
        earlier.into_iter().for_each(|earlier| self.remove(earlier));
        self.receipts.set(receipt.head(), Some(receipt), &mut self.changed.chunks);
        self.changed.keys.push(receipt.id());
        self.add_to_indexes(receipt);
        earlier.is_none()
    }

    /// Appends a chunk from a database. Returns `None` unless it is well-formed, and has only later keys.
    pub(crate) fn append_chunk(&mut self, name: Head, chunk: &[u8]) -> Option<()> {
        let is_sorted = unpack(chunk).is_sorted_by(|a, b| a.0.head() < b.0.head());
        let is_whole = unpack(chunk).next()?.0.head() == name && unpack(chunk).last()?.1 == chunk.len();
        (is_sorted && is_whole && self.receipts.seek(name).is_none()).then_some(())?;
        self.receipts.chunks.insert(name, chunk.into());
        unpack(chunk).try_for_each(|(receipt, _)| {
            self.get(receipt.id()).is_none_or(|it| it == receipt).then_some(())?;
            self.receipts.count += 1;
            self.add_to_indexes(receipt);
            Some(())
        })
    }

    fn add_to_indexes(&mut self, receipt: Receipt<'_>) {
        let (upper, entry) = index_entry(receipt.head());
        self.index.entry(upper).or_default().insert(entry);
        *self.per_user.entry(receipt.user()).or_default() += 1;
        if receipt.output().len() > SMALL_BYTES {
            self.large_bytes += receipt.output().len() as u64;
            self.large.insert(receipt.head());
        }
    }

    fn remove(&mut self, mut head: Head) {
        let receipt = self.receipts.seek(head).expect("the caller has found the receipt");
        if let Entry::Occupied(mut count) = self.per_user.entry(receipt.user()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if self.large.remove(&head) {
            self.large_bytes -= receipt.output().len() as u64;
        }
        self.changed.keys.push(receipt.id());
        self.receipts.set(head, None, &mut self.changed.chunks);
        // Keys with the same expiry and the same first bytes share an entry.
        let (upper, entry) = index_entry(head);
        head[12..].fill(0);
        if self.receipts.seek(head).is_none_or(|it| index_entry(it.head()) != (upper, entry))
            && let Entry::Occupied(mut entries) = self.index.entry(upper)
        {
            entries.get_mut().remove(&entry);
            if entries.get().is_empty() {
                entries.remove();
            }
        }
    }

    /// Removes a claim. A fingerprint covers the shard of its write, so no applied write here has the same.
    pub(crate) fn release(&mut self, key: &KeyUse) {
        if let Some(claim) = self.get(key.id).filter(|it| it.fingerprint() == key.fingerprint) {
            self.remove(claim.head());
        }
    }

    /// Removes a key if it has this expiry, and otherwise returns it. The expiry identifies one write, so
    /// the key stays while the next write would get the same one.
    pub(crate) fn forget(
        &mut self,
        now: ClusterTime,
        key: &KeyUse,
        expires: ClusterTime,
    ) -> Option<Receipt<'_>> {
        if self.get(key.id)?.expires() == expires && now.after(key.lifetime) != expires {
            self.remove(head(expires, key.id));
        }
        self.get(key.id)
    }

    /// Called for each entry.
    #[inline]
    pub(crate) fn expire(&mut self, now: ClusterTime) {
        if self.receipts.count > 0 {
            let _ = (0..REMOVALS_PER_ENTRY).all(|_| self.remove_expired(now));
        }
    }

    /// Removes one expired key, if there is one.
    pub(crate) fn remove_expired(&mut self, now: ClusterTime) -> bool {
        let first = self.receipts.first().filter(|it| *it < head(now, [0; _]));
        first.inspect(|first| self.remove(*first)).is_some()
    }

    /// Returns the number of all keys, and of those of the user.
    fn counts(&self, key: &KeyUse) -> [u64; 2] {
        [self.receipts.count as u64, self.per_user.get(&key.user).copied().unwrap_or(0)]
    }

    /// Returns the stored output of a key, or `None` if the key is new, and there is room for it.
    pub(crate) fn earlier(
        &mut self,
        now: ClusterTime,
        logged: &LoggedKey,
    ) -> Result<Option<&[u8]>, SessionError> {
        let key = logged.key();
        if self.get(key.id).is_some_and(|it| it.expires() >= now) {
            let receipt = self.get(key.id).filter(|it| logged.repeats(it.fingerprint()));
            return receipt.map(|it| Some(it.output())).ok_or(SessionError::KeyReused);
        }
        loop {
            let [all, of_user] = self.counts(key);
            let result = match () {
                () if of_user >= key.user_keys_max => Err(SessionError::TooManyKeysOfUser),
                () if all >= key.keys_max => Err(SessionError::TooManyKeys),
                () => Ok(None),
            };
            // After a pause, most keys can be expired ones that wait for their removal.
            if self.receipts.first().is_none_or(|first| first >= head(now, [0; _])) {
                note_key_usage([(all + 1, key.keys_max), (of_user + 1, key.user_keys_max)]);
                return result;
            }
            if result.is_ok() {
                return result;
            }
            self.remove_expired(now);
        }
    }

    /// Returns how long it takes until enough keys have expired to make room for this one.
    pub(crate) fn time_until_room(&mut self, now: ClusterTime, key: &KeyUse) -> Duration {
        self.room_at.retain(|_, (_, until)| *until > now);
        let limits = [(None, key.keys_max), (Some(key.user), key.user_keys_max)];
        let times = limits.into_iter().zip(self.counts(key)).filter_map(|((user, limit), count)| {
            let surplus = count.checked_sub(limit)? as usize;
            let search = || {
                let mut counted = self.receipts.iter().filter(|it| user.is_none_or(|user| it.user() == user));
                let at = counted.nth(surplus).map_or(now, Receipt::expires).after(Duration::from_millis(1));
                // A user at the limit gets no further keys, but the reserve of the table does.
                (at, now.after(SEARCH_INTERVAL).max(user.map_or(now, |_| at)))
            };
            Some(self.room_at.entry((user, limit)).or_insert_with(search).0)
        });
        times.max().map_or(Duration::ZERO, |at| at.since(now))
    }

    /// Stores a key. If the large outputs exceed `budget`, drops the oldest ones.
    pub(crate) fn record(&mut self, now: ClusterTime, key: &KeyUse, output: &[u8], budget: u64) {
        let expires = now.after(key.lifetime);
        let output = if output.len() <= OUTPUT_BYTES_MAX { output } else { &[] };
        // A retry renews a claim. The first fingerprint stays, as in the shard of the write.
        let first = self.get(key.id).filter(|it| it.expires() >= now);
        let fingerprint = first.map_or(key.fingerprint, Receipt::fingerprint);
        let bytes = [&head(expires, key.id)[..], &key.user, &fingerprint, output].concat();
        self.insert(Receipt::of(&bytes).expect("the fields have their sizes"));
        // A key that outlives this one is from before a reduction of the lifetime.
        let later = head(ClusterTime(expires.0.saturating_add(1)), [0; _]);
        while self.large_bytes > budget
            && let Some(oldest) = self.large.range(later..).next().or(self.large.first())
        {
            self.drop_output(*oldest);
        }
    }

    pub(crate) fn drop_output(&mut self, head: Head) {
        let bytes = self.receipts.seek(head).expect("the caller has found the receipt").without_output();
        self.insert(Receipt::of(&bytes).expect("the fields have their sizes"));
    }
}
