//! The table of keys, and the rules by which every replica changes it.
//!
//! Whether a write is applied depends only on the keys that have not expired. It never depends on the size of
//! an output, which can differ between builds.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Bound,
    time::Duration,
};

use super::{
    KeyId, KeyUse, LoggedKey, User,
    chunks::Chunks,
    index::{Index, index_entry},
    receipts::{Found, Head, Receipt, expiry, head, unpack},
};
use crate::{
    model::{error::SessionError, types::ClusterTime},
    state::state_machine::note_key_usage,
};

const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// The budget for large outputs on disk.
const LARGE_BYTES_ON_DISK: u64 = 1 << 30;

/// About how many expired keys an entry removes, so that none pauses for a whole table.
const REMOVALS_PER_ENTRY: usize = 64;

/// The search for the time at which a limit has room can read the whole table, so it runs at most this often.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// How many chunks that search reads from disk.
const SEARCH_CHUNKS_MAX: usize = 512;

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyTable {
    pub(crate) chunks: Chunks,
    pub(super) index: Index,
    pub(super) per_user: BTreeMap<User, u64>,
    /// When each full limit has room again, and until when that holds. Only responses depend on this.
    pub(super) room_at: BTreeMap<(Option<User>, u64), (ClusterTime, ClusterTime)>,
    pub(super) changed: Changed,
}

/// What a database must change after the current batch, besides the chunks.
#[derive(Clone, Debug, Default)]
pub(super) struct Changed {
    /// Can contain duplicates.
    pub(super) keys: Vec<KeyId>,
    /// The database's records in the other format.
    pub(super) obsolete: Vec<Vec<u8>>,
}

/// Keys on disk can't be read between batches, so only their number counts.
impl PartialEq for KeyTable {
    fn eq(&self, other: &KeyTable) -> bool {
        let (own, other) = (&self.chunks, &other.chunks);
        own.count == other.count && (own.is_on_disk || other.is_on_disk || own.iter().eq(other.iter()))
    }
}

impl Eq for KeyTable {}

impl KeyTable {
    /// Returns a copy that can only be written to a snapshot.
    pub(crate) fn without_indexes(&self) -> KeyTable {
        KeyTable { chunks: self.chunks.for_snapshot(), ..KeyTable::default() }
    }

    pub(super) fn get(&self, id: KeyId) -> Option<Found> {
        self.index.find(id, |expires| self.chunks.get(head(expires, id)))
    }

    /// Adds a key that the table lacks.
    pub(super) fn insert(&mut self, receipt: Receipt<'_>) {
        self.chunks.set(receipt.head(), Some(receipt));
        self.index.insert(receipt.head());
        self.note(receipt, 1);
    }

    /// Notes that a receipt has come, gone or changed.
    fn note(&mut self, receipt: Receipt<'_>, added: i64) {
        self.count_for(receipt.user(), added);
        if !self.chunks.is_on_disk {
            self.changed.keys.push(receipt.id());
        }
    }

    pub(super) fn count_for(&mut self, user: User, added: i64) {
        let mut count = match self.per_user.entry(user) {
            Entry::Occupied(count) => count,
            vacant => vacant.insert_entry(0),
        };
        *count.get_mut() = count.get().saturating_add_signed(added);
        if *count.get() == 0 {
            count.remove();
        }
    }

    fn remove(&mut self, receipt: Receipt<'_>) {
        let mut head: Head = receipt.head();
        self.chunks.set(head, None);
        self.note(receipt, -1);
        // Keys with the same expiry and the same first bytes share an entry.
        head[12..].fill(0);
        if self.chunks.seek(head).is_none_or(|it| index_entry(it.receipt().head()) != index_entry(head)) {
            self.index.remove(head);
        }
    }

    /// Removes a claim. A fingerprint covers the shard of its write, so no applied write here has the same.
    pub(crate) fn release(&mut self, key: &KeyUse) {
        if let Some(claim) = self.get(key.id).filter(|it| it.receipt().fingerprint() == key.fingerprint) {
            self.remove(claim.receipt());
        }
    }

    /// Removes a key if it has this expiry, and otherwise returns it. The expiry identifies one write, so
    /// the key stays while the next write would get the same one.
    pub(super) fn forget(&mut self, now: ClusterTime, key: &KeyUse, expires: ClusterTime) -> Option<Found> {
        let found: Found = self.get(key.id)?;
        if found.receipt().expires() == expires && now.after(key.lifetime) != expires {
            self.remove(found.receipt());
            return None;
        }
        Some(found)
    }

