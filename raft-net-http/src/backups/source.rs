//! Takes a linearizable backup of a node or of all shards, piece by piece.

use std::{
    io::{self, Write},
    iter,
    sync::Arc,
    thread,
    time::Duration,
};

use bytes::Bytes;
use raft_actor::{
    backup::Backup,
    node::{AnyNode, Consistency},
    transport::Transport,
    types::ClusterId,
};
use tokio::{
    runtime::{Builder, Runtime},
    sync::mpsc,
    time::timeout,
};

use crate::nodes::{Nodes, Served};

/// The maximum number of pieces that wait for the destination. Each of them has up to 256 KiB.
const PIECES_MAX: usize = 4;

/// How long a destination that hangs can keep a view of the state alive.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

type BoxedPieces<'a> = Box<dyn Iterator<Item = io::Result<Bytes>> + 'a>;

/// The node, for a thread that blocks.
pub(super) struct Source {
    nodes: Nodes,
    pub(super) cluster: ClusterId,
    /// Reaches the admin routes of the other members, if the program has them.
    pub(super) peers: Option<Arc<dyn Transport>>,
    pub(super) runtime: Runtime,
}

impl Source {
    pub(super) fn new(
        nodes: Nodes,
        cluster: ClusterId,
        peers: Option<Arc<dyn Transport>>,
    ) -> io::Result<Source> {
        Ok(Source { nodes, cluster, peers, runtime: Builder::new_current_thread().enable_all().build()? })
    }

    pub(super) fn node(&self) -> Option<Arc<dyn AnyNode>> {
        self.nodes.main_group()
    }

    /// Waits for this long, and returns whether the node still runs.
    pub(super) fn runs_after(&self, pause: Duration) -> bool {
        let stopped = async {
            match &self.nodes {
                Nodes::Groups(groups) => Served::stopped(groups).await,
                _ => self.node()?.stopped().await,
            }
        };
        self.runtime.block_on(async { timeout(pause, stopped).await.is_err() })
    }

    /// The first piece is the header.
    pub(super) fn take(&self, node: &dyn AnyNode) -> io::Result<BoxedPieces<'_>> {
        let Some(groups) = self.nodes.groups() else {
            let backup = self.runtime.block_on(node.backup(Consistency::Linearizable));
            return pieces_of(backup.map_err(io::Error::other)?, self.cluster);
        };
        if groups.data_groups().is_none() {
            return Err(io::Error::other("scheduled backups need one Raft group or a sharded cluster"));
        }
        // The header comes from a local read.
        self.runtime.block_on(node.catch_up()).map_err(io::Error::other)?;
        let backup = self.runtime.block_on(groups.backup_shards(self.cluster, Consistency::Linearizable));
        let mut backup = backup.map_err(io::Error::other)?;
        let next = move || self.runtime.block_on(backup.next_piece()).map_err(io::Error::other).transpose();
        Ok(Box::new(iter::from_fn(next)))
    }
}

/// The state machine writes on a thread of its own, which gives up if the destination stalls.
fn pieces_of(backup: Backup, cluster: ClusterId) -> io::Result<BoxedPieces<'static>> {
    let (sender, mut pieces) = mpsc::channel(PIECES_MAX);
    let write = move || {
        let runtime: Runtime = Builder::new_current_thread().enable_time().build()?;
        backup.write_to(cluster, &mut Queue { sender, runtime })
    };
    let mut writer = Some(thread::Builder::new().name("raft-backup".to_owned()).spawn(write)?);
    Ok(Box::new(iter::from_fn(move || match pieces.blocking_recv() {
        Some(piece) => Some(Ok(piece)),
        None => {
            let panicked = |_| Err(io::Error::other("the state machine has panicked"));
            writer.take()?.join().unwrap_or_else(panicked).err().map(Err)
        }
    })))
}

struct Queue {
    sender: mpsc::Sender<Bytes>,
    runtime: Runtime,
}

impl Write for Queue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent =
            self.runtime.block_on(self.sender.send_timeout(Bytes::copy_from_slice(bytes), STALL_TIMEOUT));
        let stalled = |_| io::Error::other(format!("the destination took no data for {STALL_TIMEOUT:?}"));
        sent.map(|()| bytes.len()).map_err(stalled)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
