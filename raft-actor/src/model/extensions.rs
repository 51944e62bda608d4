//! The one place for additions to messages and to the membership, whose released layouts can't grow.
//!
//! Each value has a numeric tag. The type and the encoding of a tag never change, so a new encoding needs a
//! new tag. A node ignores an unknown tag, and keeps it in a membership. But it refuses a membership with an
//! unknown odd tag, so choose an odd one for a fact that changes the meaning of the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::model::postcard_values::decode_exact;

/// The tags of this release. `raft-net-http/FORMAT.md` lists them, too.
pub(crate) mod tag {
    pub(crate) const DECISION: u32 = 1;
    pub(crate) const DIGESTS_REQUEST: u32 = 2;
    pub(crate) const ORIGIN: u32 = 3;
    pub(crate) const DIGESTS_RESPONSE: u32 = 4;
    pub(crate) const LOGS_ROWS: u32 = 5;
    pub(crate) const RELAYED_ADDRESS: u32 = 6;
    pub(crate) const APPLY_INQUIRY: u32 = 8;
    pub(crate) const APPLY_REPORT: u32 = 10;
    pub(crate) const STOPPING: u32 = 12;
    pub(crate) const ABSENT: u32 = 14;
    pub(crate) const STUCK: u32 = 16;
    pub(crate) const TERM_BOUNDS: u32 = 18;
    pub(crate) const APPLY_PROGRESS: u32 = 20;
    pub(crate) const UPGRADED: u32 = 22;
    pub(crate) const ANNOUNCEMENT: u32 = 24;
    pub(crate) const KEPT_SNAPSHOT: u32 = 26;
    pub(crate) const IDLE_TIME: u32 = 28;
    pub(crate) const MISMATCH: u32 = 30;
    pub(crate) const ALLOWS_SWITCH: u32 = 32;
    pub(crate) const LEADER_BUILD: u32 = 34;
    pub(crate) const FIELD_DIGEST: u32 = 36;
}

/// A value that [`Extensions`] can hold.
pub(crate) trait Tagged: Serialize + DeserializeOwned {
    const TAG: u32;
}

/// Tagged values that only the framework interprets. A transport passes them on with serde, so it needs no
/// change when a release adds a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
#[non_exhaustive]
pub struct Extensions(BTreeMap<u32, Bytes>);

impl Extensions {
    pub(crate) fn of<T: Tagged>(value: &T) -> Extensions {
        let bytes = postcard::to_vec(value).expect("Postcard can encode the framework's own types");
        Extensions(BTreeMap::from([(T::TAG, bytes.into())]))
    }

    /// Returns `None` if the value is missing or malformed.
    pub(crate) fn get<T: Tagged>(&self) -> Option<T> {
        decode_exact(self.0.get(&T::TAG)?)
    }

    pub(crate) fn set<T: Tagged>(&mut self, value: Option<&T>) {
        self.0.remove(&T::TAG);
        self.0.extend(value.into_iter().flat_map(|value| Extensions::of(value).0));
    }

    pub(crate) fn contains(&self, tag: u32) -> bool {
        self.0.contains_key(&tag)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.0.values().map(|value| 16 + value.len() as u64).sum()
    }

    /// Returns a tag that this release neither knows nor may ignore.
    pub(crate) fn unknown_required(&self) -> Option<u32> {
        self.0
            .keys()
            .copied()
            .find(|tag| tag % 2 == 1 && ![tag::DECISION, tag::ORIGIN, tag::LOGS_ROWS].contains(tag))
    }
}
