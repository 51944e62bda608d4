//! How a node stops: cleanly, or after an error. The actors and the handles of a node share this state, and
//! it outlives the actors.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    core::Unarchived,
    environment::runtime::{Runtime, timeout},
    model::{status::Status, types::Time},
};

/// The task that saves the log archive. A shutdown waits for it like for an actor.
pub(crate) const ARCHIVE: &str = "log archive";

/// What a clean stop leaves to the log archive.
#[derive(Clone)]
pub(crate) struct LastEntries {
    pub(crate) entries: Unarchived,
    /// When the archive must give up, so that the node stops in time.
    pub(crate) until: Time,
}

/// Records how a node stops, and wakes the tasks that wait for it.
pub(crate) struct ShutdownState {
    state: Mutex<State>,
    /// Wakes all waiting tasks after each change of the state.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The actors that a shutdown waits for: those that hold resources of the application.
    running: Vec<&'static str>,
    failure: Option<String>,
    /// Whether the node counts as stopped only because a shutdown no longer waits for the running actors.
    timed_out: bool,
    final_status: Option<Status>,
    last_entries: Option<LastEntries>,
}

impl ShutdownState {
    /// Creates the state of a running node. A shutdown waits for the actors in `running`.
    pub(crate) fn new(running: impl Into<Vec<&'static str>>) -> ShutdownState {
        let state = State { running: running.into(), ..State::default() };
        ShutdownState { state: Mutex::new(state), changed: Notify::new() }
    }

    /// Records why the node stops. Only the first reason counts, because later ones follow from it.
    pub(crate) fn fail(&self, reason: String) {
        if self.failure().is_none() {
            tracing::error!(%reason, "the node has failed and stops");
            self.change(|state| _ = state.failure.get_or_insert(reason));
        }
    }

    pub(crate) fn set_final_status(&self, status: Status) {
        self.change(|state| state.final_status = Some(status));
    }

    /// Returns the final status of a node that has stopped.
    pub(crate) fn final_status(&self) -> Option<Status> {
        let state = self.state.lock();
        Some(Status { failure: state.failure.clone(), ..state.final_status.clone()? })
    }

    pub(crate) fn set_last_entries(&self, entries: LastEntries) {
        self.change(|state| state.last_entries = Some(entries));
    }

    pub(crate) fn last_entries(&self) -> Option<LastEntries> {
        self.state.lock().last_entries.clone()
    }

    pub(crate) fn runs(&self, actor: &str) -> bool {
        self.state.lock().running.contains(&actor)
    }

    pub(crate) async fn ended(&self, actor: &str) {
        self.wait_until(|state| !state.running.contains(&actor)).await;
    }

    /// Returns the error that stopped the node, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.clone()
    }

    /// Returns whether the node counts as stopped only because a shutdown no longer waits for it.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.state.lock().timed_out
    }

    /// Waits until all actors have stopped.
    pub(crate) async fn stopped(&self) {
        self.wait_until(|state| state.running.is_empty()).await;
    }

    /// Waits until the node has failed, or all actors have stopped.
    pub(crate) async fn failed_or_stopped(&self) {
        self.wait_until(|state| state.running.is_empty() || state.failure.is_some()).await;
    }

    /// Waits until all actors have stopped, but at most for `patience`. After that, the node counts as
    /// stopped. Most likely, a disk blocks the actors that are still running.
    pub(crate) async fn stopped_within(&self, patience: Duration, runtime: &dyn Runtime) {
        if timeout(runtime, patience, self.stopped()).await.is_none() {
            self.give_up(patience);
        }
    }

    fn give_up(&self, patience: Duration) {
        self.change(|state| {
            if state.running.is_empty() {
                return;
            }
            let running = std::mem::take(&mut state.running).join(" and ");
            state.timed_out = state.failure.is_none();
            state.failure.get_or_insert_with(|| {
                format!(
                    "the node did not stop within {patience:?}, probably because a disk hangs; still \
                     running: {running}; no acknowledged write is lost"
                )
            });
        });
    }

    async fn wait_until(&self, is_reached: impl Fn(&State) -> bool) {
        loop {
            // Subscribe before the check, so that no wake-up gets lost.
            let changed = self.changed.notified();
            if is_reached(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_waiters();
    }
}

/// Held by an actor that a shutdown waits for. It is dropped when the actor has stopped, even after a panic.
pub(crate) struct ActorGuard {
    actor: &'static str,
    node: Arc<ShutdownState>,
}

impl ActorGuard {
    pub(crate) fn new(actor: &'static str, node: &Arc<ShutdownState>) -> ActorGuard {
        ActorGuard { actor, node: node.clone() }
    }

    /// Lets a shutdown wait for a task that begins after the node.
    pub(crate) fn added(actor: &'static str, node: &Arc<ShutdownState>) -> ActorGuard {
        node.change(|state| state.running.push(actor));
        ActorGuard::new(actor, node)
    }
}

impl Drop for ActorGuard {
    fn drop(&mut self) {
        self.node.change(|state| state.running.retain(|running| *running != self.actor));
    }
}
