//! Delivers the events of one outbox until it is empty, or its shard has left.
//!
//! Attempts, one read and one acknowledgement run side by side. With a concurrency of 1, no event begins
//! before the previous one is finished. Otherwise, a failing event has its own backoff, and delays no other.

use std::{collections::VecDeque, future::pending, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::{AbortHandle, AbortRegistration, Abortable, Either, select},
    stream::FuturesUnordered,
};
use tokio::sync::SemaphorePermit;

use super::{
    delivery::{ACKNOWLEDGE_EVERY, Found, GRACE, Leader, Refusal},
    tracker::{Acknowledgement, Events, Failure, Tracker},
};
use crate::{
    environment::runtime::{BoxFuture, Runtime as _, timeout},
    model::{
        error::{WriteError, wording::CANNOT_DELIVER},
        types::{ShardId, Time},
    },
    node::{FeedEvent, retry::Retry},
    state::state_machine::WaitingEvent,
};

/// An acknowledgement is also due after this many events.
const ACKNOWLEDGED_EVENTS: usize = 256;

/// An event that has waited this long for its attempt is read again, because a command can change it.
const FRESH: Duration = Duration::from_secs(1);

/// Each failed retry delays the next one by this time, so a dead receiver gets at most 100 per second.
const RETRY_GAP: Duration = Duration::from_millis(10);

const SLOW_FAILURE: Duration = Duration::from_secs(1);

const IGNORED: &str = "`apply` does not call `Outbox::acknowledge` for the acknowledgement";

enum Step<'a> {
    /// `acknowledged` is from the beginning of the read.
    Read {
        turn: Option<SemaphorePermit<'a>>,
        acknowledged: u64,
        found: Result<Option<Found>, String>,
    },
    /// It has no result if an operator has skipped the event.
    Attempt {
        number: u64,
        is_retry: bool,
        began: Time,
        result: Option<Result<(), Refusal>>,
    },
    Acknowledged(Acknowledgement, Result<bool, WriteError>),
    Arrived,
}

#[derive(Default)]
struct State<'a> {
    work: FuturesUnordered<BoxFuture<'a, Step<'a>>>,
    /// The events that wait for an attempt, and until when they may get it.
    new: VecDeque<WaitingEvent>,
    retries: VecDeque<WaitingEvent>,
    fresh_until: Time,
    running: usize,
    retrying: usize,
    next_retry: Time,
    /// The first attempt runs in this outbox's turn. Each further one has a permit.
    turn: Option<SemaphorePermit<'a>>,
    permits: Vec<SemaphorePermit<'a>>,
    hangs: bool,
    is_reading: bool,
    is_acknowledging: bool,
    awaits_event: bool,
    /// The number of the latest event, if the last read has found no new one.
    end: Option<u64>,
    acknowledged: u64,
    /// How many events have been finished since then, and when the first one must be acknowledged.
    unacknowledged: usize,
    acknowledge_at: Option<Time>,
    read_failure: Option<Failure>,
    acknowledgement_failure: Option<Failure>,
    alarm: Option<(String, Retry)>,
}

struct Drain<'a> {
    leader: &'a Leader,
    shard: Option<ShardId>,
    is_ordered: bool,
    state: State<'a>,
}

pub(super) async fn drain(leader: &Leader, shard: Option<ShardId>) -> Option<ShardId> {
    let (tracker, runtime): (Arc<Tracker>, _) = (leader.track(shard), &leader.node.0.runtime);
    let mut drain =
        Drain { leader, shard, is_ordered: leader.delivery.concurrency == 1, state: State::default() };
    loop {
        let Some(pause) = drain.begin_work(&mut tracker.lock(), runtime.now()) else { return shard };
        let work = &mut drain.state.work;
        let next = async {
            match work.next().await {
                Some(step) => step,
                None => pending().await,
            }
        };
        let step: Option<Option<Step<'_>>> = timeout(runtime, pause, async {
            match select(pin!(next), pin!(tracker.skipped.notified())).await {
                Either::Left((step, _)) => Some(step),
                Either::Right(_) => None,
            }
        })
        .await;
        match step {
            Some(Some(Step::Read { found: Ok(None), .. })) => return shard,
            Some(Some(step)) => drain.ended(step, &mut tracker.lock(), runtime.now()),
            Some(None) => (drain.state.read_failure, drain.state.end) = (None, None),
            None => {}
        }
    }
}

