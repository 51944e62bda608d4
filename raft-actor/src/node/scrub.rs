//! The task that runs a [`Scrubber`], and reports its findings to the consensus actor.

use std::time::Duration;

use crate::{
    actors::messages::{Scrubbed, ToConsensus},
    runtime::{SharedRuntime, mailbox::Addr, on_worker, sleep},
    state_machine::BatchStateMachine,
    storage::Scrubber,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// The number of intervals between two passes. Without a pause, a small storage would be read every second.
const PAUSE_INTERVALS: u64 = 10;

/// Checks a storage until the consensus actor has stopped.
pub(crate) async fn scrub<S: BatchStateMachine>(
    runtime: SharedRuntime,
    (storage, mut scrubber): (Scrubbed, Box<dyn Scrubber>),
    bytes_per_second: impl Fn() -> u64,
    consensus: Addr<ToConsensus<S>>,
) {
    // Groups start together. If they also ran their checks together, each would need a worker thread.
    sleep(&runtime, Duration::from_nanos(runtime.random() % INTERVAL.as_nanos() as u64)).await;
    // A scrubber reads whole records, so it can exceed its limit. Later calls then read less.
    let (mut excess, mut pause, mut had_problem) = (0_u64, 0_u64, false);
    while !consensus.is_closed() {
        let allowed = bytes_per_second();
        let bytes_max = if pause > 0 { 0 } else { allowed.saturating_sub(excess) };
        let check = move || (scrubber.check(bytes_max), scrubber);
        let Some((result, returned)) = on_worker(&runtime, "scrub", check).await else { return };
        scrubber = returned;
        let findings = match result {
            Ok(findings) => findings,
            Err(error) => return consensus.send(ToConsensus::Failed { reason: format!("storage: {error}") }),
        };
        excess = excess.saturating_add(findings.bytes_read).saturating_sub(allowed);
        pause = if findings.is_pass_complete { PAUSE_INTERVALS } else { pause.saturating_sub(1) };
        let has_problem = findings.damage.is_some() || findings.warning.is_some();
        if std::mem::replace(&mut had_problem, has_problem) || has_problem {
            consensus.send(ToConsensus::Scrubbed(storage, Box::new(findings)));
        }
        sleep(&runtime, INTERVAL).await;
    }
}
