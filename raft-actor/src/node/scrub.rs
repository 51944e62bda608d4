//! The task that runs a [`Scrubber`], and reports its findings to the consensus actor.

use std::{sync::Arc, time::Duration};

use super::running_groups::RunningGroups;
use crate::{
    actors::messages::{Scrubbed, ToConsensus},
    runtime::{SharedRuntime, Slot, mailbox::Addr, on_worker, sleep},
    storage::Scrubber,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// The number of groups that a process checks per interval. With more groups, each waits several intervals.
const GROUPS_PER_INTERVAL: u64 = 100;

/// The number of checks between two passes. Without a pause, a small storage would be read every second.
const PAUSE_CHECKS: u64 = 10;

/// Checks a storage until the consensus actor has stopped. All storages of the process share the rate.
pub(crate) async fn scrub(
    runtime: SharedRuntime,
    (storage, mut scrubber): (Scrubbed, Box<dyn Scrubber>),
    bytes_per_second: u64,
    groups: Option<Arc<RunningGroups>>,
    consensus: Addr<ToConsensus>,
) {
    // Groups start together. This spreads their checks over the interval.
    sleep(&runtime, Duration::from_nanos(runtime.random() % INTERVAL.as_nanos() as u64)).await;
    // A scrubber reads whole records, so it can exceed its limit. Later calls then read less.
    let (mut excess, mut pause, mut had_problem) = (0_u64, 0_u64, false);
    while !consensus.is_closed() {
        let count: u64 = groups.as_ref().map_or(1, |groups| groups.count().max(1)) as u64;
        let intervals: u64 = count.div_ceil(GROUPS_PER_INTERVAL);
        let allowed: u64 = bytes_per_second.div_ceil(2 * count).saturating_mul(intervals);
        let slot: Option<Slot> = match &groups {
            Some(groups) => Some(groups.scrub_slots.acquire(&*runtime).await),
            None => None,
        };
        let bytes_max = if pause > 0 { 0 } else { allowed.saturating_sub(excess) };
        let check = move || (scrubber.check(bytes_max), scrubber);
        let Some((result, returned)) = on_worker(&runtime, "scrub", check).await else { return };
        drop(slot);
        scrubber = returned;
        let findings = match result {
            Ok(findings) => findings,
            Err(error) => return consensus.send(ToConsensus::Failed { reason: format!("storage: {error}") }),
        };
        excess = excess.saturating_add(findings.bytes_read).saturating_sub(allowed);
        pause = if findings.is_pass_complete { PAUSE_CHECKS } else { pause.saturating_sub(1) };
        let has_problem = findings.damage.is_some() || findings.warning.is_some();
        if std::mem::replace(&mut had_problem, has_problem) || has_problem {
            consensus.send(ToConsensus::Scrubbed(storage, Box::new(findings)));
        }
        sleep(&runtime, INTERVAL * intervals as u32).await;
    }
}
