//! The store's own rows. The catalog has the state of each index and of each dropped table, the floor of the
//! sequences, and the version.
//!
//! Only entries of the log change it, so all replicas agree. Before the switch, a store may have no such row.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_actor::ClusterTime;
use serde::{Deserialize, Serialize};

use super::Table;
use crate::store::key::row_key;

/// The digit is the version of the format.
pub(in crate::store) const CATALOG: Table<(), Catalog> = Table::new("\u{10FFFE}1");

/// Orders the keys of all schedules. Its key has the name of the schedule, the date, and the stored key.
pub(in crate::store) const DUE_ORDER: Table<(String, u64, Vec<u8>), ()> = Table::new("\u{10FFFE}due1");

/// Returns the beginning of a schedule's rows in [`DUE_ORDER`].
pub(in crate::store) fn due_prefix(schedule: &str) -> Vec<u8> {
    row_key(DUE_ORDER.name, schedule)
}

/// Snapshots contain the names of the fields.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::store) struct Catalog {
    /// Each sequence continues above this number.
    pub(in crate::store) floor: u64,
    /// The earliest time of the next step.
    pub(in crate::store) due: ClusterTime,
    /// The indexes that the store keeps up to date.
    pub(in crate::store) indexes: BTreeMap<String, IndexHead>,
    pub(in crate::store) dropped: BTreeMap<String, Dropped>,
    /// The version that has begun, or 0 until the first tick. Release 0.2.0 must not see the field.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(in crate::store) version: u32,
    /// How many keys of each schedule have failed at their last attempt.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::store) failing: BTreeMap<String, u64>,
}

fn is_zero(version: &u32) -> bool {
    *version == 0
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::store) struct IndexHead {
    pub(in crate::store) table: String,
    pub(in crate::store) is_unique: bool,
    /// The rows below this key may still lack their entries.
    pub(in crate::store) below: Option<Bytes>,
    /// How many rows the steps have read.
    pub(in crate::store) rows: u64,
    /// The number of entries minus the number of their keys. Only a unique index counts them.
    pub(in crate::store) duplicates: u64,
    /// Set once an operator has asked for new entries, which is possible only after the switch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::store) rebuild: Option<Rebuild>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(in crate::store) enum Rebuild {
    /// The steps remove the old entries, and no write adds one.
    Emptying,
    Emptied,
}

impl IndexHead {
    pub(in crate::store) fn is_emptying(&self) -> bool {
        self.rebuild == Some(Rebuild::Emptying)
    }

    pub(in crate::store) fn is_rebuilding(&self) -> bool {
        self.rebuild.is_some() && !self.is_ready()
    }

    /// Returns whether the fill has passed the row with this key.
    pub(in crate::store) fn has_filled(&self, key: &[u8]) -> bool {
        self.below.as_ref().is_none_or(|below| key >= below)
    }

    pub(in crate::store) fn is_ready(&self) -> bool {
        self.below.is_none() && self.duplicates == 0
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::store) struct Dropped {
    pub(in crate::store) version: u32,
    pub(in crate::store) has_rows: bool,
    /// How many rows the steps have removed.
    pub(in crate::store) rows: u64,
}

impl Catalog {
    /// Returns the time of the next step, if there is one.
    pub(in crate::store) fn next_step(&self) -> Option<ClusterTime> {
        let fills: bool = self.indexes.values().any(|head| head.below.is_some());
        (fills || self.dropped.values().any(|it| it.has_rows)).then_some(self.due)
    }

    pub(in crate::store) fn has_dropped(&self, name: &str, until: Option<u32>) -> bool {
        until.is_some_and(|until| self.dropped.get(name).is_some_and(|it| it.version == until))
    }
}
