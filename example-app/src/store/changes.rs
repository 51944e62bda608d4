//! Reads the history, for watches.

use std::{collections::VecDeque, ops::RangeBounds, sync::Arc};

use bytes::Bytes;

use super::{KeyValue, Store, range::span, version_at};

/// The maximum number of changes in a page, unless a single revision has more.
const PAGE_CHANGES: usize = 1_000;

/// The maximum size of the keys and values in a page, unless a single revision is larger.
const PAGE_BYTES: usize = 1 << 20;

/// The changes that a watch wants to see.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The key, or the first key of the range.
    pub key: Bytes,
    /// The end of the range. See [`Range::range_end`](super::Range::range_end).
    pub range_end: Bytes,
    /// Whether to omit changes that set a key.
    pub no_put: bool,
    /// Whether to omit deletions.
    pub no_delete: bool,
    /// Whether to return the previous version of each key.
    pub prev_kv: bool,
}

impl Filter {
    /// Returns whether no key can match.
    pub fn is_empty(&self) -> bool {
        span(&self.key, &self.range_end).is_none()
    }

    /// Returns whether the watch wants to see this change.
    pub fn matches(&self, change: &KeyValue) -> bool {
        let is_unwanted = if change.version == 0 { self.no_delete } else { self.no_put };
        !is_unwanted
            && span(&self.key, &self.range_end)
                .is_some_and(|span| RangeBounds::<[u8]>::contains(&span, &change.key[..]))
    }
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The new version. If it has the number 0, the key was deleted.
    pub kv: Arc<KeyValue>,
    /// The previous version, if the watch asked for it and it still exists.
    pub prev_kv: Option<Arc<KeyValue>>,
}

impl KeyValue {
    /// Returns the size of the key and the value, in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

impl Event {
    /// Returns the size of the keys and values in the event, in bytes.
    pub fn size(&self) -> usize {
        self.kv.size() + self.prev_kv.as_deref().map_or(0, KeyValue::size)
    }
}

/// A part of the history. It contains all changes of each revision, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The changes, oldest first.
    pub changes: Vec<Event>,
    /// The last revision of this part. It can be later than the last change.
    pub revision: i64,
}

/// Reads a page of a history from revision `first` on, but nothing after revision `last`.
pub fn read_page(
    history: &VecDeque<Arc<KeyValue>>,
    first: i64,
    last: i64,
    select: impl Fn(&Arc<KeyValue>) -> Option<Event>,
) -> Page {
    let start = history.partition_point(|change| change.mod_revision < first);
    let (mut changes, mut bytes, mut revision) = (Vec::new(), 0, 0);
    for (count, change) in history.range(start..).take_while(|change| change.mod_revision <= last).enumerate()
    {
        if (count >= PAGE_CHANGES || bytes >= PAGE_BYTES) && change.mod_revision > revision {
            return Page { changes, revision };
        }
        revision = change.mod_revision;
        changes.extend(select(change).inspect(|event| bytes += event.size()));
    }
    Page { changes, revision: last }
}

impl Store {
    /// Returns a page of the history from revision `first` on, or `None` if there is no such revision yet.
    /// If some of the changes were deleted, or if `first` is 0, returns the current revision as an error.
    pub fn changes(&self, first: i64) -> Option<Result<Page, i64>> {
        if first < self.compacted.max(1) {
            return Some(Err(self.revision));
        }
        let page = || {
            read_page(&self.history, first, self.revision, |kv| Some(Event { kv: kv.clone(), prev_kv: None }))
        };
        (first <= self.revision).then(|| Ok(page()))
    }

    /// Returns a page for a watch, from revision `first` to revision `last`. If changes before that were
    /// deleted, returns the revision of the compaction as an error.
    pub fn events(&self, first: i64, last: i64, filter: &Filter) -> Result<Page, i64> {
        if first < self.compacted {
            return Err(self.compacted);
        }
        let history = if filter.range_end.is_empty() {
            // The versions of a single key are much fewer than all changes.
            let Some(versions) = self.keys.get(&filter.key) else {
                return Ok(Page { changes: Vec::new(), revision: last });
            };
            versions
        } else {
            &self.history
        };
        Ok(read_page(history, first, last, |kv| {
            let previous = || version_at(self.keys.get(&kv.key)?, kv.mod_revision - 1).cloned();
            filter
                .matches(kv)
                .then(|| Event { kv: kv.clone(), prev_kv: filter.prev_kv.then(previous).flatten() })
        }))
    }
}
