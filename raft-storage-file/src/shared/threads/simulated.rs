//! Runs the writer of the shared log as a task of a simulator, so that the same seed gives the same run.

use std::sync::{Arc, Weak, mpsc::Receiver};

use parking_lot::Mutex;
use raft_actor::runtime::{Affinity, SharedRuntime, timeout};
use tokio::sync::mpsc;

use super::{Message, Writer};

type State = Mutex<(Writer, Receiver<Message>)>;

pub(super) struct SimulatedWriter {
    state: Arc<State>,
    wake: mpsc::Sender<()>,
}

impl SimulatedWriter {
    pub(super) fn start(
        writer: Writer,
        received: Receiver<Message>,
        runtime: SharedRuntime,
    ) -> SimulatedWriter {
        let folder = writer.store.store.folder.clone();
        let (state, (wake, mut woken)) = (Arc::new(Mutex::new((writer, received))), mpsc::channel(1));
        let (weak, clock): (Weak<State>, _) = (Arc::downgrade(&state), runtime.clone());
        let task = async move {
            while let Some(needs_mark) = weak.upgrade().map(|state| state.lock().0.needs_mark()) {
                let is_idle = match needs_mark {
                    true => timeout(&*clock, folder.options.idle_mark_after, woken.recv()).await.is_none(),
                    false => woken.recv().await.is_none(),
                };
                match weak.upgrade() {
                    Some(state) if is_idle && state.lock().0.needs_mark() => state.lock().0.mark(),
                    Some(state) => handle_all(&state),
                    None => return,
                }
                // Records that arrive during the flush go into the next frame.
                if let Some(settled) = folder.disk.settled() {
                    settled.await;
                }
            }
        };
        runtime.spawn("shared log", Affinity::Any, Box::pin(task));
        SimulatedWriter { state, wake }
    }

    pub(super) fn wake(&self) {
        let _ = self.wake.try_send(());
    }

    /// Handles the waiting messages for a caller that can't wait for the task.
    pub(super) fn run_now(&self) {
        handle_all(&self.state);
    }
}

impl Drop for SimulatedWriter {
    fn drop(&mut self) {
        self.run_now();
        self.state.lock().0.close();
    }
}

fn handle_all(state: &State) {
    let (writer, received) = &mut *state.lock();
    while let Ok(message) = received.try_recv() {
        writer.handle([message].into_iter().chain(received.try_iter()));
    }
}
