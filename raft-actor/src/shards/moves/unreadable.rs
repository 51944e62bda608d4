//! A replica with a shard that its build can't restore.
//!
//! The replica votes, stores the log, and serves its other shards. It takes no snapshots, so its files still
//! contain the whole shard, and a build that can read the shard restores it after a restart.
//! Until then, the node is not ready, rejects writes for the shard, and declines leadership.

use std::sync::Arc;

use crate::{
    environment::runtime::{sleep, timeout, until},
    node::ImpairmentWatch,
    shards::{
        routing::{Router, WAIT_MAX},
        state::Replica,
    },
};

/// Tells the core and the status whether the replica has an unreadable shard. Ends with the replica.
pub(crate) async fn watch(router: Arc<Router>, replica: Replica, impairment: ImpairmentWatch) {
    let follow = async {
        loop {
            impairment.wait_for(Option::is_some).await;
            replica.watch_impairment(impairment.clone());
            while impairment.get().is_some() {
                timeout(router.runtime(), WAIT_MAX, replica.report_snapshot_error()).await;
                let pause = sleep(router.runtime(), router.config.election_timeout_max);
                until(impairment.wait_for(Option::is_none), pause).await;
            }
            replica.watch_impairment(impairment.clone());
            // A successful snapshot clears the error in the status.
            timeout(router.runtime(), WAIT_MAX, replica.snapshot()).await;
        }
    };
    let _: Option<()> = until(replica.stopped(), follow).await;
}
