//! The pages of a scan, and their cursors as text.

use std::{fmt, str::FromStr};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use crc_fast::{CrcAlgorithm, checksum};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

/// The result of [`Scan::page`](super::Scan::page).
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// # store::tables! { const NOTES: Table<u64, String> = Table::new("notes"); }
/// # type Error = Box<dyn std::error::Error>;
/// /// `after` is the text that the previous call has returned.
/// fn notes(tables: &View, after: Option<&str>) -> Result<(Vec<(u64, String)>, Option<String>), Error> {
///     let after: Option<Cursor> = after.map(str::parse).transpose()?;
///     let page = tables.scan(NOTES).page(after, 100)?;
///     Ok((page.rows, page.next.map(|cursor| cursor.to_string())))
/// }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Page<K, V> {
    /// The key and the value of each row.
    pub rows: Vec<(K, V)>,
    /// Continues the same scan. `None` after the last row.
    pub next: Option<Cursor>,
}

/// Where a [`Page`] has ended. A handler can give it to its clients: in JSON and in a URL, it is a string of
/// letters, digits, `-` and `_`.
///
/// Only a scan with the same table or index, prefix and direction accepts it. It is not secret: it contains
/// the keys of the page's last row, without that prefix. [`Page`] has an example.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub(super) position: Vec<u8>,
    /// Covers the scan and the position. `None` in the form of release 0.2.0, which commands and rows may
    /// contain.
    pub(super) check: Option<u32>,
}

impl Cursor {
    /// `prefix` is the name of the table or index, and the fixed parts of its key.
    pub(super) fn new(prefix: &[u8], is_forward: bool, position: Vec<u8>) -> Cursor {
        Cursor { check: Some(check_of(prefix, is_forward, &position)), position }
    }

    /// Returns the position, unless the cursor is made up, or from another scan. A form sends an empty text
    /// for the first page.
    pub(super) fn position_in(&self, prefix: &[u8], is_forward: bool) -> Result<&[u8], MalformedCursor> {
        let is_own: bool = self.check == Some(check_of(prefix, is_forward, &self.position));
        let is_empty: bool = self.check.is_none() && self.position.is_empty();
        (is_own || is_empty).then_some(&self.position[..]).ok_or(MalformedCursor)
    }
}

fn check_of(prefix: &[u8], is_forward: bool, position: &[u8]) -> u32 {
    let length: [u8; 8] = (prefix.len() as u64).to_le_bytes();
    checksum(CrcAlgorithm::Crc32Iscsi, &[&[u8::from(is_forward)], &length[..], prefix, position].concat())
        as u32
}

/// A text is no [`Cursor`]. A handler that passes it on with `?` responds with 400.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MalformedCursor;

/// Release 0.2.0 would take any base64 for a position. So digits pad the text to a length of 4n + 1, which
/// base64 never has. Each digit is their number.
impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(check) = self.check else {
            return f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(&self.position));
        };
        let text: String = BASE64_URL_SAFE_NO_PAD.encode([&self.position[..], &check.to_le_bytes()].concat());
        let padding: usize = (5 - text.len() % 4) % 4;
        write!(f, "{text}{}", padding.to_string().repeat(padding))
    }
}

impl FromStr for Cursor {
    type Err = MalformedCursor;

    fn from_str(text: &str) -> Result<Cursor, MalformedCursor> {
        let decode = |text: &str| BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| MalformedCursor);
        if text.len() % 4 != 1 {
            return Ok(Cursor { position: decode(text)?, check: None });
        }
        let unpadded = ["1", "22", "333"].iter().find_map(|padding| text.strip_suffix(padding));
        let bytes: Vec<u8> = decode(unpadded.ok_or(MalformedCursor)?)?;
        let (position, check) = bytes.split_last_chunk().ok_or(MalformedCursor)?;
        Ok(Cursor { position: position.to_vec(), check: Some(u32::from_le_bytes(*check)) })
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Cursor, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

impl fmt::Display for MalformedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the cursor is malformed, or is from another list; send the one from the previous page \
             unchanged, or none for the first page",
        )
    }
}

impl std::error::Error for MalformedCursor {}