    #[inline]
    fn has_expired_keys(&self, now: ClusterTime) -> bool {
        self.chunks.first().is_some_and(|first| expiry(first) < now)
    }

    /// Called for each entry.
    #[inline]
    pub(crate) fn expire(&mut self, now: ClusterTime) {
        let mut removed: usize = 0;
        while removed < REMOVALS_PER_ENTRY && self.has_expired_keys(now) {
            removed += self.remove_expired(now);
        }
    }

    /// Does the same for a table in memory that gets no entries. Returns the number of its keys.
    pub(crate) fn expire_between_entries(&mut self, now: ClusterTime) -> u64 {
        if self.has_expired_keys(now) {
            self.expire(now);
            self.end_batch();
        }
        self.chunks.count
    }

    /// Removes the expired keys of the first chunk, and returns their number.
    fn remove_expired(&mut self, now: ClusterTime) -> usize {
        let Some(name) = self.chunks.first() else { return 0 };
        let (chunk, mut removed, mut end) = (self.chunks.read(name), 0, 0);
        for (receipt, offset) in unpack(&chunk).take_while(|it| it.0.expires() < now) {
            self.note(receipt, -1);
            (removed, end) = (removed + 1, offset);
        }
        self.chunks.replace(Some(name), &chunk[end..]);
        self.sweep_index(now, removed);
        removed
    }

    fn sweep_index(&mut self, now: ClusterTime, keys: usize) {
        let first: ClusterTime = self.chunks.first().map_or(now, expiry);
        self.index.sweep(keys, first);
    }

    /// Returns the number of all keys, and of those of the user.
    fn counts(&self, key: &KeyUse) -> [u64; 2] {
        [self.chunks.count, self.per_user.get(&key.user).copied().unwrap_or(0)]
    }

    /// Returns the stored receipt of a key, or `None` if the key is new, and there is room for it.
    pub(super) fn earlier(
        &mut self,
        now: ClusterTime,
        logged: &LoggedKey,
    ) -> Result<Option<Found>, SessionError> {
        let key = logged.key();
        if let Some(found) = self.get(key.id).filter(|it| it.receipt().expires() >= now) {
            let is_retry: bool = logged.repeats(found.receipt().fingerprint());
            return is_retry.then_some(Some(found)).ok_or(SessionError::KeyReused);
        }
        self.make_room(now, key).map(|()| None)
    }

    /// Fails if there is no room for a new key.
    fn make_room(&mut self, now: ClusterTime, key: &KeyUse) -> Result<(), SessionError> {
        // After a pause, most keys can be expired ones that wait for their removal. Only their chunks know
        // their users.
        while self.counts(key)[1] >= key.user_keys_max && self.has_expired_keys(now) {
            self.remove_expired(now);
        }
        let ([mut all, of_user], is_exact) = (self.counts(key), !self.has_expired_keys(now));
        if all >= key.keys_max && !is_exact {
            all = self.chunks.count_from(head(now, [0; _]));
        }
        let result = match () {
            () if of_user >= key.user_keys_max => Err(SessionError::TooManyKeysOfUser),
            () if all >= key.keys_max => Err(SessionError::TooManyKeys),
            () => Ok(()),
        };
        if is_exact || result.is_err() {
            note_key_usage([(all + 1, key.keys_max), (of_user + 1, key.user_keys_max)]);
        }
        result
    }

    /// Returns whether a key is new, and fits beside the `unapplied` ones of all users and of its own.
    /// Changes no key.
    pub(in crate::state::exactly_once) fn admits(
        &mut self,
        now: ClusterTime,
        key: &KeyUse,
        unapplied: [u64; 2],
    ) -> bool {
        if self.get(key.id).is_some_and(|it| it.receipt().expires() >= now) {
            return false;
        }
        let [mut all, mut of_user] = self.counts(key);
        if all + unapplied[0] >= key.keys_max && self.has_expired_keys(now) {
            all = self.chunks.count_from(head(now, [0; _]));
        }
        let mut expired = self.chunks.names(Bound::Unbounded).take_while(|name| expiry(*name) < now);
        while of_user + unapplied[1] >= key.user_keys_max
            && let Some(chunk) = expired.next().map(|name| self.chunks.read(name))
        {
            of_user -=
                unpack(&chunk).filter(|it| it.0.expires() < now && it.0.user() == key.user).count() as u64;
        }
        all + unapplied[0] < key.keys_max && of_user + unapplied[1] < key.user_keys_max
    }

