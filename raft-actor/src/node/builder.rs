//! Builds a node from its parts.

use std::{path::PathBuf, sync::Arc};

use super::{Node, Untyped, launch::Parts, restore::FirstState, running_groups::RunningGroups};
use crate::{
    actors::{applier::erase, observer::Observer},
    environment::{
        runtime::{BoxFuture, Runtime, SharedRuntime},
        storage::{LogStorage, SnapshotStorage, Storages},
        transport::Transport,
    },
    model::{
        config::Config,
        error::StartError,
        types::{GroupId, NodeId},
    },
    state::state_machine::BatchStateMachine,
};

/// Collects the parts of a node, and starts it.
///
/// [`NodeBuilder::storage`] and [`NodeBuilder::transport`] are required. Without the feature `actix`,
/// [`NodeBuilder::runtime`] is also required.
///
/// # Example
///
/// The first node starts a new cluster. The second node joins this cluster and becomes a voter. Both keep
/// their data in memory. `Counter` is the state machine from [the first page](crate).
///
/// ```
/// # use std::{error::Error, sync::Arc};
/// # use raft_actor_testkit::{MemoryLog, Network};
/// # use raft_actor::{Node, NodeId, Position, StateMachine, TokioRuntime};
/// # struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Output = u64;
/// #     fn apply(&mut self, _: Position, amount: u64) -> u64 { self.0 += amount; self.0 }
/// # }
/// #[tokio::main]
/// async fn main() -> Result<(), Box<dyn Error>> {
///     let runtime = Arc::new(TokioRuntime::owned(1)?);
///     let network = Network::new(runtime.clone(), 1);
///     let builder = |id| {
///         let node = Node::builder(id, Counter(0)).storage(MemoryLog::new());
///         node.transport(network.transport(id)).runtime(runtime.clone())
///     };
///     let (id, new_id) = (NodeId(1), NodeId(2));
///     let node = builder(id).members([(id, Network::address(id))]).start().await?;
///     network.attach(id, node.inbox());
///     let new_node = builder(new_id).join().start().await?;
///     network.attach(new_id, new_node.inbox());
///     node.add_voter(new_id, Network::address(new_id)).await?;
///     Ok(())
/// }
/// ```
pub struct NodeBuilder<S: BatchStateMachine> {
    state_machine: S,
    parts: Box<Parts>,
}

impl<S: BatchStateMachine> NodeBuilder<S> {
    pub(super) fn new(id: NodeId, state_machine: S) -> NodeBuilder<S> {
        NodeBuilder { state_machine, parts: Parts::new(id) }
    }

    /// Adds the node to the groups of this process.
    pub(crate) fn in_groups(mut self, groups: Arc<RunningGroups>, address: Option<String>) -> NodeBuilder<S> {
        (self.parts.groups, self.parts.process_address) = (Some(groups), address);
        self
    }

    /// Sets the parts that the node shares with its host.
    pub(crate) fn shared_parts(mut self, transport: Arc<dyn Transport>, runtime: SharedRuntime) -> Self {
        self.parts.transport = Some(transport);
        self.parts.runtime = Some(runtime);
        self
    }

    /// Sets each storage that the builder lacks.
    pub(crate) fn or_storages(mut self, Storages { log, snapshots }: Storages) -> NodeBuilder<S> {
        self.parts.storage.get_or_insert(log);
        self.parts.snapshots.get_or_insert(snapshots.into());
        self
    }

    /// Returns the id of the group if this builder comes from [`Groups::node`](crate::groups::Groups::node).
    pub fn id_in_groups(&self) -> Option<GroupId> {
        self.parts.groups.as_ref().map(|_| self.parts.group)
    }

    /// Sets the initial members of a new cluster, with their addresses. Use the same members on every node.
    ///
    /// If the storage is not empty, the node reads the members from its log instead. It still tries the
    /// addresses in this list, so nodes can restart at new addresses.
    pub fn members<A: Into<String>>(
        mut self,
        members: impl IntoIterator<Item = (NodeId, A)>,
    ) -> NodeBuilder<S> {
        self.parts.members = members.into_iter().map(|(node, address)| (node, address.into())).collect();
        self
    }

    /// Sets which of the initial members are witnesses. Use the same witnesses on every node. On the witness
    /// itself, build the node with [`Node::witness`] instead of [`Node::builder`].
    pub fn witnesses(mut self, witnesses: impl IntoIterator<Item = NodeId>) -> NodeBuilder<S> {
        self.parts.witnesses = witnesses.into_iter().collect();
        self
    }

    /// Sets the election priorities of initial members. Use the same priorities on every node. Default: 1.
    /// See [`MembershipStep::SetPriority`](crate::membership::MembershipStep::SetPriority).
    pub fn priorities(mut self, priorities: impl IntoIterator<Item = (NodeId, u8)>) -> NodeBuilder<S> {
        self.parts.priorities = priorities.into_iter().collect();
        self
    }

    /// Lets a new node join an existing cluster.
    ///
    /// The new node needs no initial members. It starts no election, and waits until the cluster adds it with
    /// [`Node::add_learner`]. You can also call this method when the node restarts.
    ///
    /// Also call this method for each initial member once it has been part of the running cluster.
    /// Then no node forms a new cluster after it has lost its storage. Don't call it earlier: such a node
    /// takes no part in the first election, and starts none until a leader has recorded its storage.
    ///
    /// A node that has lost its storage has forgotten its vote and the entries that it acknowledged. So it
    /// can't join with its old id as long as the cluster has a member with this id. Remove the old member
    /// first, then add the node again. The cluster recognizes such a node only if its storage has an
    /// [incarnation](crate::entry::LogState::incarnation).
    pub fn join(mut self) -> NodeBuilder<S> {
        self.parts.joins = true;
        self
    }

