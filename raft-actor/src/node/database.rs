//! The task that lets a database do its background work, and reports its problems to the actors.

use std::time::Duration;

use crate::{
    actors::messages::{DatabaseProblems, ToApplier, ToConsensus},
    environment::runtime::{SharedRuntime, mailbox::Addr, on_worker, sleep},
    state::state_machine::{DatabaseWork, SharedMonitor},
};

/// A database on a full disk retries as often as the log does.
const INTERVAL: Duration = Duration::from_millis(200);

const SCRUB_INTERVAL: Duration = Duration::from_secs(1);
const SCRUB_PAUSE: Duration = Duration::from_secs(10);

/// The pauses between two rewrites. Commands wait for each, and a failing disk can damage every new file.
const REWRITE_PAUSE_MIN: Duration = Duration::from_secs(10);
const REWRITE_PAUSE_MAX: Duration = Duration::from_secs(300);

/// Runs until the consensus actor has stopped. That actor already knows the problems in `reported`.
pub(super) async fn watch_database(
    runtime: SharedRuntime,
    (monitor, mut reported): (SharedMonitor, DatabaseProblems),
    scrub_bytes_per_second: u64,
    (consensus, applier): (Addr<ToConsensus>, Addr<ToApplier>),
) {
    let (mut next_scrub, mut next_rewrite) = (runtime.now().after(SCRUB_INTERVAL), runtime.now());
    let mut rewrite_pause = REWRITE_PAUSE_MIN;
    // The log has the other half.
    let share = scrub_bytes_per_second.div_ceil(2);
    while !consensus.is_closed() {
        let (scrub_bytes, shared) = (if runtime.now() >= next_scrub { share } else { 0 }, monitor.clone());
        let Some(work) = on_worker(&runtime, "database", move || shared.work(scrub_bytes)).await else {
            return;
        };
        let (DatabaseWork { scrubbed_bytes, is_pass_complete, .. }, now) = (work, runtime.now());
        if scrub_bytes > 0 {
            // The scrub reads whole rows, so it can exceed its share.
            let intervals = u32::try_from(scrubbed_bytes / share).unwrap_or(u32::MAX).max(1);
            let pause = if is_pass_complete { SCRUB_PAUSE } else { Duration::ZERO };
            next_scrub = now.after(pause.max(SCRUB_INTERVAL * intervals));
        }
        if monitor.failure().is_some() {
            applier.send(ToApplier::CheckDatabase { rewrites: false });
        } else if work.needs_rewrite && now >= next_rewrite {
            applier.send(ToApplier::CheckDatabase { rewrites: true });
            (next_rewrite, rewrite_pause) =
                (now.after(rewrite_pause), REWRITE_PAUSE_MAX.min(rewrite_pause * 2));
        } else if now >= next_rewrite.after(REWRITE_PAUSE_MIN) {
            rewrite_pause = REWRITE_PAUSE_MIN;
        }
        let problems = DatabaseProblems::of(&*monitor);
        if problems != reported {
            reported = problems.clone();
            consensus.send(ToConsensus::Database(Box::new(problems)));
        }
        if !work.has_more {
            sleep(&runtime, INTERVAL).await;
        }
    }
}
