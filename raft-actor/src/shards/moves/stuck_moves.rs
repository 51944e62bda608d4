//! Raises an alarm if shards should move to a group, but none arrives.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    model::{
        status::{Alarm, problems::ProblemKind},
        types::{GroupId, ShardId, Time},
    },
    shards::state::ShardMap,
};

const STUCK_AFTER: Duration = Duration::from_secs(30);

/// The groups that await shards. Every node keeps their times, so a new leader does not end an alarm.
#[derive(Default)]
pub(crate) struct Arrivals(Mutex<BTreeMap<GroupId, Awaited>>);

#[derive(Default)]
struct Awaited {
    shards: BTreeSet<ShardId>,
    /// The last arrival or progress, or else the start of the first move.
    since: Time,
    error: Option<String>,
}

impl Arrivals {
    pub(crate) fn follow(&self, map: &ShardMap, now: Time) {
        let mut groups = self.0.lock();
        let mut before = std::mem::take(&mut *groups);
        for (shard, group) in map.placements().filter_map(|(shard, it)| Some((shard, it.moving_to?))) {
            groups.entry(group).or_default().shards.insert(shard);
        }
        for (group, awaited) in &mut *groups {
            let lasting = before.remove(group).filter(|it| it.shards.is_subset(&awaited.shards));
            (awaited.since, awaited.error) = lasting.map_or((now, None), |it| (it.since, it.error));
        }
    }

    /// Called for each copied part. After an error, only an arrival counts, because each retry copies again.
    pub(super) fn note_progress(&self, group: GroupId, now: Time) {
        if let Some(awaited) = self.0.lock().get_mut(&group).filter(|it| it.error.is_none()) {
            awaited.since = now;
        }
    }

    pub(super) fn note_error(&self, group: GroupId, error: &str) {
        self.0.lock().entry(group).and_modify(|awaited| awaited.error = Some(error.to_owned()));
    }

    /// Only the leader of a group reports it, because it pulls the shards, and knows the cause.
    pub(crate) fn alarms(&self, now: Time, leads: impl Fn(&GroupId) -> bool) -> Vec<Alarm> {
        let groups = self.0.lock();
        let stuck = groups.iter().filter(|(group, it)| now.since(it.since) >= STUCK_AFTER && leads(group));
        Vec::from_iter(stuck.map(|(group, Awaited { error, .. })| {
            ProblemKind::MoveStuck.alarm(format!(
                "No shard has arrived in group {group} for over {STUCK_AFTER:?}, and a moving shard can be \
                 unavailable: {}. See \"If a move is stuck\" in the book.",
                error.as_deref().unwrap_or("the current attempt has not ended")
            ))
        }))
    }
}
