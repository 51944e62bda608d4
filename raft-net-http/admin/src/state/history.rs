//! Keeps the last events of this node, so that the dashboard can show what has happened before it was opened.

use std::{sync::Arc, time::Duration};

use actix_web::rt;
use parking_lot::Mutex;
use raft_actor::node::AnyNode;
use raft_actor_protocol::{events::ChangeEvent, internal::story::Record};
use tokio::time::sleep;

use super::clock::{Clock, Moment};

/// How many events wait for the task that records them.
const QUEUE_MAX: usize = 1024;

/// How often a stream checks whether that task has caught up.
const CATCH_UP_EVERY: Duration = Duration::from_millis(10);

/// The last events of a node.
#[derive(Default)]
pub(crate) struct History(Mutex<State>);

#[derive(Default)]
struct State {
    /// Its times leave out the corrections of the wall clock since `began`.
    record: Record,
    began: Moment,
    is_recording: bool,
    /// The sequence number of the last event of this recording, and the clock that has given it its time.
    last: Option<(u64, Clock)>,
}

impl History {
    /// Starts to record the events of a node, until the node stops. Until then, further calls do nothing.
    pub(crate) fn record(self: &Arc<Self>, node: Arc<dyn AnyNode>) {
        if std::mem::replace(&mut self.0.lock().is_recording, true) {
            return;
        }
        let history = self.clone();
        rt::spawn(async move {
            let mut events = node.events(QUEUE_MAX);
            let clock = Clock::at(events.now());
            while let Some(event) = events.next().await {
                let (sequence, time) = (event.sequence, clock.unix(event.time));
                history.push(ChangeEvent { sequence, time, node: event.node, change: event.change });
                history.0.lock().last = Some((sequence, clock));
            }
            // The program can start the group again.
            let mut state = history.0.lock();
            (state.is_recording, state.last) = (false, None);
        });
    }

    pub(super) fn push(&self, event: ChangeEvent) {
        let mut state = self.0.lock();
        let time: u64 = event.time.saturating_add_signed(-state.began.step());
        state.record.add(ChangeEvent { time, ..event });
    }

    /// Waits until the history has the event with this sequence number. Returns its clock, so that an event
    /// has the same time in the history and in every stream that continues it.
    pub(crate) async fn catch_up(&self, sequence: u64) -> Option<Clock> {
        loop {
            match *self.0.lock() {
                State { last: Some((last, clock)), .. } if last >= sequence => return Some(clock),
                State { is_recording: false, .. } => return None,
                _ => {}
            }
            sleep(CATCH_UP_EVERY).await;
        }
    }

    /// Returns the events, from the earliest to the latest.
    pub(crate) fn events(&self) -> Vec<ChangeEvent> {
        let state = self.0.lock();
        let step: i64 = state.began.step();
        let corrected =
            |event: ChangeEvent| ChangeEvent { time: event.time.saturating_add_signed(step), ..event };
        state.record.events().cloned().map(corrected).collect()
    }
}