    /// Starts a new cluster from a backup. `file` contains what [`Backup::write_to`] has written.
    ///
    /// Use the same file and the same initial members on every initial member, and an empty storage. Nodes of
    /// the old cluster, and nodes that were started without this file, can't take part in the new cluster.
    /// The node needs [snapshot storage](NodeBuilder::snapshots).
    ///
    /// You can also call this method when the node restarts. It then continues with its own data. If the node
    /// has data of another cluster, it does not start.
    ///
    /// With [`Config::self_repair`], an empty node first asks the members. If their cluster already runs, or
    /// if you have called [`NodeBuilder::join`], it skips the restore and joins. A node that has restored
    /// another backup than that cluster shuts down when it finds the cluster.
    ///
    /// [`Backup::write_to`]: crate::backup::Backup::write_to
    pub fn restore(mut self, file: impl Into<PathBuf>) -> NodeBuilder<S> {
        self.parts.backup = Some(file.into());
        self
    }

    /// Like [`NodeBuilder::restore`], for a group whose state is not in the backup.
    pub(crate) fn restore_as(mut self, file: PathBuf, first_state: FirstState) -> NodeBuilder<S> {
        self.parts.first_state = Some(first_state);
        self.restore(file)
    }

    /// Sets the storage for the log, the term and the vote.
    pub fn storage(mut self, storage: impl LogStorage) -> NodeBuilder<S> {
        self.parts.storage = Some(Box::new(storage));
        self
    }

    /// Sets the storage for snapshots. Either all nodes of a cluster need snapshot storage, or none.
    ///
    /// Without snapshot storage, the node takes no snapshots, its log grows forever, and it can't install a
    /// snapshot from another node.
    pub fn snapshots(mut self, snapshots: impl SnapshotStorage) -> NodeBuilder<S> {
        self.parts.snapshots = Some(Arc::new(snapshots));
        self
    }

    /// Sets both storages, as a [`GroupStorage`](crate::storage::GroupStorage) returns them.
    pub fn storages(mut self, Storages { log, snapshots }: Storages) -> NodeBuilder<S> {
        (self.parts.storage, self.parts.snapshots) = (Some(log), Some(snapshots.into()));
        self
    }

    /// Sets the transport that sends messages to other nodes. This has no effect on a builder from
    /// [`Groups::node`](crate::groups::Groups::node), because all groups must share their connections.
    pub fn transport(mut self, transport: impl Transport) -> NodeBuilder<S> {
        if self.parts.groups.is_none() {
            self.parts.transport = Some(Arc::new(transport));
        }
        self
    }

    /// Sets the runtime of the actors. Default: an actix arbiter with its own thread, if the feature `actix`
    /// is enabled.
    pub fn runtime(mut self, runtime: impl Runtime) -> NodeBuilder<S> {
        self.parts.runtime = Some(Arc::new(runtime));
        self
    }

    /// Sets timeouts and limits. Default: [`Config::default`]. A second call can't turn [`Config::drill`]
    /// off.
    pub fn config(mut self, config: Config) -> NodeBuilder<S> {
        self.parts.config =
            Config { drill: config.drill || self.parts.config.drill, ..config }.isolating_drill();
        self
    }

    /// Makes the node join if its log is empty, because the caller has evidence that the group exists.
    pub(crate) fn join_if_empty(mut self) -> NodeBuilder<S> {
        self.parts.joins_if_empty = true;
        self
    }

    /// Lets the group raise its version only as far as [`Node::set_cluster_version`] allows.
    pub(crate) fn following_cluster_version(mut self) -> NodeBuilder<S> {
        self.parts.cluster_version = Some(1);
        self
    }

    /// Sets the id of the node's Raft group. Default: 0.
    pub fn group(mut self, group: GroupId) -> NodeBuilder<S> {
        self.parts.group = group;
        self
    }

    /// Adds an observer, which receives every step of the core. Default: none.
    pub fn observer(mut self, observer: impl Observer) -> NodeBuilder<S> {
        self.parts.observers.push(Arc::new(observer));
        self
    }

    /// Reads the storage, restores the latest snapshot, and starts the actors.
    ///
    /// If the storage is empty, the node becomes an initial member of a new cluster, unless
    /// [`NodeBuilder::join`] was called. If another node shows that the cluster already exists, the node
    /// neither votes nor serves, and [`Status::refusal`](crate::status::Status::refusal) says why. If the
    /// storage is not empty, the node continues with the stored term, vote and log.
    ///
    /// # Errors
    ///
    /// See [`StartError`]. After an error, the storage is unchanged.
    pub async fn start(self) -> Result<Node<S>, StartError> {
        let outboxes = super::declared_outboxes(&self.state_machine);
        let node = self.parts.start(erase(self.state_machine)).await?;
        node.expect_deliveries(outboxes);
        Ok(node.cast())
    }
}

impl NodeBuilder<Untyped> {
    /// Starts the node with this state machine.
    pub(crate) fn start_with(
        self,
        state_machine: impl BatchStateMachine,
    ) -> BoxFuture<'static, Result<Node<Untyped>, StartError>> {
        self.parts.start(erase(state_machine))
    }
}
