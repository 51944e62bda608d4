//! The stored keys with their outputs, packed into immutable chunks.
//!
//! A key needs no allocation of its own, and a copy for a snapshot shares all chunks. A chunk has the bytes
//! of a snapshot, and can be one record of a database.

use std::{collections::BTreeMap, sync::Arc};

use super::{KeyId, User};
use crate::types::ClusterTime;

/// A chunk of this size fits into a page of a database. Only the newest ones usually grow beyond it.
const CHUNK_BYTES: usize = 4000;
const SPLIT_BYTES: usize = CHUNK_BYTES / 2 * 3;

/// The expiry and the key of a receipt, by which the receipts are sorted.
pub(crate) type Head = [u8; 24];

pub(super) fn head(expires: ClusterTime, id: KeyId) -> Head {
    let mut head: Head = [0; _];
    head[..8].copy_from_slice(&expires.0.to_be_bytes());
    head[8..].copy_from_slice(&id);
    head
}

/// The expiry, the key, the user, the fingerprint, and then the output. Snapshots and databases contain these
/// bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Receipt<'a>(&'a [u8]);

impl<'a> Receipt<'a> {
    pub(crate) const OUTPUT_START: usize = 40;

    pub(crate) fn of(bytes: &'a [u8]) -> Option<Receipt<'a>> {
        (bytes.len() >= Receipt::OUTPUT_START).then_some(Receipt(bytes))
    }

    fn field<const N: usize>(self, start: usize) -> [u8; N] {
        *self.0[start..].first_chunk().expect("`of` has checked the length")
    }

    pub(crate) fn head(self) -> Head {
        self.field(0)
    }

    pub(crate) fn expires(self) -> ClusterTime {
        ClusterTime(u64::from_be_bytes(self.field(0)))
    }

    pub(crate) fn id(self) -> KeyId {
        self.field(8)
    }

    pub(super) fn user(self) -> User {
        self.field(24)
    }

    pub(super) fn fingerprint(self) -> [u8; 8] {
        self.field(32)
    }

    pub(crate) fn output(self) -> &'a [u8] {
        &self.0[Receipt::OUTPUT_START..]
    }

    pub(super) fn without_output(self) -> [u8; Receipt::OUTPUT_START] {
        self.field(0)
    }

    pub(crate) fn bytes(self) -> &'a [u8] {
        self.0
    }
}

/// Returns each receipt of a chunk with the offset of its end. Stops at malformed bytes.
pub(crate) fn unpack(chunk: &[u8]) -> impl Iterator<Item = (Receipt<'_>, usize)> {
    let mut rest: &[u8] = chunk;
    std::iter::from_fn(move || {
        let (bytes, later) = postcard::take_from_bytes(rest).ok()?;
        rest = later;
        Some((Receipt::of(bytes)?, chunk.len() - later.len()))
    })
}

/// Each chunk is filed under the head of its first receipt. In it, each receipt follows its length.
#[derive(Clone, Debug, Default)]
pub(crate) struct Receipts {
    pub(crate) chunks: BTreeMap<Head, Arc<[u8]>>,
    pub(crate) count: usize,
}

impl Receipts {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Receipt<'_>> {
        self.chunks.values().flat_map(|chunk| unpack(chunk).map(|it| it.0))
    }

    /// Returns the first receipt at or after `head`.
    pub(crate) fn seek(&self, head: Head) -> Option<Receipt<'_>> {
        let chunks = self.chunks.range(self.chunk_for(head)?..);
        chunks.flat_map(|(_, chunk)| unpack(chunk).map(|it| it.0)).find(|it| it.head() >= head)
    }

    #[inline]
    pub(super) fn first(&self) -> Option<Head> {
        self.chunks.first_key_value().map(|it| *it.0)
    }

    fn chunk_for(&self, head: Head) -> Option<Head> {
        self.chunks.range(..=head).next_back().map(|it| *it.0).or_else(|| self.first())
    }

    /// Adds, replaces or removes the receipt with this head. Adds the chunks that change to `changed`.
    pub(super) fn set(&mut self, head: Head, receipt: Option<Receipt<'_>>, changed: &mut Vec<Head>) {
        let name = self.chunk_for(head).inspect(|name| changed.push(*name));
        let old = name.and_then(|name| self.chunks.remove(&name)).unwrap_or_default();
        let (mut start, mut end) = (0, 0);
        for (earlier, offset) in unpack(&old).take_while(|it| it.0.head() <= head) {
            (start, end) = (if earlier.head() == head { end } else { offset }, offset);
        }
        self.count = self.count + usize::from(receipt.is_some()) - usize::from(start < end);
        let mut new = Vec::with_capacity(old.len() + receipt.map_or(0, |it| it.0.len() + 10));
        new.extend_from_slice(&old[..start]);
        if let Some(Receipt(bytes)) = receipt {
            postcard::to_extend(&bytes.len(), &mut new).expect("postcard encodes a number");
            new.extend_from_slice(bytes);
        }
        new.extend_from_slice(&old[end..]);
        let mut rest: &[u8] = &new;
        while let Some((first, first_end)) = unpack(rest).next() {
            let fitting = || unpack(rest).map(|it| it.1).take_while(|end| *end <= CHUNK_BYTES).last();
            let end = if rest.len() <= SPLIT_BYTES { rest.len() } else { fitting().unwrap_or(first_end) };
            self.chunks.insert(first.head(), rest[..end].into());
            changed.push(first.head());
            rest = &rest[end..];
        }
    }
}
