//! Takes a request to its shard: first to the right group, then to a node that runs this group.

mod forwarding;
mod parts;
mod peers;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;

pub(super) use self::parts::{Pace, PartSize, ShardCopy, download, export, part_of};
use self::peers::Peers;
use super::{
    requests::{Input, Outcome, Owner, Reply, Request, Target, read_error, unreachable, write_error},
    state::{Application, GroupCommand, LocalReplicas, MapMachine, Replica, ShardMap, allowed_version},
};
use crate::{
    Consistency,
    codec::guard::guarded,
    environment::runtime::{Backoff, BoxFuture, SharedRuntime, Watch, sleep, timeout, until},
    model::{
        config::Config,
        error::{ReadError, WriteError, wording::NO_MEMBER},
        types::{GroupId, NodeId, ShardId},
    },
    node::{
        AnyNode, Node,
        client::{adapt_open, answer_too_large, failed_query},
        groups::Groups,
    },
    state::{sessions::SessionCommand, state_machine::Allowance},
};

/// How long a request waits in one group for its shard, before the node checks the map again.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(500);

/// The limits for the delay before the next attempt, if no node of a group was available.
pub(super) const RETRY_MIN: Duration = Duration::from_millis(2);
pub(super) const RETRY_MAX: Duration = Duration::from_millis(200);

/// After a start, writes of a new version wait for this many rounds. The first ones can miss nodes that are
/// starting, too.
const FIRST_ROUNDS: u32 = 3;

/// The outcome that another node has sent, or why this node has no reply.
pub(super) type Replied = Result<Outcome, WriteError>;

/// The part of a [`ShardedNode`](super::ShardedNode) that its handles and tasks share.
pub(super) struct Router {
    pub(super) application: &'static dyn Application,
    pub(super) groups: Groups,
    pub(super) config: Config,
    pub(super) map_node: Node<MapMachine>,
    /// This node's copy of the map. It is empty until the node has caught up after its start. An outdated
    /// copy only causes redirects.
    pub(super) map: Watch<Arc<ShardMap>>,
    pub(super) peers: Peers,
    /// The newest version of the application that this node can apply.
    pub(super) build_version: u32,
    pub(super) replicas: LocalReplicas,
    /// How often this node has asked all others for their versions. Only one task writes it.
    pub(super) version_rounds: AtomicU32,
    handler: Arc<dyn Handler>,
    routes: Mutex<Routes>,
}

#[derive(Default)]
struct Routes {
    /// The last known leader of each group.
    leaders: BTreeMap<GroupId, NodeId>,
    /// Of the requests that wait for a group's leader, only the holder of its lock probes the members.
    searches: BTreeMap<GroupId, Arc<tokio::sync::Mutex<()>>>,
}

/// Carries out the requests of the parts that build on the router, so that it need not import them.
#[async_trait]
pub(super) trait Handler: Send + Sync {
    async fn handle(&self, router: &Router, target: Target, request: Request) -> Outcome;
}

/// The local replica that a request has reached.
pub(super) struct Addressee<'a> {
    pub(super) router: &'a Router,
    pub(super) replica: Replica,
    pub(super) target: Target,
}

impl Router {
    pub(super) fn new(
        application: &'static dyn Application,
        groups: Groups,
        config: Config,
        map_node: Node<MapMachine>,
        handler: Arc<dyn Handler>,
    ) -> Router {
        let (peers, build_version) = (Peers::new(groups.clone(), &config), application.version());
        let (map, replicas, version_rounds, routes) = Default::default();
        Router {
            application,
            groups,
            config,
            map_node,
            map,
            peers,
            build_version,
            replicas,
            version_rounds,
            handler,
            routes,
        }
    }

    pub(super) fn runtime(&self) -> &SharedRuntime {
        self.groups.runtime()
    }

    /// Returns this node's copy of the map. After a start, waits for the first copy.
    pub(super) async fn known_map(&self) -> Result<Arc<ShardMap>, WriteError> {
        if self.map.get().shards.is_empty() {
            self.check_membership()?;
            let known = self.map.wait_for(|map| !map.shards.is_empty());
            timeout(self.runtime(), self.config.request_timeout, known).await.ok_or_else(|| {
                unreachable("this node has not received the shard map yet; check that group 0 has a leader")
            })?;
        }
        Ok(self.map.get())
    }

