//! The task that runs a [`Scrubber`], and reports its findings to the consensus actor.

use std::{sync::Arc, time::Duration};

use super::running_groups::RunningGroups;
use crate::{
    actors::messages::{Scrubbed, ToConsensus},
    environment::{
        runtime::{SharedRuntime, Slot, mailbox::Addr, on_worker, sleep},
        storage::Scrubber,
    },
    model::types::Time,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// The number of groups that a process checks per interval. With more groups, each waits several intervals.
const GROUPS_PER_INTERVAL: u64 = 100;

/// The number of checks between two passes. Without a pause, a small storage would be read every second.
const PAUSE_CHECKS: u64 = 10;

/// A log can grow by this much in an interval. With less free space, further checks only measure the space,
/// so that the node compacts its log in time.
const GROWTH_BYTES_MAX: u64 = 1 << 30;
const CHECKS_PER_INTERVAL_MAX: u64 = 20;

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
    let (mut excess, mut pause, mut had_news) = (0_u64, 0_u64, false);
    let mut next_read: Time = runtime.now();
    while !consensus.is_closed() {
        let count: u64 = groups.as_ref().map_or(1, |groups| groups.count().max(1)) as u64;
        let intervals: u64 = count.div_ceil(GROUPS_PER_INTERVAL);
        let (interval, reads): (Duration, bool) = (INTERVAL * intervals as u32, runtime.now() >= next_read);
        let allowed: u64 = bytes_per_second.div_ceil(2 * count).saturating_mul(intervals * u64::from(reads));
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
        if reads {
            pause = if findings.is_pass_complete { PAUSE_CHECKS } else { pause.saturating_sub(1) };
            next_read = runtime.now().after(interval);
        }
        let free_bytes: u64 = findings.free_bytes.filter(|_| storage == Scrubbed::Log).unwrap_or(u64::MAX);
        let checks: u64 = (GROWTH_BYTES_MAX / free_bytes.max(1)).min(GROUPS_PER_INTERVAL / count);
        let has_news =
            findings.damage.is_some() || findings.warning.is_some() || findings.free_bytes.is_some();
        if std::mem::replace(&mut had_news, has_news) || has_news {
            consensus.send(ToConsensus::Scrubbed(storage, Box::new(findings)));
        }
        sleep(&runtime, interval / checks.clamp(1, CHECKS_PER_INTERVAL_MAX) as u32).await;
    }
}
