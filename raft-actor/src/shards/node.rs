//! The handle to a node of a sharded application, and its builder.

mod feed;
mod keys;

use std::{fmt, marker::PhantomData, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    MAP_GROUP, Sharded,
    backup::{Restores, ShardedBackup, first_map, restore_cluster},
    components::Components,
    concurrent,
    extension::{ShardExtension, follow_map},
    recovery::{check_removal, give_up_group, install_shard, open_shard},
    replicas::{
        allow_repairs, lacks_data_groups, lead_successions, repair, report_members, run_replicas,
        with_storage,
    },
    requests::{Input, Outcome, Output, Reply, Request, read_error},
    routing::Router,
    shard_of_command, shard_of_query,
    state::{
        Application, GROUPS_MAX, MapChange, MapCommand, MapError, MapMachine, SHARDS_MAX, Shard, ShardMap,
        Shards, application, balance, write_prefix,
    },
    versions::follow_versions,
};
use crate::{
    environment::{
        runtime::{Affinity, BoxFuture, until},
        storage::{GroupStorage, StorageError},
    },
    model::{
        config::{Config, ConfigError},
        error::{ReadError, StartError, WriteError},
        status::missing::Method,
        types::{ClusterId, GroupId, NodeId, ShardId},
    },
    node::{Consistency, Leading, Node, client::WriteAnswer, declared_outboxes, groups::Groups},
    state::{
        sessions::{SessionCommand, SessionOutput},
        state_machine::StateMachineError,
    },
};

/// The delay after a write of the map's leader has failed.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A handle to one node of a sharded application. See the [module](super).
///
/// Every node accepts requests for every shard. If the group of a shard runs on other nodes, this node
/// forwards the request. If the shard is moving, the request waits up to [`Config::request_timeout`] for it.
///
/// Clones refer to the same node. Call [`Groups::shutdown`] to stop it.
///
/// # Example
///
/// This function starts a cluster of one node in memory, for example in a test.
///
/// ```
/// use std::{error::Error, sync::Arc};
///
/// use raft_actor::{Groups, NodeId, Sharded, ShardedNode, TokioRuntime};
/// use raft_actor_testkit::{MemoryGroupStorage, Network};
///
/// async fn start<S: Sharded>() -> Result<ShardedNode<S>, Box<dyn Error>> {
///     let runtime = Arc::new(TokioRuntime::current());
///     let (id, network) = (NodeId(1), Network::new(runtime.clone(), 1));
///     let groups = Groups::new(id, [(id, Network::address(id))], network.transport(id), runtime);
///     network.attach(id, groups.inbox());
///     Ok(ShardedNode::builder(&groups, MemoryGroupStorage::new()).initial_groups(2).start().await?)
/// }
/// ```
pub struct ShardedNode<S: Sharded>(Arc<Router>, Arc<Restores>, PhantomData<fn(S) -> S>);

impl<S: Sharded> ShardedNode<S> {
    /// Returns a builder. The node starts and stops its groups in `groups`, so add no other groups there.
    pub fn builder(groups: &Groups, storage: impl GroupStorage) -> ShardedNodeBuilder<S> {
        ShardedNode::builder_with_shared(groups, Arc::new(storage))
    }

    pub(crate) fn builder_with_shared(
        groups: &Groups,
        storage: Arc<dyn GroupStorage>,
    ) -> ShardedNodeBuilder<S> {
        let parts = Parts {
            groups: groups.clone(),
            storage,
            config: Config::default(),
            initial_groups: 1,
            shards: 256,
            joins: false,
            backup: None,
        };
        ShardedNodeBuilder { parts, machine: PhantomData }
    }

