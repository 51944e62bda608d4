//! The state of each part that builds on the router, and the requests that each of them carries out.

use std::sync::{Arc, atomic::Ordering};

use async_trait::async_trait;

use super::{
    backup::{Copies, Restores, hold_deliveries},
    moves::{Arrivals, Trials, freeze, serve_export},
    recovery::MissingShards,
    replicas::{Lifecycle, take_over},
    requests::{Outcome, Reply, Request, Target},
    routing::{Addressee, Handler, Router},
    versions::release,
};
use crate::model::error::WriteError;

/// Each field has its own lock. None refers to the router, which owns this as its [`Handler`].
#[derive(Default)]
pub(super) struct Components {
    pub(super) copies: Arc<Copies>,
    pub(super) restores: Arc<Restores>,
    pub(super) missing: Arc<MissingShards>,
    pub(super) arrivals: Arc<Arrivals>,
    pub(super) lifecycle: Arc<Lifecycle>,
    trials: Trials,
}

#[async_trait]
impl Handler for Components {
    async fn handle(&self, router: &Router, target: Target, request: Request) -> Outcome {
        let replica = || router.replicas.get(target.owner.group).ok_or(WriteError::Stopped);
        let at = || replica().map(|replica| Addressee { router, replica, target });
        match request {
            Request::Freeze { to, version } => freeze(&at()?, to, version).await,
            Request::Export { offset, bytes_max } => serve_export(&at()?, offset, bytes_max).await,
            Request::Check { exporter, checksum } => {
                self.trials.check(router, target, exporter, checksum).await
            }
            Request::Backup(request) => self.copies.serve(&at()?, request).await,
            Request::Hold { backup, millis } => hold_deliveries(router, backup, millis).await,
            Request::TakeOver { old, new } => Ok(Reply::Step(take_over(router, &replica()?, old, new).await)),
            Request::IsLeaving => Ok(Reply::IsLeaving(self.lifecycle.is_leaving.load(Ordering::Relaxed))),
            Request::Release => Ok(Reply::Release(release(router))),
            Request::Write(_)
            | Request::Command { .. }
            | Request::Query(..)
            | Request::Index(_)
            | Request::Feed { .. }
            | Request::Leads(_)
            | Request::Stopping(_)
            | Request::Stages => unreachable!("`Router::execute` carries out this request"),
        }
    }
}