impl<'a> Drain<'a> {
    /// Begins all that is due. Returns when to call this again, or `None` if the outbox is empty.
    fn begin_work(&mut self, events: &mut Events, now: Time) -> Option<Duration> {
        if now >= self.state.fresh_until {
            (self.state.new, self.state.retries) = Default::default();
        }
        self.begin_attempts(events, now);
        let has_unfinished: bool = events.unfinished().next().is_some();
        let state: &mut State<'a> = &mut self.state;
        if self.is_ordered && has_unfinished && state.running == 0 {
            state.new.clear();
        }
        let is_idle: bool = state.running == 0 && state.new.is_empty() && state.retries.is_empty();
        state.turn.take_if(|_| is_idle && !state.is_reading);
        state.permits.truncate(state.running.saturating_sub(1));
        self.begin_acknowledgement(events, is_idle, now);
        self.begin_read(events, is_idle, now);
        self.raise_alarm(events, now);

        let state: &State<'a> = &self.state;
        let is_settled: bool = !(has_unfinished || state.is_reading || state.is_acknowledging)
            && !events.has_progress_since(state.acknowledged);
        if is_settled && is_idle && state.end.is_some() {
            return None;
        }
        let failures = [&state.read_failure, &state.acknowledgement_failure].map(|it| Some(it.as_ref()?.due));
        let times =
            failures.into_iter().chain([events.next_due(), Some(state.next_retry), state.acknowledge_at]);
        // Another shard may return a permit meanwhile.
        Some(times.flatten().filter(|it| *it > now).map(|it| it.since(now)).fold(FRESH, Duration::min))
    }

    fn begin_attempts(&mut self, events: &mut Events, now: Time) {
        let delivery = &self.leader.delivery;
        while self.state.running < delivery.concurrency {
            let state: &mut State<'a> = &mut self.state;
            let is_retry: bool = !state.retries.is_empty();
            let is_next: bool = !(self.is_ordered && events.unfinished().next().is_some());
            if !is_retry && (state.new.is_empty() || !is_next) {
                return;
            }
            if state.running > state.permits.len() {
                let Ok(permit) = delivery.extra_attempts.try_acquire() else { return };
                state.permits.push(permit);
            }
            let Some((number, value)) = state.retries.pop_front().or_else(|| state.new.pop_front()) else {
                return;
            };
            let (attempt, registration) = AbortHandle::new_pair();
            if !is_retry && number > events.begun {
                events.begin(number, attempt);
            } else if !events.begin_retry(number, attempt) {
                continue;
            }
            let ((key_prefix, origin), shard) = (events.key_parts, self.shard);
            let event = value.map(|value| FeedEvent { shard, number, value, key_prefix, origin });
            self.begin_attempt((number, event), is_retry, registration, now);
        }
    }

    fn begin_attempt(
        &mut self,
        (number, event): (u64, Result<FeedEvent<Bytes>, String>),
        is_retry: bool,
        registration: AbortRegistration,
        began: Time,
    ) {
        let (leader, state) = (self.leader, &mut self.state);
        (state.running, state.retrying) = (state.running + 1, state.retrying + usize::from(is_retry));
        state.work.push(Box::pin(async move {
            let result = Abortable::new(leader.attempt(event), registration).await.ok();
            Step::Attempt { number, is_retry, began, result }
        }));
    }

    fn begin_acknowledgement(&mut self, events: &mut Events, is_idle: bool, now: Time) {
        let (leader, shard, state) = (self.leader, self.shard, &mut self.state);
        if state.is_acknowledging || !events.has_progress_since(state.acknowledged) {
            return;
        }
        let due: Time = *state.acknowledge_at.get_or_insert(now.after(ACKNOWLEDGE_EVERY));
        let is_due: bool = match &state.acknowledgement_failure {
            Some(failure) => now >= failure.due,
            None => is_idle || now >= due || state.unacknowledged >= ACKNOWLEDGED_EVENTS,
        };
        if is_due {
            (state.is_acknowledging, state.unacknowledged, state.acknowledge_at) = (true, 0, None);
            let acknowledgement: Acknowledgement = events.acknowledgement();
            state.work.push(Box::pin(async move {
                let result = leader.acknowledge(shard, &acknowledgement).await;
                Step::Acknowledged(acknowledgement, result)
            }));
        }
    }

