//! What the node gets for one read: the tables, and the lease of their rows.

use std::{any::Any, sync::Arc, time::Duration};

use raft_actor::{ReadError, internal::ReadView};

use super::{
    database::{Database, lease::Lease},
    transaction::View,
};

struct Lent(View<'static>, Arc<Lease>);

pub(super) fn lend(
    database: &Arc<Database>,
    latest: &View<'_>,
    wait_max: Option<Duration>,
) -> Arc<dyn ReadView> {
    let lease: Arc<Lease> = Lease::new(database, wait_max);
    Arc::new(Lent(latest.leased(lease.clone(), database), lease))
}

impl ReadView for Lent {
    fn state(&self) -> &dyn Any {
        &self.0
    }

    fn end(&self, error: ReadError) {
        self.1.end(error);
    }

    fn finish(&self) -> Option<ReadError> {
        self.1.finish()
    }
}
