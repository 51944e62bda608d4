//! The groups that run in this process, each with its own type of state machine.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    marker::PhantomData,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::RwLock;

use super::{AnyNode, Node, Shared, any::Untyped};
use crate::{
    actors::{consensus::snapshot_limits::SnapshotLimits, expected_disk::ExpectedDisk},
    environment::{
        runtime::{BoxFuture, Shares, Slots, Watch},
        transport::Inbox,
    },
    model::{
        error::StartError,
        message::Envelope,
        status::{Evidence, missing::MissingMethods},
        types::{GroupId, NodeId, Role},
    },
    state::state_machine::BatchStateMachine,
};

/// The number of worker threads that the scrub uses: as many as a single group needs for its two storages.
const SCRUBS_MAX: usize = 2;

/// If no check of the scrub ends for this long, the next ones begin anyway. The others may hang.
const SCRUB_STALL_MAX: Duration = Duration::from_secs(5);

/// A layer above the groups that shares their connections.
pub(crate) trait Extension: Any + Send + Sync {
    /// Receives a message that belongs to no group. Returns `false` if it drops the message.
    fn deliver(&self, envelope: Envelope) -> bool;

    /// Finishes the requests of other nodes, while the groups still run.
    fn prepare_shutdown(&self) -> BoxFuture<'_, ()>;

    /// Returns what this layer adds to the statuses of the groups.
    fn evidence(&self) -> Evidence;

    /// Returns the groups that have data on this node.
    fn stored_groups(&self) -> BoxFuture<'_, Result<Vec<GroupId>, String>>;
}

/// A running group, with the inbox for its messages.
type Running = (Arc<Node<Untyped>>, Arc<dyn Inbox>);

/// The groups of this process. As an inbox, it passes each message to its group. A message to a group that
/// does not run here is dropped, and never starts the group: the node would have forgotten its votes.
pub(crate) struct RunningGroups {
    /// `None` for a group that is starting, or is being removed.
    groups: RwLock<BTreeMap<GroupId, Option<Running>>>,
    /// Also wakes its receivers when a group has started.
    is_closed: Watch<bool>,
    /// The permits for the writes and for the reads of all groups.
    pub(crate) permits: OnceLock<(Arc<Shares>, Arc<Shares>)>,
    pub(super) snapshot_limits: Arc<SnapshotLimits>,
    pub(super) scrub_slots: Slots,
    pub(crate) missing: Arc<MissingMethods>,
    pub(crate) extension: Watch<Option<Arc<dyn Extension>>>,
}

impl RunningGroups {
    pub(crate) fn new() -> RunningGroups {
        RunningGroups {
            groups: RwLock::default(),
            is_closed: Watch::default(),
            permits: OnceLock::new(),
            snapshot_limits: Arc::new(SnapshotLimits::new()),
            scrub_slots: Slots::new(SCRUBS_MAX, SCRUB_STALL_MAX),
            missing: Arc::default(),
            extension: Watch::default(),
        }
    }

    /// Reserves the id of a group that starts.
    pub(crate) fn reserve(self: Arc<Self>, group: GroupId) -> Result<Reservation, StartError> {
        let mut groups = self.groups.write();
        let is_running = |(node, _): &Running| !node.has_stopped();
        if groups.get(&group).is_some_and(|running| running.as_ref().is_none_or(is_running)) {
            return Err(StartError::GroupIsRunning { group });
        }
        groups.insert(group, None);
        drop(groups);
        Ok(Reservation { groups: self, group })
    }

    /// Takes a group out. Its id stays reserved until the reservation is dropped.
    pub(crate) fn take(self: Arc<Self>, group: GroupId) -> Option<(Arc<dyn AnyNode>, Reservation)> {
        let (node, _) = self.groups.write().get_mut(&group)?.take()?;
        Some((node, Reservation { groups: self, group }))
    }

