//! Several Raft groups in one process.
//!
//! One group has one leader, which handles all writes. With several groups, a process can use all its cores,
//! and the leaders of the groups are spread over the nodes.

mod addresses;
mod connection;
mod runtime;
mod transport;

use std::{collections::BTreeMap, fmt, sync::Arc};

use self::{
    addresses::Addresses,
    runtime::GroupRuntime,
    transport::{GroupTransport, SharedTransport},
};
use crate::{
    actors::observer::Observer,
    environment::{
        runtime::{Runtime, SharedRuntime},
        transport::{Inbox, PeerLink, Transport, TransportError},
    },
    model::{
        config::Config,
        status::{Evidence, PeerState, Status, missing::MissingMethods},
        types::{GroupId, NodeId},
    },
    node::{
        AnyNode, Node, NodeBuilder, ShutdownOutcome, Survey,
        probed::probed,
        running_groups::{Extension, RunningGroups},
    },
    state::state_machine::{BatchStateMachine, Witness},
};

/// The Raft groups of one process. Each group is a [`Node`] with a log and a state machine of its own.
///
/// The groups share their connections. There are two to each other node: one for elections, and one for
/// everything else. The leaders of all groups send their heartbeats at the same time, so that they travel
/// together.
///
/// The groups also share the limits for writes and reads in progress, such as
/// [`Config::pending_writes_max`](crate::config::Config::pending_writes_max). The first group that starts
/// sets these limits. On top of them, each group has a share of its own, so that a group without a leader
/// can't block the others. The shares add half of each limit, or room for one command per group if that is
/// more.
///
/// Together, the groups write two snapshots at a time. They also share
/// [`Config::snapshot_bytes_per_second`](crate::config::Config::snapshot_bytes_per_second).
///
/// Clones refer to the same groups.
///
/// # Example
///
/// This program runs two groups on a cluster of one node. `Counter` is the state machine from [the first
/// page](crate).
///
/// ```
/// use std::{error::Error, sync::Arc};
///
/// use raft_actor::{GroupId, Groups, NodeId, TokioRuntime};
/// use raft_actor_testkit::{MemoryLog, Network};
/// # use raft_actor::{Position, StateMachine};
/// # struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Output = u64;
/// #     fn apply(&mut self, _: Position, amount: u64) -> u64 { self.0 += amount; self.0 }
/// # }
///
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn Error>> {
///     let runtime = Arc::new(TokioRuntime::owned(2)?);
///     let network = Network::new(runtime.clone(), 1);
///     let id = NodeId(1);
///     let groups = Groups::new(id, [(id, Network::address(id))], network.transport(id), runtime);
///     network.attach(id, groups.inbox());
///
///     let apples = groups.node(GroupId(1), Counter(0)).storage(MemoryLog::new()).start().await?;
///     let pears = groups.node(GroupId(2), Counter(0)).storage(MemoryLog::new()).start().await?;
///     assert_eq!(apples.write(5).await?, 5);
///     assert_eq!(pears.write(7).await?, 7);
///     groups.shutdown().await;
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Groups {
    id: NodeId,
    runtime: SharedRuntime,
    transport: Arc<SharedTransport>,
    running: Arc<RunningGroups>,
    observers: Observers,
}

type Observers = Arc<dyn Fn(GroupId) -> Option<Arc<dyn Observer>> + Send + Sync>;

impl Groups {
    /// Prepares the groups of the node `id`. `addresses` contains the addresses of all nodes, including this
    /// one.
    ///
    /// Each group runs on one thread of `runtime`, and the groups are spread over its threads.
    pub fn new<A: Into<String>>(
        id: NodeId,
        addresses: impl IntoIterator<Item = (NodeId, A)>,
        transport: impl Transport,
        runtime: impl Runtime,
    ) -> Groups {
        let addresses = addresses.into_iter().map(|(node, address)| (node, address.into())).collect();
        Groups::with_shared(id, addresses, Arc::new(transport), Arc::new(runtime))
    }

    pub(crate) fn with_shared(
        id: NodeId,
        addresses: BTreeMap<NodeId, String>,
        transport: Arc<dyn Transport>,
        runtime: SharedRuntime,
    ) -> Groups {
        let running = Arc::new(RunningGroups::new());
        let transport = probed(transport, &running.missing);
        let addresses = Addresses::new(addresses, transport, Arc::downgrade(&running));
        let transport = Arc::new(SharedTransport::new(id, addresses, runtime.clone()));
        Groups { id, runtime, transport, running, observers: Arc::new(|_| None) }
    }

    /// Gives each group that starts the [`Observer`] that `observer` returns for it, if any. This includes
    /// the groups that a sharded node starts. Call it before you clone the groups.
    #[doc(hidden)]
    pub fn observed_by<O: Observer>(
        self,
        observer: impl Fn(GroupId) -> Option<O> + Send + Sync + 'static,
    ) -> Groups {
        Groups { observers: Arc::new(move |group| Some(Arc::new(observer(group)?))), ..self }
    }

    /// Returns the id of this node. It is the same in all groups.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns a builder for the node of one group. `state_machine` is the state before the first command.
    ///
    /// The builder needs a storage of its own. The transport and the runtime are already set. By default, all
    /// nodes are initial members of the group. Call [`NodeBuilder::members`] if it has fewer members.
    ///
    /// Use the same group ids on all nodes, and never reuse the id of a deleted group.
    pub fn node<S: BatchStateMachine>(&self, group: GroupId, state_machine: S) -> NodeBuilder<S> {
        let builder = Node::builder(self.id, state_machine)
            .group(group)
            .members(self.addresses())
            .transport(GroupTransport(self.transport.clone()))
            .runtime(GroupRuntime::new(self.runtime.clone(), group))
            .in_groups(self.running.clone(), self.addresses().remove(&self.id));
        match (self.observers)(group) {
            Some(observer) => builder.observer(observer),
            None => builder,
        }
    }

    /// Returns a builder for a [witness](Node::witness) in one group.
    pub fn witness(&self, group: GroupId) -> NodeBuilder<Witness> {
        self.node(group, Witness::new())
    }

    /// Stops a group in this process, and forgets it. Returns `None` if the group was not started here.
    ///
    /// First remove this node from the members of the group. If the outcome is [`ShutdownOutcome::Clean`],
    /// you can then delete the storage of the group.
    pub async fn remove(&self, group: GroupId) -> Option<ShutdownOutcome> {
        let (node, _reservation) = self.running.clone().take(group)?;
        if let Some((writes, reads)) = self.running.permits.get() {
            writes.remove(group);
            reads.remove(group);
        }
        Some(node.shutdown().await)
    }

    /// Returns the inbox to which a transport delivers the messages for all groups.
    pub fn inbox(&self) -> Arc<dyn Inbox> {
        self.running.clone()
    }

    pub(crate) fn missing(&self) -> &Arc<MissingMethods> {
        &self.running.missing
    }

    /// Returns the addresses of all nodes.
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.transport.addresses.known().clone()
    }

    /// Changes the address of a node for all groups. A connection that is open stays open.
    ///
    /// The groups try this address first. If it fails and the address in a member list works, that address
    /// replaces it.
    pub fn set_address(&self, node: NodeId, address: impl Into<String>) {
        self.transport.addresses.known().insert(node, address.into());
    }

    /// Returns whether `peer` is in [`Groups::addresses`], or any group [accepts](Node::accepts_peer) it.
    pub fn accepts_peer(&self, peer: NodeId) -> bool {
        // Nodes without a common group also ask each other for their status.
        self.running.accepts_peer(peer) || self.transport.addresses.known().contains_key(&peer)
    }

    /// Returns the node of each group that was started, even if it has stopped since.
    pub fn nodes(&self) -> BTreeMap<GroupId, Arc<dyn AnyNode>> {
        self.running.all()
    }

    /// Returns the latest node of a group, even if it has stopped. Returns `None` if the group is not in
    /// [`Groups::nodes`], or if its state machine is not `S`.
    pub fn get<S: BatchStateMachine>(&self, group: GroupId) -> Option<Node<S>> {
        self.running.get(group)
    }

    /// Returns the status of each group that was started.
    pub async fn status(&self) -> BTreeMap<GroupId, Status> {
        let mut statuses = BTreeMap::new();
        for (group, node) in self.running.all() {
            statuses.insert(group, node.status().await);
        }
        statuses
    }

    /// Returns this process's input for [`Health::of`](crate::status::Health::of). It leaves out groups that
    /// the program has shut down.
    pub async fn evidence(&self) -> Evidence {
        self.running.evidence().await
    }

    pub(crate) fn survey(&self, config: &Config) -> Survey {
        Survey::with_shared(self.id, self.transport.addresses.transport.clone(), self.runtime.clone(), config)
            .with_members(self.addresses())
    }

    /// Spreads the leaders evenly over the nodes, and returns how many groups got another leader.
    ///
    /// Each group prefers one of its voters, and this depends only on the id of the group. For each group
    /// that this node leads, the method transfers leadership to that voter, if it responds and has caught up.
    /// So call this on all nodes, after all of them have started.
    pub async fn spread_leaders(&self) -> usize {
        let mut transferred = 0;
        for (group, node) in self.running.all() {
            if let Some(to) = preferred_leader(group, &node.status().await)
                && node.transfer_leadership(Some(to)).await.is_ok()
            {
                transferred += 1;
            }
        }
        transferred
    }

    /// Waits until all groups have stopped. If any has failed, returns the first reason. While one group is
    /// running, the failure of another one appears only in the log and in [`Groups::status`].
    ///
    /// A process without groups can start some later, so this method then continues to wait.
    pub async fn stopped(&self) -> Option<String> {
        loop {
            self.running.started_or_closed().await;
            let mut failures = Vec::new();
            for (group, node) in self.running.all() {
                failures.extend(node.stopped().await.map(|reason| format!("group {group}: {reason}")));
            }
            // The program may have started or removed groups in the meantime.
            let nodes = self.running.all();
            if nodes.values().all(|node| node.has_stopped())
                && (!nodes.is_empty() || self.running.is_closed())
            {
                return failures.into_iter().next();
            }
        }
    }

    /// Returns the groups that have data on a sharded node. This is public only for the admin routes.
    #[doc(hidden)]
    pub async fn stored_groups(&self) -> Result<Vec<GroupId>, String> {
        let Some(extension) = self.extension() else { return Ok(Vec::new()) };
        extension.stored_groups().await
    }

    /// Stops all groups cleanly. See [`Node::shutdown`]. If a group has failed, waits for the others, and
    /// then returns that failure. If a group times out, returns at once.
    pub async fn shutdown(&self) -> ShutdownOutcome {
        if let Some(extension) = self.extension() {
            extension.prepare_shutdown().await;
        }
        let groups = self.running.all();
        groups.values().for_each(|node| node.start_shutdown());
        let mut outcome = ShutdownOutcome::Clean;
        for (group, node) in groups {
            match node.shutdown().await {
                ShutdownOutcome::Clean => {}
                ShutdownOutcome::Failed { reason } => {
                    outcome = ShutdownOutcome::Failed { reason: format!("group {group}: {reason}") };
                }
                ShutdownOutcome::TimedOut { reason } => {
                    outcome = ShutdownOutcome::TimedOut { reason: format!("group {group}: {reason}") };
                    break;
                }
            }
        }
        self.running.close();
        outcome
    }
}

