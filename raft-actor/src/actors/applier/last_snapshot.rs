//! Writes the snapshot of a clean stop. The log has all its entries, so the stop also succeeds without it.

use super::{Applier, Stop};
use crate::{
    actors::messages::{LastSnapshot, ToApplier},
    environment::runtime::{actor::Context, timeout},
    model::error::SnapshotError,
};

impl Applier {
    pub(super) async fn take_last_snapshot(
        &mut self,
        order: LastSnapshot,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        self.run(context).await?;
        if self.machine.as_ref().is_none_or(|it| it.halted_at.is_some() || it.has_mismatch) {
            return Ok(());
        }
        let left = order.until.since(context.now());
        let written = timeout(&**context.runtime(), left, self.write_last_snapshot(&order, context)).await;
        let reason: String = match written {
            Some(Ok(()) | Err(Stop::Shutdown)) => return Ok(()),
            Some(Err(Stop::Failed(reason))) => reason,
            None => "it needs more time than `shutdown_timeout`".to_owned(),
        };
        tracing::warn!(
            "cannot finish the snapshot of this stop ({reason}); the next start may replay the log"
        );
        Ok(())
    }

    async fn write_last_snapshot(
        &mut self,
        order: &LastSnapshot,
        context: &Context<ToApplier>,
    ) -> Result<(), Stop> {
        let Some((storage, _)) = self.snapshots.clone() else { return Ok(()) };
        let _slot = match &order.slots {
            Some(slots) => Some(slots.acquire(&**context.runtime()).await),
            None => None,
        };
        let id: u64 = context.runtime().random();
        let view = self.on_worker(context, move |machine| machine.snapshot(id)).await?;
        let (snapshot, view) = match view? {
            Err(SnapshotError::Unsupported) => return Ok(()),
            view => view?,
        };
        let snapshot = storage.write(snapshot, view).await?;
        tracing::info!(last = %snapshot.last, bytes = snapshot.size_bytes, "snapshot taken");
        Ok(storage.retain(&[order.keeps]).await?)
    }
}