    /// Returns the configuration of the node. This method is public only for `raft-net-http`.
    #[doc(hidden)]
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.0.groups.id()
    }

    /// Submits a command to its shard, and returns its output once it is committed and applied.
    ///
    /// # Errors
    ///
    /// The errors of [`Node::write`], and two more. After these, the command was not applied:
    ///
    /// * [`WriteError::Rejected`]: the command has no routing key.
    /// * [`WriteError::Unreachable`]: the shard is still moving, or no node of its group is available.
    pub async fn write(&self, command: S::Command) -> Result<S::Output, WriteError> {
        let shards = self.0.shard_count().await?;
        let shard = shard_of_command::<S>(&command, shards)?;
        match self.write_to(shard, SessionCommand::WithoutSession(command)).await? {
            SessionOutput::Output(output) => Ok(output),
            _ => Err(WriteError::Unknown),
        }
    }

    /// Sends a query to its shard, and returns the answer. The read is linearizable.
    ///
    /// # Errors
    ///
    /// The errors of [`Node::read`], and the two additional errors of [`ShardedNode::write`].
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, ReadError> {
        let shards = self.shard_count().await?;
        self.query_in(shard_of_query::<S>(&query, shards)?, Consistency::Linearizable, query).await
    }

    /// Opens a session in a shard, or writes to the shard. [`ShardClient`](super::ShardClient) uses this.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedNode::write`]. A command for another shard is rejected.
    pub async fn write_to(&self, shard: ShardId, write: SessionCommand<S::Command>) -> WriteAnswer<S> {
        self.write_received(shard, write, Bytes::new()).await
    }

    /// Does the same with the `request` of [`Node::write_received`]. This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub async fn write_received(
        &self,
        shard: ShardId,
        write: SessionCommand<S::Command>,
        request: Bytes,
    ) -> WriteAnswer<S> {
        let (shards, replica) = match self.0.local_replica(shard) {
            Some((shards, replica)) => (shards, Some(replica.cast::<Shards<S>>())),
            None => (self.0.shard_count().await?, None),
        };
        let mut pending = None;
        if let Some(command) = write.command() {
            check_shard(shard, shard_of_command::<S>(command, shards)?)?;
            pending =
                replica.map(|it| it.submit_write::<S>(write_prefix(shard, &mut [0; _]), &write, request));
        }
        // The usual write needs no router, which boxes and clones it.
        if let Some(pending) = pending {
            match pending.await {
                Ok((_, Reply::Output(output))) => return Ok(output),
                // These have had no effect, and the router knows where and when to retry.
                Ok((_, Reply::Redirect(_)))
                | Err(WriteError::Stopped | WriteError::Unreachable { .. } | WriteError::NotYet { .. }) => {}
                other => return Err(other.err().unwrap_or(WriteError::Unknown)),
            }
        }
        match send(&self.0, shard, Request::Write(write.map(Input::new))).await? {
            Reply::Output(output) => Ok(output.map(Output::take)),
            _ => Err(WriteError::Unknown),
        }
    }

    /// Sends a query to a certain shard. The query needs no routing key.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedNode::query`]. A query for another shard is rejected.
    pub async fn query_in(
        &self,
        shard: ShardId,
        consistency: Consistency,
        query: S::Query,
    ) -> Result<S::Answer, ReadError> {
        let shards = self.shard_count().await?;
        check_shard(shard, shard_of_query::<S>(&query, shards).unwrap_or(shard)).map_err(read_error)?;
        match send(&self.0, shard, Request::Query(consistency, Input::new(query)))
            .await
            .map_err(read_error)?
        {
            Reply::Answer(answer) => Ok(answer.take()),
            _ => Err(ReadError::TimedOut),
        }
    }

    /// Does the same as [`ShardClient::query_all`](super::ShardClient::query_all) without a client.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedNode::query`], for the first shard that fails.
    pub async fn query_all(&self, query: S::Query) -> Result<Vec<S::Answer>, ReadError> {
        if S::query_key(&query).is_some() {
            return Ok(vec![self.query(query).await?]);
        }
        let mut queries = Vec::new();
        for shard in 0..self.shard_count().await? {
            queries.push(self.query_in(ShardId(shard), Consistency::Linearizable, query.clone()));
        }
        concurrent::answers(queries).await
    }

    /// Returns the number of shards, which never changes.
    ///
    /// # Errors
    ///
    /// [`ReadError::Unreachable`] if the node has not received the map since it started.
    pub async fn shard_count(&self) -> Result<u32, ReadError> {
        self.0.shard_count().await.map_err(read_error)
    }

    /// Returns the leader of a shard's group, as far as this node knows. Requests are fastest there.
    pub fn leader_of(&self, shard: ShardId) -> Option<NodeId> {
        let group = self.0.map.get().placement(shard).ok()?.group;
        self.0.leader(group)
    }

    /// Returns the shards whose groups this node leads. This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub fn led_shards(&self) -> Vec<ShardId> {
        led_shards(&self.0)
    }

    /// Returns the shard map, including every change that succeeded before this call.
    ///
    /// # Errors
    ///
    /// The same as [`Node::read`] and [`ShardedNode::shard_count`].
    pub async fn map(&self) -> Result<ShardMap, ReadError> {
        self.0.read_map().await
    }

    /// Begins a backup of all shards, while clients write and shards move. It contains every write that has
    /// succeeded before this call. [`ShardedNodeBuilder::restore`] starts a new cluster from it. Outboxes
    /// deliver nothing meanwhile, so an event between two shards is either applied or still waiting.
    ///
    /// With [`Consistency::Local`], the backup needs no leaders. It takes each shard from the most up-to-date
    /// member that responds, so the latest writes can be missing. Nodes that have restarted since group 0
    /// lost its leader have no shards to offer. The backup also skips a member whose log has lost applied
    /// entries, so check [`Status::fence`](crate::status::Status::fence) in groups without a leader.
    ///
    /// # Errors
    ///
    /// The same as [`ShardedNode::shard_count`].
    pub async fn backup(
        &self,
        cluster_id: ClusterId,
        consistency: Consistency,
    ) -> Result<ShardedBackup, ReadError> {
        ShardedBackup::begin(self.0.clone(), cluster_id, consistency).await
    }

    /// Adds a group, removes a group, or moves shards. Returns when the map has recorded the change. The
    /// shards move afterwards, and [`ShardMap::is_settled`] shows when all have arrived.
    ///
    /// # Errors
    ///
    /// See [`MapError`].
    pub async fn change(&self, change: MapChange) -> Result<(), MapError> {
        change_map(&self.0, change).await
    }
}

