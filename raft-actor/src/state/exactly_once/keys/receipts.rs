//! A stored key with its output, and its place in a chunk.

use super::{KeyId, User};
use crate::model::types::ClusterTime;

/// Outputs up to this size stay as long as their key. Larger ones share a budget.
const SMALL_BYTES: usize = 128;

/// The expiry and the key of a receipt, by which the receipts are sorted.
pub(crate) type Head = [u8; 24];

pub(super) fn head(expires: ClusterTime, id: KeyId) -> Head {
    let mut head: Head = [0; _];
    head[..8].copy_from_slice(&expires.0.to_be_bytes());
    head[8..].copy_from_slice(&id);
    head
}

pub(super) fn expiry(head: Head) -> ClusterTime {
    ClusterTime(u64::from_be_bytes(head.as_chunks().0[0]))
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

    pub(super) fn is_large(self) -> bool {
        self.output().len() > SMALL_BYTES
    }

    pub(super) fn without_output(self) -> [u8; Receipt::OUTPUT_START] {
        self.field(0)
    }

    pub(crate) fn bytes(self) -> &'a [u8] {
        self.0
    }
}

/// A copy of a receipt, whose chunk may not stay in memory.
pub(crate) struct Found(Vec<u8>);

impl Found {
    pub(super) fn receipt(&self) -> Receipt<'_> {
        Receipt(&self.0)
    }
}

impl From<Receipt<'_>> for Found {
    fn from(receipt: Receipt<'_>) -> Found {
        Found(receipt.0.to_vec())
    }
}

/// Appends a receipt to a chunk.
pub(super) fn pack(Receipt(bytes): Receipt<'_>, chunk: &mut Vec<u8>) {
    postcard::to_extend(&bytes.len(), &mut *chunk).expect("postcard encodes a number");
    chunk.extend_from_slice(bytes);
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
