//! The receivers of two outboxes. One of them is often down.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use super::{cluster::Cluster, server::Start};
use crate::Chance;
use raft_actor::{
    FeedEvent, StateMachineError,
    runtime::{BoxFuture, sleep},
};

const DELIVERS: &str = "An outbox delivers each event, under one key, and in order unless it is concurrent";

const EVENTS: &str = "events delivered";
const OVERTAKEN: &str = "events overtaken";

const LATE: &str = "has arrived after a later one";

pub(super) const OUTBOXES: [&str; 2] = ["steady", "flaky"];

/// Begins the padding of a command that pushes an event into each outbox.
pub(super) const MARK: &[u8] = b"event";

/// A counter and its new count.
pub(super) type Event = (u8, i64);

thread_local! {
    /// The idempotency key of each event that an outbox has delivered.
    static RECEIVED: RefCell<BTreeMap<(&'static str, Event), String>> = RefCell::default();
}

pub(super) fn forget_earlier_runs() {
    RECEIVED.take();
}

/// Returns whether `apply` must push the counter and its count into the outboxes `steady` and `flaky`.
pub fn has_events(padding: &[u8]) -> bool {
    padding.starts_with(MARK)
}

pub(super) type Receiver =
    Box<dyn Fn(FeedEvent<Event>) -> BoxFuture<'static, Result<(), StateMachineError>> + Send + Sync>;

impl Start {
    /// Returns each outbox with its concurrency. Returns none for the single node that prepares a backup, so
    /// that the backup has waiting events.
    pub(super) fn receivers(&self) -> Vec<(&'static str, usize, Receiver)> {
        let receiver = |outbox: &'static str| {
            let concurrency = [1, 1, 3, 32][Chance::stream(self.recipe.seed, outbox, 0).below(4) as usize];
            let engine = (self.engine.runtime.clone(), self.engine.monitor.clone());
            let send: Receiver = Box::new(move |event| {
                let (clock, monitor) = engine.clone();
                Box::pin(async move {
                    if concurrency > 1 {
                        sleep(&clock, Duration::from_millis(clock.random() % 20)).await;
                        if outbox == "flaky" && clock.random().is_multiple_of(20) {
                            return Err("the receiver is busy".into());
                        }
                    }
                    if outbox == "flaky" && clock.now().since(Default::default()).as_secs() % 60 < 12 {
                        return Err("the receiver is down".into());
                    }
                    monitor.note(EVENTS);
                    match receive(outbox, event.value, &event.idempotency_key()) {
                        Some(LATE) if concurrency > 1 => monitor.note(OVERTAKEN),
                        Some(problem) => {
                            let text = format!("in `{outbox}`, the event {:?} {problem}", event.value);
                            monitor.fail(DELIVERS, text);
                        }
                        None => {}
                    }
                    Ok(())
                })
            });
            (outbox, concurrency, send)
        };
        let delivers = self.recipe.has_keys() && self.recipe.setup.nodes > 1;
        OUTBOXES.into_iter().filter(|_| delivers).map(receiver).collect()
    }
}

/// Returns the problem with a delivery, if any.
fn receive(outbox: &'static str, event @ (counter, _): Event, key: &str) -> Option<&'static str> {
    RECEIVED.with_borrow_mut(|received| {
        let is_taken = received.values().any(|it| it == key);
        let is_late = received.range((outbox, event)..=(outbox, (counter, i64::MAX))).next().is_some();
        match received.insert((outbox, event), key.to_owned()) {
            Some(earlier) => (earlier != key).then_some("is repeated with another key"),
            None if is_taken => Some("has the key of another event"),
            None => is_late.then_some(LATE),
        }
    })
}

impl Cluster<'_> {
    /// Waits for the events of all acknowledged writes.
    pub(super) async fn check_outboxes(&self) {
        let events = self.acknowledged_events();
        let check = async || {
            let mut all = OUTBOXES.into_iter().flat_map(|outbox| events.iter().map(move |it| (outbox, *it)));
            let missing = RECEIVED.with_borrow(|received| all.find(|it| !received.contains_key(it)));
            missing.map_or(Ok(()), |(outbox, event)| Err(format!("`{outbox}` has not delivered {event:?}")))
        };
        if !events.is_empty() {
            self.expect(DELIVERS, "after all repairs", check).await;
        }
    }
}