    /// Stores the key of a write that has run. The leader has checked the limits.
    pub(in crate::state::exactly_once) fn executed(
        &mut self,
        now: ClusterTime,
        key: &KeyUse,
        output: &[u8],
        budget: u64,
    ) {
        _ = self.make_room(now, key);
        self.record(now, key, output, budget);
    }

    /// Returns how long it takes until enough keys have expired to make room for this one.
    pub(crate) fn time_until_room(&mut self, now: ClusterTime, key: &KeyUse) -> Duration {
        self.room_at.retain(|_, (_, until)| *until > now);
        let limits = [(None, key.keys_max), (Some(key.user), key.user_keys_max)];
        let times = limits.into_iter().zip(self.counts(key)).filter_map(|((user, limit), count)| {
            let surplus: u64 = count.checked_sub(limit)?;
            let search = || {
                let last = match user {
                    None => self.chunks.nth(surplus),
                    Some(user) => nth_of_user(&self.chunks, user, surplus),
                };
                let at = last.map_or(now, expiry).after(Duration::from_millis(1));
                // A user at the limit gets no further keys, but the reserve of the table does.
                (at, now.after(SEARCH_INTERVAL).max(user.map_or(now, |_| at)))
            };
            Some(self.room_at.entry((user, limit)).or_insert_with(search).0)
        });
        times.max().map_or(Duration::ZERO, |at| at.since(now))
    }

    /// Stores a key. If the large outputs exceed their budget, drops the oldest ones. `budget` is that for a
    /// table in memory.
    pub(crate) fn record(&mut self, now: ClusterTime, key: &KeyUse, output: &[u8], budget: u64) {
        let expires = now.after(key.lifetime);
        let output = if output.len() <= OUTPUT_BYTES_MAX { output } else { &[] };
        let earlier: Option<Found> = self.get(key.id).inspect(|it| self.remove(it.receipt()));
        // A retry renews a claim. The first fingerprint stays, as in the shard of the write.
        let first = earlier.as_ref().map(Found::receipt).filter(|it| it.expires() >= now);
        let fingerprint = first.map_or(key.fingerprint, Receipt::fingerprint);
        let bytes = [&head(expires, key.id)[..], &key.user, &fingerprint, output].concat();
        self.insert(Receipt::of(&bytes).expect("the fields have their sizes"));
        self.sweep_index(now, 1);
        let budget: u64 = if self.chunks.is_on_disk { LARGE_BYTES_ON_DISK } else { budget };
        // A key that outlives this one is from before a reduction of the lifetime.
        let later = head(ClusterTime(expires.0.saturating_add(1)), [0; _]);
        while self.chunks.large_bytes > budget
            && let Some(oldest) = self.chunks.seek_large(later).or_else(|| self.chunks.seek_large([0; _]))
        {
            self.drop_output(oldest.receipt());
        }
    }

    fn drop_output(&mut self, receipt: Receipt<'_>) {
        self.chunks.set(receipt.head(), Receipt::of(&receipt.without_output()));
        self.chunks.merge(receipt.head());
        self.note(receipt, 0);
    }

    /// Reads all chunks, and drops the outputs that pass the test.
    pub(crate) fn erase(&mut self, now: ClusterTime, is_erased: &dyn Fn(&[u8]) -> bool) {
        // Other entries remove only a few, and the hashes of an erased user may be among the rest.
        while self.has_expired_keys(now) {
            self.remove_expired(now);
        }
        let mut next: Option<Head> = self.chunks.first();
        while let Some(name) = next {
            let chunk = self.chunks.read(name);
            unpack(&chunk).filter(|it| is_erased(it.0.output())).for_each(|it| self.drop_output(it.0));
            next = self.chunks.names(Bound::Excluded(name)).next();
        }
    }
}

/// Returns the head of the user's receipt that follows `skipped` others. On disk, it can be an earlier head.
fn nth_of_user(chunks: &Chunks, user: User, mut skipped: u64) -> Option<Head> {
    for (number, name) in chunks.names(Bound::Unbounded).enumerate() {
        if chunks.is_on_disk && number == SEARCH_CHUNKS_MAX {
            return Some(name);
        }
        for (receipt, _) in unpack(&chunks.read(name)).filter(|it| it.0.user() == user) {
            let Some(rest) = skipped.checked_sub(1) else { return Some(receipt.head()) };
            skipped = rest;
        }
    }
    None
}
