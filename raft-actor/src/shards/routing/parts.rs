//! Copies a shard between nodes in parts. Writes to other shards can run between two parts.
//!
//! A large part would silence a slow link for longer than an election timeout, and small ones would prolong
//! the move on a fast link. So the parts grow for as long as that adds little to their time.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};

use super::{Addressee, Router, WAIT_MAX};
use crate::{
    environment::runtime::{on_worker, timeout},
    model::{
        error::WriteError,
        types::{NodeId, Time},
    },
    shards::{
        requests::{Outcome, Reply, Request, Target},
        state::Export,
    },
};

const BYTES_MIN: u64 = 16 << 10;
const BYTES_MAX: u64 = 256 << 10;

/// The snapshot of a frozen shard, as one node has written it.
pub(crate) struct ShardCopy {
    pub(crate) bytes: Bytes,
    pub(crate) checksum: u32,
}

/// What the earlier parts have shown about a link.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    bytes: u64,
    quickest: Duration,
}

pub(crate) struct PartSize<'a> {
    router: &'a Router,
    pub(crate) pace: Pace,
    began: Option<Time>,
}

impl<'a> PartSize<'a> {
    pub(crate) fn new(router: &'a Router) -> PartSize<'a> {
        PartSize { router, pace: Pace { bytes: BYTES_MIN, quickest: Duration::MAX }, began: None }
    }

    /// Call this when the previous part has arrived.
    pub(super) fn next_bytes(&mut self) -> u64 {
        let now = self.router.runtime().now();
        if let Some(took) = self.began.replace(now).map(|began| now.since(began)) {
            self.pace.quickest = self.pace.quickest.min(took);
            if took - self.pace.quickest < self.router.config.election_timeout_min / 8 {
                self.pace.bytes = BYTES_MAX.min(self.pace.bytes * 2);
            }
        }
        self.pace.bytes.min(self.router.config.command_bytes_max.div_ceil(2))
    }

    pub(crate) fn split(&mut self, mut data: Bytes) -> impl Iterator<Item = Bytes> {
        std::iter::from_fn(move || {
            (!data.is_empty()).then(|| data.split_to(data.len().min(self.next_bytes() as usize)))
        })
    }
}

pub(crate) fn export(offset: u64, bytes_max: u64) -> Request {
    Request::Export { offset, bytes_max }
}

/// All parts must come from the same node, because two nodes may encode the same state differently.
pub(crate) async fn download(
    router: &Router,
    node: NodeId,
    source: Target,
    part: impl Fn(u64, u64) -> Request,
) -> Result<ShardCopy, String> {
    let (mut bytes, mut part_size) = (BytesMut::new(), PartSize::new(router));
    loop {
        let bytes_max = if node == router.groups.id() { u64::MAX } else { part_size.next_bytes() };
        let request: Request = part(bytes.len() as u64, bytes_max);
        let (part, size, checksum) = match router.send_to_node(node, source, request).await {
            Ok(Reply::Part { part, size, checksum }) => (part, size, checksum),
            Ok(_) | Err(WriteError::Unknown) => return Err(format!("node {node} sends no copy in time")),
            Err(error) => return Err(format!("node {node} sends no copy: {error}")),
        };
        if part.len() as u64 == size {
            return Ok(ShardCopy { bytes: part, checksum });
        }
        bytes.reserve((size as usize).saturating_sub(bytes.len()));
        bytes.extend_from_slice(&part);
        if bytes.len() as u64 >= size {
            if crate::shards::checksum(&bytes) != checksum {
                return Err(format!("node {node} has sent parts of different snapshots"));
            }
            return Ok(ShardCopy { bytes: bytes.freeze(), checksum });
        }
    }
}

pub(crate) async fn part_of(at: &Addressee<'_>, export: Arc<Export>, offset: u64, bytes_max: u64) -> Outcome {
    let Addressee { router, replica, .. } = at;
    let written = on_worker(router.runtime(), "export of a shard", move || export.bytes()).await;
    let written = written.ok_or(WriteError::Stopped)?;
    if written.is_err() {
        timeout(router.runtime(), WAIT_MAX, replica.report_snapshot_error()).await;
    }
    let (bytes, checksum) = written.map_err(|reason| WriteError::Rejected { reason })?;
    let size = bytes.len() as u64;
    let [start, end] = [offset, offset.saturating_add(bytes_max)].map(|at| at.min(size) as usize);
    Ok(Reply::Part { part: bytes.slice(start..end), size, checksum })
}