/// Recovering a data group that has lost its quorum for good. `raftctl shard recover` uses these methods.
impl<S: Sharded> ShardedNode<S> {
    /// Gives up a data group, **and with it all writes since the last backup**. Its shards go to the other
    /// groups, where they [await their data](super::Placement::awaits_backup). Its members keep their files.
    /// It is safe to repeat the call.
    ///
    /// # Errors
    ///
    /// See [`MapError`]. The node refuses if the group has a quorum, or if no other group has one.
    pub async fn give_up_group(&self, group: GroupId) -> Result<(), MapError> {
        give_up_group(&self.0, group).await
    }

    /// Stores the next part of [`SavedShard::data`](crate::backup::SavedShard::data) for a shard that awaits
    /// a backup, or that is [missing](crate::status::Evidence::missing_shards). Does nothing for others.
    ///
    /// # Errors
    ///
    /// See [`MapError`]. After an error, begin again with the first part.
    pub async fn install_shard(&self, shard: ShardId, is_first: bool, part: Bytes) -> Result<(), MapError> {
        install_shard(&self.0, &self.1, shard, is_first, part).await
    }

    /// Starts serving a shard whose parts are all [installed](ShardedNode::install_shard). The other
    /// arguments come from its [`SavedShard`](crate::backup::SavedShard). Does nothing if it has its data.
    ///
    /// # Errors
    ///
    /// See [`MapError`]. The node refuses if a part is missing, or if its build can't read the shard.
    pub async fn open_shard(&self, shard: ShardId, version: u32, checksum: u32) -> Result<(), MapError> {
        open_shard(&self.0, shard, version, checksum).await
    }
}

/// Rejects a request for another shard. Otherwise, it could use another client's session with the same id.
fn check_shard(named: ShardId, actual: ShardId) -> Result<(), WriteError> {
    if named == actual {
        return Ok(());
    }
    let reason =
        format!("the request was sent to shard {named}, but belongs to shard {actual}; send it there");
    Err(WriteError::Rejected { reason })
}

impl<S: Sharded> Clone for ShardedNode<S> {
    fn clone(&self) -> ShardedNode<S> {
        ShardedNode(self.0.clone(), self.1.clone(), PhantomData)
    }
}

impl<S: Sharded> fmt::Debug for ShardedNode<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShardedNode({})", self.id())
    }
}

/// Collects the settings of a [`ShardedNode`], and starts it.
pub struct ShardedNodeBuilder<S> {
    parts: Parts,
    machine: PhantomData<fn() -> S>,
}

