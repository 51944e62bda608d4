//! Follows the term and the leader of a node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_actor::{
    BatchStateMachine, Node, NodeId, Status,
    events::{EventKind, Events},
    types::Term,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// A leader counts as lost after this time, so that a normal election does not matter. etcd waits for three
/// election timeouts of one second.
const LOST_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Leader {
    /// The current term. Clients leave a node whose term is lower than one that they have seen.
    pub(super) term: AtomicU64,
    /// Whether this node is the leader.
    pub(super) is_this_node: AtomicBool,
    /// Since when the node has known no leader.
    missing_since: watch::Sender<Option<Instant>>,
}

impl Leader {
    /// Runs until the node stops.
    pub(super) async fn follow<S: BatchStateMachine>(self: Arc<Leader>, node: Node<S>, mut events: Events) {
        while let Some(event) = events.next().await {
            match event.change {
                EventKind::Current { status, .. } => self.update(node.id(), status.term, status.leader),
                EventKind::RoleChanged { term, leader, .. } => self.update(node.id(), term, leader),
                EventKind::ElectionStarted { .. } | EventKind::Dropped { .. } => {
                    let status: Status = node.status().await;
                    self.update(node.id(), status.term, status.leader);
                }
                _ => {}
            }
        }
    }

    fn update(&self, this_node: NodeId, term: Term, leader: Option<NodeId>) {
        self.is_this_node.store(leader == Some(this_node), Ordering::Relaxed);
        self.term.fetch_max(term.0, Ordering::Relaxed);
        self.missing_since.send_modify(|since| {
            *since = leader.is_none().then(|| since.unwrap_or_else(Instant::now));
        });
    }

    /// Returns when the node has had no leader for [`LOST_AFTER`].
    pub(super) async fn lost(&self) {
        let mut changes: watch::Receiver<Option<Instant>> = self.missing_since.subscribe();
        loop {
            let since: Option<Instant> = *changes.borrow_and_update();
            // `changed` can't fail, because `self` owns the sender.
            let Some(since) = since else {
                let _ = changes.changed().await;
                continue;
            };
            if timeout_at(since + LOST_AFTER, changes.changed()).await.is_err() {
                return;
            }
        }
    }
}
