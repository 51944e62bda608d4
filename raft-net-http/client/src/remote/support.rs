//! Learns from the responses of a route whether it accepts batches.
//!
//! The client cannot simply try one. An application's own handler for the same path could ignore the content
//! type, and take the batch for a command.

use std::time::Duration;

use hyper::{Response, StatusCode, body::Incoming};
use raft_actor_protocol::internal::batch::BATCHES_HEADER;
use tokio::{sync::watch, time::timeout};

/// How long calls wait for the responses to earlier ones, which may belong to a group without a leader.
const WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Default, PartialEq)]
enum State {
    #[default]
    Unknown,
    /// A single request has left.
    Awaited,
    Announced,
    Missing,
}

#[derive(Default)]
pub(super) struct Support(watch::Sender<State>);

impl Support {
    /// Returns whether a call may wait for a batch. If not, the caller must send a single request.
    pub(super) fn admits_call(&self) -> bool {
        let state = *self.0.borrow();
        match state {
            State::Unknown => {
                self.update(|state| if state == State::Unknown { State::Awaited } else { state });
                false
            }
            State::Awaited | State::Announced => true,
            State::Missing => false,
        }
    }

    /// Returns whether the route accepts batches, or `None` if no awaited response arrives in time.
    pub(super) async fn is_announced(&self) -> Option<bool> {
        let mut states = self.0.subscribe();
        let state = *timeout(WAIT_MAX, states.wait_for(|state| *state != State::Awaited)).await.ok()?.ok()?;
        Some(state == State::Announced)
    }

    /// `response` is `None` if the connection has failed. Another build of the node may respond next.
    pub(super) fn observe(&self, response: Option<&Response<Incoming>>) {
        self.update(|state| match response {
            Some(response) if response.headers().contains_key(BATCHES_HEADER) => State::Announced,
            Some(response) if response.status() == StatusCode::OK => State::Missing,
            // The error of a proxy says nothing about the route.
            Some(_) if state != State::Awaited => state,
            _ => State::Unknown,
        });
    }

    fn update(&self, next: impl FnOnce(State) -> State) {
        self.0.send_if_modified(|state| std::mem::replace(state, next(*state)) != *state);
    }
}
