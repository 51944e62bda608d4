//! The metrics of the application.

use std::{fmt, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::future::{FutureExt, LocalBoxFuture, join_all};
use parking_lot::Mutex;
use prometheus_client::{encoding::prometheus_text, registry::Registry};
use tokio::time::timeout;

/// A state machine that hangs must not hide the metrics that show it.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

type Source = Arc<dyn Fn() -> LocalBoxFuture<'static, Registry> + Send + Sync>;

#[derive(Default)]
pub(crate) struct OwnMetrics(Mutex<Vec<Source>>);

impl OwnMetrics {
    pub(crate) fn add(&self, source: Source) {
        self.0.lock().push(source);
    }

    pub(crate) async fn append_to(&self, text: &mut String) -> fmt::Result {
        let sources = self.0.lock().clone();
        let guarded = sources.iter().map(|read| AssertUnwindSafe(async move { read().await }).catch_unwind());
        let registries = join_all(guarded.map(|read| timeout(READ_TIMEOUT, read))).await;
        registries.iter().flatten().flatten().try_for_each(|registry| prometheus_text::encode(text, registry))
    }
}