    /// This future and the next are boxed, because an application would otherwise compile them again.
    pub(super) fn shard_count(&self) -> BoxFuture<'_, Result<u32, WriteError>> {
        Box::pin(async move { Ok(self.known_map().await?.shard_count()) })
    }

    pub(super) fn read_map(&self) -> BoxFuture<'_, Result<ShardMap, ReadError>> {
        Box::pin(async move {
            self.known_map().await.map_err(read_error)?;
            self.map_node.read(|map| map.0.clone()).await
        })
    }

    /// A removed node receives no further map, and the others ignore its requests.
    fn check_membership(&self) -> Result<(), WriteError> {
        if self.map_node.0.expected_peers.is_removed() { Err(unreachable(NO_MEMBER)) } else { Ok(()) }
    }

    /// Waits until this node has a newer map than `known`.
    pub(super) async fn map_changed(&self, known: &ShardMap) {
        self.map.wait_for(|map| map.revision > known.revision).await;
    }

    /// Returns the number of shards, and the local replica of a shard that neither moves nor awaits a backup.
    pub(super) fn local_replica(&self, shard: ShardId) -> Option<(u32, Replica)> {
        let map = self.map.get();
        let placement = map.placement(shard).ok().filter(|it| !it.awaits_backup && it.moving_to.is_none())?;
        Some((map.shard_count(), self.replicas.get(placement.group)?))
    }

    /// Sends a request to the group that serves the shard. Repeats it only if it certainly had no effect.
    pub(super) async fn send_to_shard(&self, shard: ShardId, request: Request) -> Outcome {
        let runtime = self.runtime();
        let deadline = runtime.now().after(self.config.request_timeout);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut redirect: Option<Owner> = None;
        loop {
            let placement = self.known_map().await?.placement(shard);
            let placement = placement.map_err(|reason| WriteError::Rejected { reason })?;
            let owner = placement.owner();
            // The map is right about its generation. A redirect can name a group that was given up.
            let owner = redirect.filter(|it| it.generation > owner.generation).unwrap_or(owner);
            let target = Target { shard, owner, waits: redirect.is_some() };
            let outcome: Outcome = match placement.has_data() {
                true => self.send_to_group(target, request.clone()).await,
                false => Err(unreachable(format!("shard {shard} awaits its data from a backup"))),
            };
            let error = match outcome {
                Ok(Reply::Redirect(Some(next))) if next.generation > owner.generation => {
                    redirect = Some(next);
                    continue;
                }
                Ok(Reply::Redirect(_)) => {
                    redirect = Some(owner);
                    let group = owner.group;
                    unreachable(format!(
                        "shard {shard} has not arrived in group {group}; try again in a moment, and run \
                         `raftctl health` if this lasts"
                    ))
                }
                Err(error @ WriteError::Unreachable { .. }) => error,
                Err(error @ WriteError::NotYet { version, .. }) if self.expects_version(version) => error,
                outcome => return outcome,
            };
            if self.map_node.has_stopped() {
                return Err(WriteError::Stopped);
            }
            self.check_membership()?;
            if runtime.now() >= deadline {
                return Err(error);
            }
            sleep(runtime, backoff.next(runtime.random())).await;
        }
    }

    /// Returns whether a write should wait for a version, because its group may be about to put it in force.
    fn expects_version(&self, version: u32) -> bool {
        let is_starting: bool = self.version_rounds.load(Ordering::Relaxed) < FIRST_ROUNDS;
        version <= self.replicas.decided_version()
            || is_starting && version <= allowed_version(self.application, &self.config)
    }

    /// Sends a request to the first node of the group that is available.
    pub(super) async fn send_to_group(&self, target: Target, request: Request) -> Outcome {
        let group = target.owner.group;
        if let Some(busy) = self.busy_replica(group, &request)
            && let Some(outcome) = Box::pin(self.send_to_leader(busy, target, request.clone())).await
        {
            return outcome;
        }
        let mut error: Option<WriteError> = match self.execute(target, request.clone()).await {
            Err(WriteError::Stopped) => None,
            Err(error @ WriteError::Unreachable { .. }) => Some(error),
            outcome => return outcome,
        };
        for node in self.other_members(group) {
            match Box::pin(self.send_to_member(node, target, request.clone())).await {
                // The reason of a member helps more than the failure to connect to another one.
                Ok(Err(reason @ WriteError::Unreachable { .. })) => error = error.or(Some(reason)),
                Ok(Err(WriteError::Stopped)) | Err(WriteError::Stopped | WriteError::Unreachable { .. }) => {}
                replied => return replied?,
            }
        }
        Err(error.unwrap_or_else(|| {
            unreachable(format!("no node of group {group} is available; start a majority of its members"))
        }))
    }

    /// Gives up on a client's request if `node` has frozen as the leader, and has a successor.
    async fn send_to_member(&self, node: NodeId, target: Target, request: Request) -> Replied {
        let group = target.owner.group;
        let is_leader = self.reported_leader(group) == Some(node);
        let error = match request {
            Request::Write(_) if is_leader => WriteError::Unknown,
            Request::Query(..) if is_leader => unreachable(format!("node {node} does not respond")),
            _ => return self.send_to_other(node, target, request).await,
        };
        let replied = until(self.await_successor(node, group), self.send_to_other(node, target, request));
        replied.await.unwrap_or(Err(error))
    }

    /// Returns once another member leads, and `node` has been silent for an election timeout. A follower
    /// gives up on its forwarded writes by the same rule.
    async fn await_successor(&self, node: NodeId, group: GroupId) {
        let (runtime, silence) = (self.runtime(), self.config.election_timeout_min);
        sleep(runtime, silence / 2).await;
        let search = self.routes.lock().searches.entry(group).or_default().clone();
        let _turn = search.lock().await;
        let leads = |member| async move {
            let reply = self.forward(member, Target::NODE, Request::Leads(group)).await;
            matches!(reply, Ok(Ok(Reply::Leads(true))))
        };
        // A leader that is busy with a slow command still replies to these.
        let probes = async {
            loop {
                leads(node).await;
                sleep(runtime, silence / 2).await;
            }
        };
        let is_replaced = || self.reported_leader(group).is_some_and(|leader| leader != node);
        let found = async {
            while !(self.peers.is_silent(node, silence) && is_replaced()) {
                sleep(runtime, self.config.heartbeat_interval / 2).await;
                for other in self.other_members(group).into_iter().filter(|other| *other != node) {
                    if self.peers.is_silent(node, silence)
                        && timeout(runtime, silence, leads(other)).await == Some(true)
                    {
                        self.set_leader(group, Some(other));
                        break;
                    }
                }
            }
        };
        until(probes, found).await;
    }

    /// Returns this node's replica if the request would wait for its housekeeping, but the leader can answer.
    fn busy_replica(&self, group: GroupId, request: &Request) -> Option<Replica> {
        match request {
            Request::Query(Consistency::Local, _) => None,
            Request::Query(..)
            | Request::Write(SessionCommand::Open(_) | SessionCommand::OpenNamed { .. }) => {
                self.replicas.get(group).filter(|it| it.0.turns.is_behind.load(Ordering::Relaxed))
            }
            _ => None,
        }
    }

    /// Returns `None` if the request has had no effect. For example, its answer is too large for a message.
    async fn send_to_leader(&self, replica: Replica, target: Target, request: Request) -> Option<Outcome> {
        let leader = replica.status().await.leader.filter(|leader| *leader != self.groups.id())?;
        let is_write = matches!(request, Request::Write(_));
        let sent = self.send_to_other(leader, target, request);
        match is_write {
            true => Some(sent.await.flatten()).filter(|it| matches!(it, Ok(_) | Err(WriteError::Unknown))),
            false => {
                timeout(self.runtime(), self.config.election_timeout_max, sent).await?.flatten().ok().map(Ok)
            }
        }
    }

    /// Returns this node if it runs the group, and then the other members.
    pub(super) fn members(&self, group: GroupId) -> Vec<NodeId> {
        let runs_here: bool = self.replicas.get(group).is_some();
        runs_here.then(|| self.groups.id()).into_iter().chain(self.other_members(group)).collect()
    }

    /// Returns the other nodes of a group, in the order in which to try them.
    pub(super) fn other_members(&self, group: GroupId) -> Vec<NodeId> {
        let map = self.map.get();
        let members = map.groups.get(&group).into_iter().flat_map(|group| &group.members);
        let mut members: Vec<NodeId> = members.copied().filter(|node| *node != self.groups.id()).collect();
        let leader = self.reported_leader(group);
        members.sort_by_cached_key(|node| {
            let avoidance = (self.peers.is_unresponsive(*node), self.peers.stopping_since(*node));
            (avoidance, Some(*node) != leader, self.runtime().random())
        });
        members
    }

    pub(super) async fn send_to_node(&self, node: NodeId, target: Target, request: Request) -> Outcome {
        match node == self.groups.id() {
            true => self.execute(target, request).await,
            false => self.send_to_other(node, target, request).await?,
        }
    }

    async fn send_to_other(&self, node: NodeId, target: Target, request: Request) -> Replied {
        self.check_membership()?;
        match request {
            Request::Write(write) => self.forward_write(node, target, write).await,
            request => self.forward(node, target, request).await,
        }
    }

    /// A local replica learns of a new leader before it is reported.
    pub(super) fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.replicas.get(group).and_then(|it| it.last_known_leader()).or_else(|| self.reported_leader(group))
    }

    pub(super) fn reported_leader(&self, group: GroupId) -> Option<NodeId> {
        self.routes.lock().leaders.get(&group).copied()
    }

    pub(super) fn set_leader(&self, group: GroupId, leader: Option<NodeId>) {
        match leader {
            Some(leader) => self.routes.lock().leaders.insert(group, leader),
            None => self.routes.lock().leaders.remove(&group),
        };
    }

    /// Carries out a request on this node. Returns [`WriteError::Stopped`] if the group does not run here.
    pub(super) async fn execute(&self, target: Target, request: Request) -> Outcome {
        let Target { shard, owner: Owner { generation, group }, waits } = target;
        let replica = || self.replicas.get(group).ok_or(WriteError::Stopped);
        if waits {
            let replica: Replica = replica()?;
            let opened = replica.wait_for(move |shards| shards.has_opened(shard, generation).then_some(()));
            match timeout(self.runtime(), WAIT_MAX, opened).await {
                Some(opened) => opened.map_err(write_error)?,
                None => return Ok(Reply::Redirect(None)),
            }
        }
        match request {
            Request::Write(command) => write(&replica()?, shard, command).await,
            Request::Command { since, command } => {
                self.write_encoded(&replica()?, target, since, command).await
            }
            Request::Query(consistency, query) => {
                let replica = replica()?;
                let (application, allowance) = (replica.application, Allowance::current());
                let answered =
                    replica.submit_read(consistency, replica.client("query"), move |state, now| {
                        guarded(|| Ok(application.shards(state).answer(shard, now, query, allowance)))
                    });
                let reply = answered.await.map_err(write_error)?;
                let reply = reply.map_err(failed_query).and_then(|it| it.ok_or_else(answer_too_large));
                self.readable(reply.map_err(|it| WriteError::Rejected { reason: it.to_string() })?)
            }
            Request::Index(known) => self.readable(replica()?.index(shard, known).await?),
            Request::Feed { after, waits } => self.readable(replica()?.page(shard, after, waits).await?),
            Request::Leads(group) => Ok(Reply::Leads(self.replicas.leads(group).await)),
            Request::Stopping(node) => {
                self.peers.avoid(node).await;
                Ok(Reply::Step(Ok(())))
            }
            Request::Stages => replica()?.list_stages().await,
            request => self.handler.handle(self, target, request).await,
        }
    }

    /// Leaves a read to the other members if this replica can't restore the shard.
    fn readable(&self, reply: Reply) -> Outcome {
        match reply {
            Reply::Step(Err(reason)) => Err(unreachable(format!("node {}: {reason}", self.groups.id()))),
            reply => Ok(reply),
        }
    }
}

pub(super) async fn write(replica: &Replica, shard: ShardId, mut write: SessionCommand<Input>) -> Outcome {
    let application = replica.application;
    adapt_open(replica, &mut write, move |state| application.shards(state).sessions(shard)).await;
    replica.write(GroupCommand::Write(shard, write)).await
}