/// The parts that an extension shares with the groups.
impl Groups {
    pub(crate) fn extension(&self) -> Option<Arc<dyn Extension>> {
        self.running.extension.get()
    }

    pub(crate) fn set_extension(&self, extension: Arc<dyn Extension>) {
        self.running.extension.set(Some(extension));
    }

    pub(crate) fn runtime(&self) -> &SharedRuntime {
        &self.runtime
    }

    /// Opens a link on the shared connection. If sending a single message on it fails, nothing was sent.
    pub(crate) async fn connect(
        &self,
        to: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        GroupTransport(self.transport.clone()).connect(to, address).await
    }
}

/// Returns the node that should lead the group instead of this one, if it can take over soon.
fn preferred_leader(group: GroupId, status: &Status) -> Option<NodeId> {
    let (membership, voters) = (&status.membership, status.membership.voters());
    let highest = voters.iter().map(|node| membership.priority(*node)).max()?;
    let able =
        voters.iter().filter(|node| membership.can_lead(**node) && membership.priority(**node) == highest);
    let able: Vec<NodeId> = able.copied().collect();
    let preferred = *able.get(group.0 as usize % able.len().max(1))?;
    // Only a leader knows its peers.
    let peer = status.peers.get(&preferred)?;
    let responds = peer.last_contact.is_some_and(|silence| Some(silence) < status.election_timeout);
    (responds && peer.state == PeerState::Replicate && !peer.is_behind).then_some(preferred)
}

impl fmt::Debug for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Groups(node {})", self.id)
    }
}
