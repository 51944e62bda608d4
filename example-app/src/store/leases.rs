//! Leases. When a lease expires, the store deletes its keys. A client prevents this by renewing the lease.
//!
//! Each version of a key contains the id of its lease. So the sets of keys in this file are only an index,
//! and snapshots don't contain them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use raft_actor::ClusterTime;
use serde::{Deserialize, Serialize};

use super::{KeyValue, Store, StoreError, json, limits::COMMAND_ANSWER_BYTES_MAX};

/// The shortest TTL, in seconds. The store raises shorter ones, as etcd does.
const TTL_MIN: i64 = 2;

/// The longest TTL, in seconds, as in etcd.
const TTL_MAX: i64 = 9_000_000_000;

/// The action of a [`LeaseRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseAction {
    /// Create the lease.
    Grant,
    /// Renew the lease, so that it lasts for its full TTL again.
    KeepAlive,
    /// Return the remaining time. This is a command because only the log knows the time.
    TimeToLive,
    /// Delete the lease and its keys.
    Revoke,
}

/// A request about a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaseRequest {
    /// The lease. It must not be 0.
    #[serde(rename = "ID", deserialize_with = "json::number")]
    pub id: i64,
    /// How long the new lease lasts, in seconds.
    #[serde(rename = "TTL", deserialize_with = "json::number")]
    pub ttl: i64,
    /// Whether [`LeaseAction::TimeToLive`] returns the keys.
    #[serde(deserialize_with = "json::nullable")]
    pub keys: bool,
}

/// The answer to a [`LeaseRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReply {
    /// The lease.
    pub id: i64,
    /// The remaining time, in seconds. If the lease does not exist, it is -1 after
    /// [`LeaseAction::TimeToLive`], and 0 after [`LeaseAction::KeepAlive`].
    pub ttl: i64,
    /// The TTL at the beginning, in seconds. Only after [`LeaseAction::TimeToLive`].
    pub granted_ttl: i64,
    /// The keys, if the request asked for them.
    pub keys: Vec<Bytes>,
}

/// All leases of a store.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    by_id: BTreeMap<i64, Lease>,
    /// When each lease expires.
    deadlines: BTreeSet<(ClusterTime, i64)>,
}

#[derive(Clone, Debug)]
struct Lease {
    ttl: i64,
    expires: ClusterTime,
    keys: BTreeSet<Bytes>,
}

impl LeaseRequest {
    /// Returns an error if every store would reject the request.
    pub(super) fn check(&self, action: LeaseAction) -> Result<(), StoreError> {
        match action {
            LeaseAction::Grant if self.ttl > TTL_MAX => Err(StoreError::TtlTooLarge),
            LeaseAction::Grant | LeaseAction::Revoke if self.id == 0 => Err(StoreError::LeaseNotFound),
            _ => Ok(()),
        }
    }
}

impl Leases {
    pub(super) fn contains(&self, id: i64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the time at which the next lease expires.
    pub(super) fn next_deadline(&self) -> Option<ClusterTime> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the id, the TTL and the deadline of each lease, for a snapshot.
    pub(super) fn list(&self) -> Vec<(i64, i64, ClusterTime)> {
        self.by_id.iter().map(|(id, lease)| (*id, lease.ttl, lease.expires)).collect()
    }

    /// Creates a lease.
    pub(super) fn add(&mut self, id: i64, ttl: i64, expires: ClusterTime) {
        // A malformed snapshot can repeat an id. A deadline without its lease would never end.
        if let Some(old) = self.by_id.insert(id, Lease { ttl, expires, keys: BTreeSet::new() }) {
            self.deadlines.remove(&(old.expires, id));
        }
        self.deadlines.insert((expires, id));
    }

    /// Moves a key from one lease to another. If an id is 0, there is no such lease.
    pub(super) fn move_key(&mut self, key: &Bytes, from: i64, to: i64) {
        if from == to {
            return;
        }
        if let Some(lease) = self.by_id.get_mut(&from) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.by_id.get_mut(&to) {
            lease.keys.insert(key.clone());
        }
    }

    fn renew(&mut self, id: i64, now: ClusterTime) -> Option<i64> {
        let lease = self.by_id.get_mut(&id)?;
        self.deadlines.remove(&(lease.expires, id));
        lease.expires = after(now, lease.ttl);
        self.deadlines.insert((lease.expires, id));
        Some(lease.ttl)
    }
}

impl Store {
    pub(super) fn lease(
        &mut self,
        now: ClusterTime,
        action: LeaseAction,
        request: LeaseRequest,
    ) -> Result<LeaseReply, StoreError> {
        let LeaseRequest { id, ttl, keys } = request;
        match action {
            LeaseAction::Grant if self.leases.contains(id) => Err(StoreError::LeaseExists),
            LeaseAction::Grant => {
                let ttl = ttl.max(TTL_MIN);
                self.leases.add(id, ttl, after(now, ttl));
                Ok(LeaseReply { id, ttl, ..LeaseReply::default() })
            }
            LeaseAction::KeepAlive => {
                let ttl = self.leases.renew(id, now).unwrap_or_default();
                Ok(LeaseReply { id, ttl, ..LeaseReply::default() })
            }
            LeaseAction::TimeToLive => self.time_to_live(now, id, keys),
            LeaseAction::Revoke if self.revoke(id) => Ok(LeaseReply::default()),
            LeaseAction::Revoke => Err(StoreError::LeaseNotFound),
        }
    }

    fn time_to_live(&self, now: ClusterTime, id: i64, with_keys: bool) -> Result<LeaseReply, StoreError> {
        let Some(lease) = self.leases.by_id.get(&id) else {
            return Ok(LeaseReply { id, ttl: -1, ..LeaseReply::default() });
        };
        let keys = if with_keys { lease.keys.iter().cloned().collect() } else { Vec::new() };
        if keys.iter().map(Bytes::len).sum::<usize>() as u64 > COMMAND_ANSWER_BYTES_MAX {
            return Err(StoreError::AnswerTooLarge);
        }
        let ttl = lease.expires.since(now).as_secs() as i64;
        Ok(LeaseReply { id, ttl, granted_ttl: lease.ttl, keys })
    }

    /// Returns the ids of all leases.
    pub fn leases(&self) -> Vec<i64> {
        self.leases.by_id.keys().copied().collect()
    }

    /// Revokes all leases that have expired. Each of them gets its own revision.
    pub(super) fn expire(&mut self, now: ClusterTime) {
        while let Some(&(deadline, id)) = self.leases.deadlines.first()
            && deadline <= now
        {
            self.revoke(id);
            self.revision = self.latest_revision();
        }
    }

    /// Deletes a lease and its keys. Returns whether the lease existed.
    fn revoke(&mut self, id: i64) -> bool {
        let Some(lease) = self.leases.by_id.remove(&id) else { return false };
        self.leases.deadlines.remove(&(lease.expires, id));
        let mod_revision = self.revision + 1;
        for key in lease.keys {
            self.add(KeyValue { key, mod_revision, ..KeyValue::default() });
        }
        true
    }
}

fn after(now: ClusterTime, ttl: i64) -> ClusterTime {
    now.after(Duration::from_secs(ttl.unsigned_abs()))
}
