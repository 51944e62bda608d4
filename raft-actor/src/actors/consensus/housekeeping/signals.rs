//! What the handles of a node and its turns know about each other.

use std::sync::{Arc, atomic::AtomicBool};

use crate::{environment::runtime::Watch, model::types::NodeId};

#[derive(Default)]
pub(crate) struct TurnSignals {
    /// The leader, as far as this node knows.
    pub(crate) leader: Watch<Option<NodeId>>,
    /// Whether housekeeping has paused the state machine, or it is still catching up.
    pub(crate) is_behind: AtomicBool,
    /// The application's leader tasks. They may never end, so the leader pauses instead of waiting.
    pub(crate) tasks: Holds,
    /// The shards that are frozen until this leader has copied them. Its turn waits for that.
    pub(crate) moves: Holds,
}

/// Counts work that a transfer of leadership would abort.
#[derive(Default)]
pub(crate) struct Holds(Arc<()>);

impl Holds {
    /// The work counts until the result is dropped.
    pub(crate) fn hold(&self) -> Arc<()> {
        self.0.clone()
    }

    pub(super) fn any(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
