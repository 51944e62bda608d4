//! The state behind the routes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Once},
};

use actix_web::web::Bytes;
use parking_lot::{Mutex, MutexGuard};
use raft_actor::{GroupId, NodeId};
use raft_net_http::Endpoint;
use tokio::{sync::Semaphore, time::Instant};

use super::{
    client_address::Reported, clock, own_metrics::OwnMetrics, process::Process, readiness::Readiness,
};

/// The data that all routes share.
pub(crate) struct Shared {
    pub(crate) process: Arc<Process>,
    pub(crate) endpoint: Endpoint,
    /// Limits the number of clients that receive events.
    pub(crate) listeners: Arc<Semaphore>,
    pub(crate) readiness: Readiness,
    /// Limits the number of backups that are sent at the same time.
    pub(crate) backups: Arc<Semaphore>,
    pub(crate) last_backup: LastBackup,
    pub(crate) client_addresses: tokio::sync::Mutex<Reported>,
    /// The JSON of the dashboard's latest overview, and when its survey ended.
    pub(crate) last_overview: tokio::sync::Mutex<Option<(Instant, Bytes)>>,
    /// Starts the task that logs divergences.
    pub(crate) comparing: Once,
    pub(crate) own_metrics: OwnMetrics,
}

#[derive(Default)]
pub(crate) struct LastBackup {
    /// When the last backup was complete.
    sent: Mutex<Option<clock::Moment>>,
    error: Mutex<Option<String>>,
    skipped: Mutex<BTreeMap<GroupId, BTreeSet<NodeId>>>,
}

impl LastBackup {
    /// Returns the application's error since the last backup began.
    pub(crate) fn error(&self) -> MutexGuard<'_, Option<String>> {
        self.error.lock()
    }

    /// Returns the members that the last stale backup of shards has skipped.
    pub(crate) fn skipped(&self) -> MutexGuard<'_, BTreeMap<GroupId, BTreeSet<NodeId>>> {
        self.skipped.lock()
    }

    pub(crate) fn set_to_now(&self) {
        *self.sent.lock() = Some(clock::Moment::now());
    }

    pub(crate) fn seconds(&self) -> Option<u64> {
        self.sent.lock().map(|sent| sent.unix() / 1000)
    }
}
