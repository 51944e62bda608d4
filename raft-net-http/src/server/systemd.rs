//! Tells systemd when the node has started, for a unit with `Type=notify`.

use std::{future::pending, time::Duration};

use raft_actor::{internal::host::Host, shards::MAP_GROUP, status::Evidence};
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};

use super::exit::report_warning;

const EXTEND_EVERY: Duration = Duration::from_secs(1);
/// The default of `TimeoutStartSec`.
const EXTENSION_MICROS: u32 = 90_000_000;

/// Each check asks every group, so the pauses grow.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Reports that the node is ready once it has replayed its own log. If the node fails there, this never
/// returns, so that the start fails.
pub(super) async fn notify_after_replay(host: Option<Host>) {
    if let Some(host) = host {
        tokio::select! {
            () = replayed(&host) => {}
            () = extend_timeout() => {}
        }
    }
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready]) {
        report_warning(&format!("cannot tell the service manager that the node has started: {error}"));
    }
}

async fn extend_timeout() {
    loop {
        sleep(EXTEND_EVERY).await;
        // If the socket fails, the last message reports that.
        let _ = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(EXTENSION_MICROS)]);
    }
}

async fn replayed(host: &Host) {
    let (mut pause, mut replaying_at) = (PAUSE_MIN, Instant::now());
    loop {
        let evidence: Evidence = host.evidence().await;
        if is_ending(&evidence) {
            return pending().await;
        }
        if evidence.groups.values().any(|it| it.is_replaying && it.failure.is_none()) {
            replaying_at = Instant::now();
        } else if !awaits_data_groups(&evidence, replaying_at.elapsed()) {
            return;
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// A process outlives a failed group, unless that is its last one, or has the shard map.
fn is_ending(Evidence { groups, layout, .. }: &Evidence) -> bool {
    let needed = || groups.iter().filter(|(id, _)| layout.is_none() || **id == MAP_GROUP);
    needed().next().is_some() && needed().all(|(_, status)| status.failure.is_some())
}

/// Data groups start only after a leader has confirmed the map. A cluster that works has one within two
/// election timeouts. Otherwise, the next node may wait for this one to be ready.
fn awaits_data_groups(evidence: &Evidence, waited: Duration) -> bool {
    let has_map: bool = evidence.layout.as_ref().is_some_and(|layout| !layout.members.is_empty());
    let election = evidence.groups.get(&MAP_GROUP).and_then(|it| it.election_timeout).unwrap_or_default();
    evidence.is_starting_groups && (has_map || waited < election.saturating_mul(2))
}
