//! The alarms about the application's tasks, outboxes and idempotency keys.

use std::{collections::BTreeMap, time::Duration};

use super::{Alarm, Evidence, problems::ProblemKind};
use crate::{error::wording::undelivered_key, types::Role};

/// A burst of events raises no alarm if the receiver takes it within this time.
const BURST_TIME: Duration = Duration::from_secs(2);

/// Several groups can give the same alarm.
pub(super) fn of(evidence: &Evidence) -> Vec<Alarm> {
    // One alarm per task, however many groups run it.
    let tasks: BTreeMap<_, _> = evidence.groups.values().flat_map(|it| &it.failing_tasks).collect();
    let of_tasks = tasks.into_iter().map(|(name, reason)| failing_task(name, reason));
    // A follower can lag, and a drill delivers nothing.
    let leaders = evidence.groups.values().filter(|it| it.role == Role::Leader && !it.is_drill);
    let filling =
        leaders.flat_map(|it| &it.outboxes).filter(|(_, it)| it.is_congested && it.age >= BURST_TIME);
    let of_outboxes = filling.map(|(name, _)| {
        let message = format!(
            "The outbox `{name}` is at least half full, and is not draining. A full one refuses new events. \
             Check its receiver, and run `raftctl outbox`. With shards, it also waits for a running backup."
        );
        ProblemKind::OutboxBacklog.alarm(message)
    });
    let of_keys = evidence.groups.values().any(|it| it.lacks_room_for_keys).then(|| {
        let message = "Writes with a new idempotency key were refused within the last minute. Raise \
                       `idempotency_keys_max`, with shards also `idempotency_node_keys_max`, or lower \
                       `idempotency_key_lifetime`.";
        ProblemKind::IdempotencyKeysFull.alarm(message)
    });
    of_tasks.chain(of_outboxes).chain(of_keys).collect()
}

fn failing_task(name: &str, reason: &str) -> Alarm {
    let mut message = format!("The task `{name}` fails: {reason}");
    if let Some(key) = undelivered_key(reason) {
        message += &format!(
            ". The leader keeps retrying, so check the receiver. If it will never accept this event, \
             discard the event with `raftctl outbox skip {name} {key}`. `raftctl outbox list {name} \
             --failing` shows all failing events."
        );
    }
    ProblemKind::TaskFailing.alarm(message)
}