    /// Waits until there is a group, or until [`RunningGroups::close`] is called.
    pub(crate) async fn started_or_closed(&self) {
        self.is_closed.wait_for(|is_closed| *is_closed || !self.all().is_empty()).await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// Returns all groups that have started, including those that have stopped since.
    pub(crate) fn all(&self) -> BTreeMap<GroupId, Arc<dyn AnyNode>> {
        let groups = self.groups.read();
        groups
            .iter()
            .filter_map(|(group, running)| Some((*group, running.as_ref()?.0.clone() as _)))
            .collect()
    }

    pub(crate) fn get<S: BatchStateMachine>(&self, group: GroupId) -> Option<Node<S>> {
        Some(Node(self.with_type(group, TypeId::of::<S>())?, PhantomData))
    }

    fn with_type(&self, group: GroupId, machine_type: TypeId) -> Option<Arc<Shared>> {
        let groups = self.groups.read();
        let (node, _) = groups.get(&group)?.as_ref()?;
        (node.0.machine_type.id == machine_type).then(|| node.0.clone())
    }

    /// Returns the number of groups, including those that are starting.
    pub(crate) fn count(&self) -> usize {
        self.groups.read().len()
    }

    /// Returns whether any group accepts messages from `peer`.
    pub(crate) fn accepts_peer(&self, peer: NodeId) -> bool {
        let groups = self.groups.read();
        let mut running = groups.values().flatten().peekable();
        running.peek().is_none() || running.any(|(node, _)| node.accepts_peer(peer))
    }

    /// Returns the disk that a group expects of a peer.
    pub(crate) fn expected_disk(&self, group: GroupId, peer: NodeId) -> Option<Arc<ExpectedDisk>> {
        let groups = self.groups.read();
        // A group that has stopped no longer follows the members.
        let (node, _) = groups.get(&group)?.as_ref().filter(|(node, _)| !node.has_stopped())?;
        node.0.expected_peers.disk_of(peer)
    }

    /// Makes the transport close its connections.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
    }
}

#[async_trait]
impl Inbox for RunningGroups {
    fn deliver(&self, mut batch: Vec<Envelope>) {
        for envelope in batch.extract_if(.., |envelope| envelope.message.is_for_process()) {
            let expected = self.expected_disk(envelope.group, envelope.from);
            let is_stray = expected.is_some_and(|expected| expected.is_other(envelope.identity.incarnation));
            if is_stray || !self.extension.get().is_some_and(|extension| extension.deliver(envelope)) {
                tracing::debug!("dropped a message that belongs to no group");
            }
        }
        // This sort keeps the order of messages to the same group.
        batch.sort_by_key(|envelope| envelope.group);
        let groups = self.groups.read();
        while let Some(group) = batch.last().map(|envelope| envelope.group) {
            let messages = batch.split_off(batch.partition_point(|envelope| envelope.group < group));
            match groups.get(&group) {
                Some(Some((_, inbox))) => inbox.deliver(messages),
                _ => tracing::debug!(%group, "dropped messages, because this group does not run here"),
            }
        }
    }

    async fn closed(&self) {
        self.is_closed.wait_for(|is_closed| *is_closed).await;
    }

    async fn evidence(&self) -> Evidence {
        let mut evidence: Evidence =
            self.extension.get().map(|extension| extension.evidence()).unwrap_or_default();
        for (group, node) in self.all() {
            let mut status = node.status().await;
            if status.failure.is_some() {
                // The process outlives a failed group, whose last status may still call it the leader.
                (status.role, status.leader) = (Role::Follower, None);
                status.peers.clear();
            }
            if let Some(map) = evidence.groups.get(&GroupId(0)).filter(|_| evidence.layout.is_some()) {
                // A cluster that has shrunk has no node for a further replica.
                status.wanted_voters = status.wanted_voters.min(map.membership.members().len() as u64);
            }
            if !node.has_stopped() || status.failure.is_some() {
                evidence.groups.insert(group, status);
            }
        }
        evidence
    }

    fn disk(&self) -> Option<(GroupId, u64)> {
        let groups = self.groups.read();
        groups.values().next()?.as_ref()?.1.disk()
    }
}

/// The id of a group that starts. If the group can't start, its id becomes free again.
pub(crate) struct Reservation {
    groups: Arc<RunningGroups>,
    group: GroupId,
}

impl Reservation {
    /// Adds the node, which has started.
    pub(super) fn use_for(self, node: Node<Untyped>) {
        let inbox = node.inbox();
        let mut groups = self.groups.groups.write();
        groups.insert(self.group, Some((Arc::new(node), inbox)));
        drop(groups);
        self.groups.is_closed.wake();
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut groups = self.groups.groups.write();
        if let Some(None) = groups.get(&self.group) {
            groups.remove(&self.group);
        }
    }
}
