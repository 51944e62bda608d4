//! A custom log storage that wraps another one and measures it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use async_trait::async_trait;
use raft_actor::{
    LogId, LogIndex, Unsupported,
    entry::{Entries, LogState, LogWrite},
    storage::{Erasure, LogStorage, Scrubber, StorageError},
};

/// Records the longest write of another log storage, in microseconds.
struct Measured<L> {
    log: L,
    longest: Arc<AtomicU64>,
}

#[async_trait]
impl<L: LogStorage> LogStorage for Measured<L> {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        self.log.recover().await
    }

    // ANCHOR: measured
    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        let start = Instant::now();
        let result = self.log.write(writes).await;
        self.longest.fetch_max(start.elapsed().as_micros() as u64, Ordering::Relaxed);
        result
    }
    // ANCHOR_END: measured

    async fn read(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        bytes_max: u64,
    ) -> Result<Entries, StorageError> {
        self.log.read(first, last, bytes_max).await
    }

    async fn record_handover(&mut self, bytes: Vec<u8>) {
        self.log.record_handover(bytes).await;
    }

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        self.log.last_handover().await
    }

    async fn record_applied(&mut self, last: LogId) {
        self.log.record_applied(last).await;
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        self.log.last_applied().await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.log.purge(through).await
    }

    async fn erase(&mut self, step: Erasure) -> Result<bool, StorageError> {
        self.log.erase(step).await
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        self.log.scrubber()
    }
}

// ANCHOR: suite
use raft_actor::{ClusterId, NodeId};
use raft_actor_testkit::suite::log_storage;
use raft_storage_file::{FileLog, Identity};

#[test]
fn the_measured_log_keeps_the_contract() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let identity = Identity { cluster_id: ClusterId(1), node_id: NodeId(1) };
    let longest = Arc::new(AtomicU64::new(0));
    log_storage::check_strict(
        || {
            let (directory, longest) = (tempfile::tempdir().unwrap(), longest.clone());
            async move || {
                let log = FileLog::open(directory.path(), identity).unwrap();
                Measured { log, longest: longest.clone() }
            }
        },
        |test| runtime.block_on(test),
        &[],
    );
    assert!(longest.load(Ordering::Relaxed) > 0);
}
// ANCHOR_END: suite
