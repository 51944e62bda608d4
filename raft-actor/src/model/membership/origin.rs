//! The origin: a random number that distinguishes the outbox keys of a cluster from those of all others.
//!
//! The first leader draws it, and a restore keeps it, unlike the genesis. A cluster without one never gets
//! one, because its delivered events would get new keys. The tag is odd, so no release delivers without it.

use serde::{Deserialize, Serialize};

use super::Membership;
use crate::model::extensions::{Tagged, tag};

#[derive(Serialize, Deserialize)]
pub(super) struct Origin([u8; 8]);

impl Tagged for Origin {
    const TAG: u32 = tag::ORIGIN;
}

impl Membership {
    /// Returns the origin of the cluster. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn origin(&self) -> Option<u64> {
        self.extensions.get().map(|Origin(bytes)| u64::from_be_bytes(bytes))
    }

    /// Adds an origin, if there is one. This is public only for `raft-service`.
    #[doc(hidden)]
    pub fn with_origin(mut self, origin: Option<u64>) -> Membership {
        let Some(origin) = origin else { return self };
        self.extensions.set(Some(&Origin(origin.to_be_bytes())));
        // Release 0.2.0 writes no receipts without this record.
        self.with_upgrade(true)
    }
}