    fn begin_read(&mut self, events: &mut Events, is_idle: bool, now: Time) {
        let (leader, shard, state) = (self.leader, self.shard, &mut self.state);
        let delivery = &leader.delivery;
        // A busy outbox keeps its turn only while no other one waits for it.
        let may_overlap: bool = !self.is_ordered && delivery.attempts.available_permits() > 0;
        let has_failed = |failure: &Option<Failure>| failure.as_ref().is_some_and(|it| now < it.due);
        if state.is_reading
            || !(may_overlap || (is_idle && !state.is_acknowledging))
            || has_failed(&state.read_failure)
            || has_failed(&state.acknowledgement_failure)
        {
            return;
        }
        // Retries leave half of the attempts to new events.
        let room: usize = delivery.concurrency.div_ceil(2).saturating_sub(state.retrying);
        let room: usize = if state.retries.is_empty() && now >= state.next_retry { room } else { 0 };
        let retries: Vec<u64> = events.due(now).take(room.min(ACKNOWLEDGED_EVENTS)).collect();
        let has_unfinished: bool = events.unfinished().next().is_some();
        let wants_new: bool = state.new.is_empty() && !(self.is_ordered && has_unfinished);
        if let Some(end) = state.end.filter(|_| wants_new && has_unfinished && !state.awaits_event) {
            state.awaits_event = true;
            state.work.push(Box::pin(async move {
                leader.wait_for_event_after(shard, end).await;
                Step::Arrived
            }));
        }
        let after: Option<u64> = (wants_new && state.end.is_none()).then_some(events.begun);
        if after.is_none() && retries.is_empty() {
            return;
        }
        let turns = if state.hangs { &delivery.retries } else { &delivery.attempts };
        let (needs_turn, acknowledged) = (state.turn.is_none(), state.acknowledged);
        state.is_reading = true;
        state.work.push(Box::pin(async move {
            let turn = if needs_turn { turns.acquire().await.ok() } else { None };
            Step::Read { turn, acknowledged, found: leader.read(shard, after, retries).await }
        }));
    }

    fn ended(&mut self, step: Step<'a>, events: &mut Events, now: Time) {
        let (state, random) = (&mut self.state, || self.leader.node.0.runtime.random());
        let failed = |failure: &mut Option<Failure>, reason: Option<String>| {
            *failure = reason.map(|it| Failure::after(failure.take(), &it, Duration::ZERO, now, random()));
        };
        match step {
            Step::Read { turn, acknowledged, found } => {
                (state.is_reading, state.turn) = (false, turn.or(state.turn.take()));
                let Ok(Some(found)) = found else { return failed(&mut state.read_failure, found.err()) };
                let is_ignored: bool = self.is_ordered && found.delivered < acknowledged;
                failed(&mut state.read_failure, is_ignored.then(|| IGNORED.to_owned()));
                state.acknowledged =
                    if is_ignored { found.delivered } else { state.acknowledged.max(found.delivered) };
                (events.key_parts, events.takes_singles) = (found.key_parts, found.takes_singles);
                events.finish_through(found.delivered);
                found.gone.into_iter().for_each(|number| events.finish(number));
                if state.new.is_empty() {
                    state.fresh_until = now.after(FRESH);
                }
                state.retries.extend(found.retries);
                if let Some(new) = found.new {
                    (state.end, state.new) =
                        ((new.is_empty() && !is_ignored).then_some(found.last), new.into());
                }
            }
            Step::Attempt { number, is_retry, began, result } => {
                (state.running, state.retrying) = (state.running - 1, state.retrying - usize::from(is_retry));
                state.hangs = matches!(result, Some(Err(_))) && now.since(began) >= SLOW_FAILURE;
                if let Some(Err(Refusal { reason, delay })) = result {
                    events.fail(number, &reason, delay, now, random());
                    state.next_retry = state.next_retry.max(now).after(RETRY_GAP * u32::from(is_retry));
                } else {
                    events.finish(number);
                    state.unacknowledged += 1;
                }
            }
            Step::Acknowledged(acknowledgement, result) => {
                (state.is_acknowledging, state.end) = (false, None);
                let reason = result.err().map(|error| format!("cannot write the acknowledgement: {error}"));
                match reason {
                    None => state.acknowledged = state.acknowledged.max(acknowledgement.through),
                    Some(_) => events.repeat(acknowledgement),
                }
                failed(&mut state.acknowledgement_failure, reason);
            }
            Step::Arrived => (state.awaits_event, state.end) = (false, None),
        }
    }

    /// The alarm names the oldest failing event.
    fn raise_alarm(&mut self, events: &Events, now: Time) {
        let (node, task, state) = (&self.leader.node, self.leader.delivery.name, &mut self.state);
        let own = state.acknowledgement_failure.iter().chain(&state.read_failure).next();
        let failure: Option<(Time, String)> = own.map(|it| (it.since, it.reason.clone())).or_else(|| {
            let (number, Failure { since, reason, .. }) = events.failing.first_key_value()?;
            Some((*since, format!("{CANNOT_DELIVER}{}: {reason}", events.key(self.shard, *number))))
        });
        match (&state.alarm, &failure) {
            (Some((shown, _)), Some((_, reason))) if shown == reason => return,
            (None, Some((_, reason))) => {
                tracing::warn!(node = %node.id(), task, ?reason, "cannot deliver; retrying")
            }
            (Some(_), None) => tracing::info!(node = %node.id(), task, "delivering again"),
            _ => {}
        }
        state.alarm = failure.map(|(since, reason)| {
            let report =
                Retry::new(node.0.clone(), task, GRACE).fails_after(since.after(GRACE).since(now), &reason);
            (reason, report)
        });
    }
}