impl<S: Sharded> ShardedNodeBuilder<S> {
    /// Sets the number of data groups of a new cluster, from 1 to 1,024. They run on all initial nodes, and
    /// their ids start at 1. An existing cluster ignores this number. Default: 1.
    pub fn initial_groups(mut self, initial_groups: u32) -> ShardedNodeBuilder<S> {
        self.parts.initial_groups = initial_groups;
        self
    }

    /// Sets the number of shards of a new cluster, from 1 to 4,096. An existing cluster ignores this number.
    /// Default: 256.
    pub fn shards(mut self, shards: u32) -> ShardedNodeBuilder<S> {
        self.parts.shards = shards;
        self
    }

    /// Sets the timeouts and limits of all groups. Default: [`Config::default`].
    pub fn config(mut self, config: Config) -> ShardedNodeBuilder<S> {
        self.parts.config = config.isolating_drill();
        self
    }

    /// Sets whether the node joins an existing cluster. If so, it waits until it is added to [`MAP_GROUP`].
    /// Default: `false`.
    pub fn joins(mut self, joins: bool) -> ShardedNodeBuilder<S> {
        self.parts.joins = joins;
        self
    }

    /// Starts a new cluster from a [backup](ShardedNode::backup), with any nodes and groups. The number of
    /// shards comes from the backup.
    ///
    /// The rules of [`NodeBuilder::restore`](crate::node::NodeBuilder::restore) apply. The nodes copy the
    /// shards after they have started, so each of them needs the file until [`ShardMap::is_settled`].
    pub fn restore(mut self, file: impl Into<PathBuf>) -> ShardedNodeBuilder<S> {
        self.parts.backup = Some(file.into());
        self
    }

    /// Starts the group of the map. The data groups start later, when that group has a leader. If one of them
    /// can't start, the node stops, and [`Groups::stopped`] returns the reason.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub async fn start(self) -> Result<ShardedNode<S>, StartError> {
        self.parts.validate(Shard::<S>::check())?;
        let outboxes = declared_outboxes(&S::default());
        let (router, restores) = self.parts.start(application::<S>()).await?;
        router.map_node.expect_deliveries(outboxes);
        Ok(ShardedNode(router, restores, PhantomData))
    }
}

type Started = Result<(Arc<Router>, Arc<Restores>), StartError>;

struct Parts {
    groups: Groups,
    storage: Arc<dyn GroupStorage>,
    config: Config,
    initial_groups: u32,
    shards: u32,
    joins: bool,
    backup: Option<PathBuf>,
}

impl Parts {
    /// The future is boxed, because an application would otherwise compile it again.
    fn start(self, application: &'static dyn Application) -> BoxFuture<'static, Started> {
        Box::pin(self.start_tasks(application))
    }

    async fn start_tasks(self, application: &'static dyn Application) -> Started {
        let Parts { groups, storage, config, initial_groups, shards, joins, backup } = self;
        if config.self_repair {
            groups.missing().or_default(Method::ProtectReplicas, storage.protect_replicas(&[]));
        }
        let open = || with_storage(&groups, storage.clone(), MAP_GROUP, MapMachine::default());
        let mut builder = match open().await {
            Err(error @ StorageError::Waiting(_)) if config.self_repair => {
                repair(&groups, storage.clone(), groups.survey(&config), MAP_GROUP, error.into()).await?;
                open().await
            }
            opened => opened,
        }?;
        let is_empty = lacks_data_groups(&groups, storage.clone()).await;
        if let Some(file) = backup.clone() {
            builder = builder.restore_as(file, first_map(application, &config));
        }
        // The leaders of the data groups write to the map, wherever its leader is.
        // The map runs no code of the application, so its commands are never skipped.
        let map_config: Config = Config { forward_writes: true, skip_panics: None, ..config.clone() };
        let map_node = if joins { builder.join() } else { builder }.config(map_config).start().await?;
        let node = map_node.clone();
        map_node.while_leading_inline("shard map", move |leading| {
            lead_map(node.clone(), leading, shards, initial_groups)
        });

        let components = Arc::new(Components::default());
        let Components { copies, restores, missing, arrivals, lifecycle, .. } = &*components;
        let router =
            Arc::new(Router::new(application, groups.clone(), config, map_node.clone(), components.clone()));
        let (extension, messages) =
            ShardExtension::attach(&router, &components, Arc::downgrade(&storage), is_empty);
        let (restorer, state) = (router.clone(), restores.clone());
        restores.file.set(backup);
        map_node.while_leading_inline("restore", move |leading| {
            restore_cluster(restorer.clone(), state.clone(), leading)
        });
        if router.config.self_repair {
            let router: Arc<Router> = router.clone();
            map_node.while_leading_inline("empty nodes", move |_| allow_repairs(router.clone()));
        }
        if router.config.voters > 0 {
            let router: Arc<Router> = router.clone();
            map_node.while_leading_inline("successors", move |_| lead_successions(router.clone()));
        }
        let (runtime, place) = (groups.runtime(), Affinity::Group(MAP_GROUP));
        let spawn = |name, task: BoxFuture<'static, ()>| {
            let node = map_node.clone();
            runtime.spawn(
                name,
                place,
                Box::pin(async move { until(node.stopped(), task).await.unwrap_or(()) }),
            );
        };
        spawn("copy of the shard map", Box::pin(follow_map(router.clone(), arrivals.clone(), extension)));
        spawn("members of groups", Box::pin(report_members(router.clone(), copies.clone())));
        spawn("version of the cluster", Box::pin(follow_versions(router.clone())));
        spawn("requests for shards", Box::pin(router.clone().serve_peers(messages)));
        let (lifecycle, missing, arrivals) = (lifecycle.clone(), missing.clone(), arrivals.clone());
        let replicas = run_replicas(router.clone(), storage, lifecycle, missing, arrivals, restores.clone());
        runtime.spawn("replicas", place, Box::pin(replicas));
        Ok((router, restores.clone()))
    }

