//! The thread that follows a node without touching the destination.

use std::{
    thread,
    time::{Duration, Instant},
};

use raft_actor::{status::Status, types::LogIndex};
use tokio::{runtime::Runtime, time::timeout};

use super::{Archiver, TICK, state::now_ms};

/// A slower read says too little about the time of its entries. An idle node reads this often.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn run(archiver: &Archiver, runtime: &Runtime) {
    let mut marked: (Option<LogIndex>, Instant) = (None, Instant::now());
    while !archiver.node.has_stopped() {
        let status: Status = runtime.block_on(archiver.node.status());
        let members = &status.membership;
        let rank = members.nodes().filter(|node| !members.is_witness(*node) && *node < status.id).count();
        {
            let mut state = archiver.shared.state();
            state.rank = rank as u32;
            state.follow(status.first_index.previous(), status.applied_index, Instant::now());
        }
        if status.leader.is_some()
            && (marked.0 != Some(status.applied_index) || marked.1.elapsed() >= READ_TIMEOUT)
        {
            marked = (mark(archiver, runtime), Instant::now());
        }
        thread::sleep(TICK);
    }
}

/// Notes where the log ends now. A node that lags applies late, so only a linearizable read shows that.
pub(super) fn mark(archiver: &Archiver, runtime: &Runtime) -> Option<LogIndex> {
    let read = async {
        archiver.node.catch_up().await.ok()?;
        Some(archiver.node.status().await.applied_index)
    };
    // A frozen process can get the result before its timer fires.
    let began = Instant::now();
    let index: LogIndex = runtime.block_on(async { timeout(READ_TIMEOUT, read).await }).ok()??;
    let time_ms: u64 = now_ms();
    (began.elapsed() <= READ_TIMEOUT).then(|| archiver.shared.state().mark(index, time_ms))?;
    Some(index)
}
