//! The pages of a scan, and their cursors as text.

use std::{fmt, str::FromStr};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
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
/// It is not secret. It contains the keys of the page's last row, without the prefix of the scan. [`Page`]
/// has an example.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor(pub(super) Vec<u8>);

/// A text is no [`Cursor`]. A handler that passes it on with `?` responds with 400.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MalformedCursor;

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(&self.0))
    }
}

impl FromStr for Cursor {
    type Err = MalformedCursor;

    fn from_str(text: &str) -> Result<Cursor, MalformedCursor> {
        BASE64_URL_SAFE_NO_PAD.decode(text).map(Cursor).map_err(|_| MalformedCursor)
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
        f.write_str("the cursor is malformed; send the one from the previous page unchanged")
    }
}

impl std::error::Error for MalformedCursor {}
