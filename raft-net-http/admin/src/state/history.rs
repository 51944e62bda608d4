//! Keeps the last events of this node, so that the dashboard can show what has happened before it was opened.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use actix_web::rt;
use raft_actor::{events::EventKind, node::AnyNode};
use raft_actor_protocol::{events::ChangeEvent, internal::story::is_notable};

use super::clock::{Clock, Moment};

/// How many events a node keeps.
const EVENTS_MAX: usize = 256;

/// The last events of a node.
#[derive(Default)]
pub(crate) struct History {
    events: Mutex<VecDeque<(ChangeEvent, Moment)>>,
    is_recording: AtomicBool,
}

impl History {
    /// Starts to record the events of a node, until the node stops. Until then, further calls do nothing.
    pub(crate) fn record(self: &Arc<Self>, node: Arc<dyn AnyNode>) {
        if self.is_recording.swap(true, Ordering::Relaxed) {
            return;
        }
        let history = self.clone();
        rt::spawn(async move {
            let mut events = node.events(EVENTS_MAX);
            let mut clock = Clock::default();
            while let Some(event) = events.next().await {
                let time = clock.unix(event.time);
                let change = match event.change {
                    // The next change of the members is relative to these.
                    EventKind::Current { status, .. } => EventKind::MembershipChanged {
                        log_id: status.membership_log_id,
                        is_joint: status.membership.is_joint(),
                        membership: status.membership,
                    },
                    change => change,
                };
                if is_notable(&change) {
                    history.push(ChangeEvent { sequence: event.sequence, time, node: event.node, change });
                }
            }
            // The program can start the group again.
            history.is_recording.store(false, Ordering::Relaxed);
        });
    }

    pub(super) fn push(&self, event: ChangeEvent) {
        // No other code runs under this lock, so the data is valid even if the lock is poisoned.
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back((event, Moment::now()));
    }

    /// Returns the events, from the earliest to the latest.
    pub(crate) fn events(&self) -> Vec<ChangeEvent> {
        let corrected = |(event, pushed): (ChangeEvent, Moment)| ChangeEvent {
            time: event.time.saturating_add_signed(pushed.step()),
            ..event
        };
        self.events.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().map(corrected).collect()
    }
}
