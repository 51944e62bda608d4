//! A hash chain that each increment of a store extends.
//!
//! A link has a random number and a date, so replicas agree on it only if one node has run the command. It
//! also depends on the rows that the command has read. That reveals a run on the wrong state, which reaches
//! all replicas alike.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::SystemTime,
};

use raft_service::{
    Position,
    store::{StoreResult, Table, Transaction},
};
use serde::{Deserialize, Serialize};

/// The links by their numbers, which count from 1.
pub(super) const CHAIN: Table<u64, Link> = Table::new("chain");

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Link {
    content: Content,
    /// Covers the content and the hash of the previous link.
    hash: u32,
}

#[derive(Debug, PartialEq, Hash, Serialize, Deserialize)]
struct Content {
    term: u64,
    index: u64,
    key: String,
    /// The count that the command has read.
    read: u64,
    random: u32,
    date_micros: u64,
}

/// Two unbroken chains are equal if their heads are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) length: u64,
    hash: u32,
}

impl Head {
    fn after(self, content: &Content) -> Head {
        let mut hasher = DefaultHasher::new();
        (self.length, self.hash, content).hash(&mut hasher);
        Head { length: self.length + 1, hash: hasher.finish() as u32 }
    }
}

pub(super) fn extend(tables: &mut Transaction, at: Position, key: &str, read: u64) -> StoreResult<()> {
    let last: Option<(u64, Link)> = tables.scan(CHAIN).rev().first()?;
    let head: Head = last.map_or_default(|(length, link)| Head { length, hash: link.hash });
    let date_micros: u64 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
    let (term, index, random) = (at.id.term.0, at.id.index.0, fastrand::u32(..));
    let content = Content { term, index, key: key.to_owned(), read, random, date_micros };
    let Head { length, hash } = head.after(&content);
    tables.create(CHAIN, &length, &Link { content, hash })
}

/// Returns the head, or describes the first broken link.
pub(crate) fn verify(links: impl IntoIterator<Item = (u64, Link)>) -> Result<Head, String> {
    let (mut head, mut last, mut counts) = (Head::default(), (0, 0), BTreeMap::<String, u64>::new());
    for (number, Link { content, hash }) in links {
        let count: &mut u64 = counts.entry(content.key.clone()).or_default();
        let problem: Option<&str> = if head.after(&content) != (Head { length: number, hash }) {
            Some("does not follow the previous link")
        } else if content.term < last.0 || content.index <= last.1 {
            Some("has no later entry than the previous link")
        } else {
            (content.read != *count).then_some("has read another count than the earlier links have left")
        };
        if let Some(problem) = problem {
            return Err(format!("link {number} {problem}: {content:?}"));
        }
        *count += 1;
        (head, last) = (Head { length: number, hash }, (content.term, content.index));
    }
    Ok(head)
}
