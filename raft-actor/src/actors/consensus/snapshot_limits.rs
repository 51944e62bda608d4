//! The limits that the groups of a process share: how many snapshots they write at a time, and the rate at
//! which they send them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{
    actors::messages::ToConsensus,
    core::{Input, Raft},
    environment::runtime::{Affinity, SharedRuntime, Slot, Slots, mailbox::Addr},
};

/// Each snapshot needs a worker thread, and can hold a copy of the state. With two, a large snapshot does not
/// hold up the small ones.
const WRITES_MAX: usize = 2;

/// If no snapshot ends for this long, the next ones begin anyway. The others may hang.
const STALL_MAX: Duration = Duration::from_secs(60);

/// There is one per process.
pub(crate) struct SnapshotLimits {
    pub(super) writes: Arc<Slots>,
    /// The number of transfers that share `snapshot_bytes_per_second`.
    transfers: AtomicU64,
}

impl SnapshotLimits {
    pub(crate) fn new() -> SnapshotLimits {
        SnapshotLimits { writes: Arc::new(Slots::new(WRITES_MAX, STALL_MAX)), transfers: AtomicU64::new(0) }
    }
}

/// What one group uses of the [`SnapshotLimits`]. It is released when the consensus actor ends in any way.
pub(crate) struct SnapshotShare {
    pub(super) limits: Arc<SnapshotLimits>,
    runtime: SharedRuntime,
    consensus: Addr<ToConsensus>,
    /// The slot of the snapshot in progress.
    slot: Option<Slot>,
    /// Set while a snapshot waits for a slot: whether it must contain the state.
    waiting: Option<bool>,
    own_transfers: u64,
    /// The transfers of the other groups, as the core knows them.
    other_transfers: u64,
}

impl SnapshotShare {
    pub(crate) fn new(
        limits: Arc<SnapshotLimits>,
        runtime: SharedRuntime,
        consensus: Addr<ToConsensus>,
    ) -> SnapshotShare {
        let (own_transfers, other_transfers): (u64, u64) = (0, 0);
        SnapshotShare {
            limits,
            runtime,
            consensus,
            slot: None,
            waiting: None,
            own_transfers,
            other_transfers,
        }
    }

    /// Returns whether a snapshot can begin at once. Otherwise, `ToConsensus::SnapshotSlot` arrives later.
    pub(super) fn try_begin(&mut self, with_state: bool) -> bool {
        if let Some(waiting) = &mut self.waiting {
            *waiting |= with_state;
            return false;
        }
        self.slot = self.slot.take().or_else(|| self.limits.writes.try_acquire());
        if self.slot.is_none() {
            self.waiting = Some(with_state);
            let (limits, runtime, consensus): (Arc<SnapshotLimits>, SharedRuntime, Addr<ToConsensus>) =
                (self.limits.clone(), self.runtime.clone(), self.consensus.clone());
            let wait = async move {
                consensus.send(ToConsensus::SnapshotSlot(limits.writes.acquire(&*runtime).await))
            };
            self.runtime.spawn("slot for a snapshot", Affinity::Any, Box::pin(wait));
        }
        self.slot.is_some()
    }

    /// Ends the wait of a snapshot, if there is one. Returns whether it must contain the state.
    pub(super) fn stop_waiting(&mut self, slot: Option<Slot>) -> Option<bool> {
        let with_state: bool = self.waiting.take()?;
        self.slot = slot;
        Some(with_state)
    }

    pub(super) fn snapshot_ended(&mut self) {
        self.slot = None;
    }

    /// Publishes the number of this group's transfers. Returns an input if that of the others has changed.
    pub(super) fn count_transfers(&mut self, raft: &Raft) -> Option<Input> {
        let own: u64 = raft.limited_transfers()?;
        if own != self.own_transfers {
            self.limits.transfers.fetch_add(own.wrapping_sub(self.own_transfers), Ordering::Relaxed);
            self.own_transfers = own;
        }
        let count: u64 = self.limits.transfers.load(Ordering::Relaxed).saturating_sub(own);
        let has_changed: bool = std::mem::replace(&mut self.other_transfers, count) != count;
        has_changed.then_some(Input::OtherTransfers { count })
    }
}

impl Drop for SnapshotShare {
    fn drop(&mut self) {
        self.limits.transfers.fetch_sub(self.own_transfers, Ordering::Relaxed);
    }
}