    fn validate(&self, machine: Result<(), StateMachineError>) -> Result<(), ConfigError> {
        let mut problems = Vec::from_iter(machine.err().map(|error| error.to_string()));
        for (name, count, max) in
            [("groups", self.initial_groups, GROUPS_MAX), ("shards", self.shards, SHARDS_MAX)]
        {
            if !(1..=max).contains(&count) {
                problems.push(format!("the number of {name} must be between 1 and {max}"));
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
    }
}

/// The task of the map's leader: creates the map of a new cluster, and balances the shards.
async fn lead_map(node: Node<MapMachine>, leading: Leading<MapMachine>, shards: u32, groups: u32) {
    loop {
        let members = node.membership().await.voters();
        let next = node.wait_for(move |MapMachine(map)| match map.groups.len() {
            0 => Some(MapCommand::CreateMany { shards, groups, members: members.clone() }),
            _ => balance::next_step(map),
        });
        if let Ok(command) = next.await
            && let Ok(Ok(())) = leading.write(command).await
        {
            continue;
        }
        leading.sleep(RETRY_AFTER).await;
    }
}

/// This future and the next are boxed, because an application would otherwise compile them again.
fn send(router: &Router, shard: ShardId, request: Request) -> BoxFuture<'_, Outcome> {
    Box::pin(router.send_to_shard(shard, request))
}

fn change_map(router: &Router, mut change: MapChange) -> BoxFuture<'_, Result<(), MapError>> {
    Box::pin(async move {
        router.known_map().await?;
        if let MapChange::Join { members, .. } = &mut change {
            let nodes = router.map_node.membership().await;
            if let Some(node) = members.iter().find(|node| !nodes.contains(**node)) {
                let reason = format!("node {node} is not in the cluster; add it to group {MAP_GROUP} first");
                return Err(MapError::Refused(reason));
            }
            if members.is_empty() {
                *members = nodes.voters();
            }
        }
        if let MapChange::Leave { group } = change {
            check_removal(router, group).await?;
        }
        let command = match change {
            MapChange::Join { group, members } => MapCommand::JoinMany { group, members },
            change => MapCommand::Change(change),
        };
        router.map_node.write(command).await?.map_err(MapError::Refused)
    })
}

fn led_shards(router: &Router) -> Vec<ShardId> {
    let (map, replicas) = (router.map.get(), router.replicas.all());
    let leader = |group| replicas.get(&group)?.last_known_leader();
    let led = map.placements().filter(|(_, it)| leader(it.group) == Some(router.groups.id()));
    led.map(|(shard, _)| shard).collect()
}
