//! Computes a checksum of the data, to compare nodes.

use crc_fast::{CrcAlgorithm, Digest};

use super::{Store, StoreError};

impl Store {
    /// Returns a function that computes the checksum of all versions up to a revision, or up to the current
    /// one if it is 0. The function can take seconds, so call it on another thread.
    ///
    /// If two nodes have compacted the same revision, they have the same checksum.
    pub fn hash(&self, revision: i64) -> Result<impl FnOnce() -> u32 + Send + use<>, StoreError> {
        if revision > self.revision {
            return Err(StoreError::FutureRevision);
        }
        if revision != 0 && revision < self.compacted {
            return Err(StoreError::Compacted);
        }
        let last = if revision > 0 { revision } else { self.revision };
        let keys: Vec<_> = self.keys.values().cloned().collect();
        Ok(move || {
            let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
            let versions = keys.iter().flat_map(|versions| versions.iter());
            for kv in versions.filter(|kv| kv.mod_revision <= last) {
                let numbers = [kv.mod_revision, kv.create_revision, kv.version, kv.lease];
                numbers.iter().for_each(|number| digest.update(&number.to_le_bytes()));
                for text in [&kv.key, &kv.value] {
                    digest.update(&(text.len() as u64).to_le_bytes());
                    digest.update(text);
                }
            }
            digest.finalize() as u32
        })
    }
}
