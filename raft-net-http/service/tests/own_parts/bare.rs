//! Parts that leave out every method that they can.

use std::{
    io,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use raft_service::raft_actor::{
    GroupId, LogId, LogIndex, NodeId, TokioRuntime, Unsupported,
    entry::{Entries, LogState, LogWrite, SnapshotMeta, SnapshotView},
    message::Envelope,
    runtime::{Affinity, BlockingWork, BoxFuture, Runtime, Timer},
    status::Evidence,
    storage::{Erasure, GroupDamage, GroupStorage, LogStorage, SnapshotStorage, StorageError, Storages},
    transport::{PeerLink, Transport, TransportError},
    types::Time,
};
use tokio::runtime::Handle;

type Stored<T> = Result<T, StorageError>;

pub(super) struct Bare<T>(pub(super) T);

#[async_trait]
impl<T: Transport> Transport for Bare<T> {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        Ok(Box::new(Bare(self.0.connect(peer, address).await?)))
    }
    async fn evidence(&self, _: NodeId, _: &str) -> Result<Evidence, TransportError> {
        Err(TransportError::Unsupported)
    }
}

#[async_trait]
impl PeerLink for Bare<Box<dyn PeerLink>> {
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError> {
        self.0.send(batch).await
    }
    fn poll_closed(&mut self, _: &mut Context<'_>) -> Poll<TransportError> {
        Poll::Ready(TransportError::Unsupported)
    }
    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Err(Unsupported)
    }
}

#[async_trait]
impl<T: LogStorage> LogStorage for Bare<T> {
    async fn recover(&mut self) -> Stored<LogState> {
        self.0.recover().await
    }
    async fn write(&mut self, writes: &[LogWrite]) -> Stored<()> {
        self.0.write(writes).await
    }
    async fn read(&mut self, first: LogIndex, last: LogIndex, bytes_max: u64) -> Stored<Entries> {
        self.0.read(first, last, bytes_max).await
    }
    async fn purge(&mut self, through: LogId) -> Stored<()> {
        self.0.purge(through).await
    }
    async fn record_applied(&mut self, _: LogId) {}
    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        Err(Unsupported)
    }
    async fn record_handover(&mut self, _: Vec<u8>) {}
    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        Err(Unsupported)
    }
    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
}

#[async_trait]
impl<T: SnapshotStorage> SnapshotStorage for Bare<T> {
    async fn recover(&self) -> Stored<Option<SnapshotMeta>> {
        self.0.recover().await
    }
    async fn write(&self, snapshot: SnapshotMeta, view: SnapshotView) -> Stored<SnapshotMeta> {
        self.0.write(snapshot, view).await
    }
    async fn read_chunk(&self, id: u64, offset: u64, bytes_max: u64) -> Stored<Option<Bytes>> {
        self.0.read_chunk(id, offset, bytes_max).await
    }
    async fn receive_chunk(&self, snapshot: &SnapshotMeta, offset: u64, data: Bytes) -> Stored<u64> {
        self.0.receive_chunk(snapshot, offset, data).await
    }
    async fn finish_receive(&self, snapshot: &SnapshotMeta) -> Stored<()> {
        self.0.finish_receive(snapshot).await
    }
    async fn adopt_received(&self, snapshot: &SnapshotMeta) -> Stored<()> {
        self.0.adopt_received(snapshot).await
    }
    async fn discard_received(&self, snapshot: &SnapshotMeta) -> Stored<()> {
        self.0.discard_received(snapshot).await
    }
    async fn open(&self, id: u64) -> Stored<Box<dyn io::Read + Send>> {
        self.0.open(id).await
    }
    async fn retain(&self, ids: &[u64]) -> Stored<()> {
        self.0.retain(ids).await
    }
    async fn erase(&self) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}

impl<T: GroupStorage> GroupStorage for Bare<T> {
    fn open(&self, group: GroupId) -> Stored<Storages> {
        self.0.open(group)
    }
    fn remove(&self, group: GroupId) -> Stored<()> {
        self.0.remove(group)
    }
    fn stored_groups(&self) -> Result<Vec<GroupId>, StorageError> {
        Err(StorageError::Unsupported)
    }
    fn protect_replicas(&self, _: &[GroupId]) -> Result<(), Unsupported> {
        Err(Unsupported)
    }
    fn damage(&self, _: GroupId) -> Result<Option<GroupDamage>, Unsupported> {
        Err(Unsupported)
    }
    fn repair(&self, _: GroupId, _: Duration) -> Result<(), StorageError> {
        Err(StorageError::Unsupported)
    }
}

/// Runs each task on a plain thread, outside of tokio. It borrows only the timers and the workers.
pub(super) struct Threads(TokioRuntime, Handle);

impl Threads {
    pub(super) fn new() -> Threads {
        Threads(TokioRuntime::current(), Handle::current())
    }
}

struct Entering(Box<dyn Timer>, Handle);

impl Timer for Entering {
    fn reset(&mut self, at: Time) {
        let _entered = self.1.enter();
        self.0.reset(at);
    }
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let _entered = self.1.enter();
        self.0.poll(context)
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Runtime for Threads {
    fn spawn(&self, _: &'static str, _: Affinity, task: BoxFuture<'static, ()>) {
        thread::spawn(|| {
            let (waker, mut task) = (Waker::from(Arc::new(Unpark(thread::current()))), pin!(task));
            while task.as_mut().poll(&mut Context::from_waker(&waker)) == Poll::Pending {
                thread::park();
            }
        });
    }
    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        self.0.blocking(name, work)
    }
    fn now(&self) -> Time {
        self.0.now()
    }
    fn timer(&self) -> Box<dyn Timer> {
        Box::new(Entering(self.0.timer(), self.1.clone()))
    }
    fn random(&self) -> u64 {
        self.0.random()
    }
    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}
