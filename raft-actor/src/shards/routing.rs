//! Takes a request to its shard: first to the right group, then to a node that runs this group.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::{
    Sharded,
    data_group::{GroupCommand, Owner, Reply, Shards, Step},
    map::{MapMachine, ShardMap},
    peers::{Peers, unreachable},
};
use crate::{
    client::adapt_open,
    config::Config,
    error::{ReadError, SessionError, WriteError},
    groups::Groups,
    message::{Envelope, ShardMessage},
    node::{AnyNode, Consistency, Node},
    runtime::{Affinity, Backoff, SharedRuntime, Watch, on_worker, sleep, timeout},
    sessions::{SessionCommand, SessionOutput},
    state_machine::{Encoding, StateMachineError, cannot_decode},
    types::{GroupId, NodeId, ShardId},
};

/// How long a request waits in one group for its shard, before the node checks the map again.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// The limits for the delay before the next attempt, if no node of a group was available.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// The maximum size of a reply to another node. A larger one would delay the heartbeats behind it.
const REPLY_BYTES_MAX: usize = 8 << 20;

/// A request for one shard.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(super) enum Request<S: Sharded> {
    Write(SessionCommand<S::Command>),
    Query(Consistency, S::Query),
    Freeze { to: GroupId, version: u32 },
    Export { offset: u64, bytes_max: u64 },
}

impl<S: Sharded> Clone for Request<S> {
    fn clone(&self) -> Request<S> {
        match self {
            Request::Write(write) => Request::Write(write.clone()),
            Request::Query(consistency, query) => Request::Query(*consistency, query.clone()),
            &Request::Freeze { to, version } => Request::Freeze { to, version },
            &Request::Export { offset, bytes_max } => Request::Export { offset, bytes_max },
        }
    }
}

/// The receiver of a [`Request`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) shard: ShardId,
    pub(super) owner: Owner,
    /// Whether the request waits until the group has opened the shard. Otherwise, repeated writes would fill
    /// the log during a move.
    pub(super) waits: bool,
}

type Outcome<S> = Result<Reply<S>, WriteError>;

/// The part of a [`ShardedNode`](super::ShardedNode) that its handles and tasks share.
pub(super) struct Router<S: Sharded> {
    pub(super) groups: Groups,
    pub(super) config: Config,
    pub(super) map_node: Node<MapMachine>,
    /// This node's copy of the map. It is empty until the node has caught up after its start. An outdated
    /// copy only causes redirects.
    pub(super) map: Watch<Arc<ShardMap>>,
    pub(super) peers: Peers,
    routes: Mutex<Routes<S>>,
}

#[derive(Default)]
pub(super) struct Routes<S: Sharded> {
    /// The data groups that run on this node.
    pub(super) replicas: BTreeMap<GroupId, Node<Shards<S>>>,
    /// The last known leader of each group.
    pub(super) leaders: BTreeMap<GroupId, NodeId>,
}

impl<S: Sharded> Router<S> {
    pub(super) fn new(groups: Groups, config: Config, map_node: Node<MapMachine>) -> Router<S> {
        let peers = Peers::new(groups.clone(), &config);
        Router { groups, config, map_node, map: Watch::default(), peers, routes: Mutex::default() }
    }

    pub(super) fn runtime(&self) -> &SharedRuntime {
        self.groups.runtime()
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, Routes<S>> {
        // Only our own code runs under this lock, so the state is valid even if the lock is poisoned.
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns this node's copy of the map. After a start, waits for the first copy.
    pub(super) async fn known_map(&self) -> Result<Arc<ShardMap>, WriteError> {
        if self.map.get().shards.is_empty() {
            let known = self.map.wait_for(|map| !map.shards.is_empty());
            timeout(self.runtime(), self.config.request_timeout, known).await.ok_or_else(|| {
                unreachable("this node has not received the shard map yet; check that group 0 has a leader")
            })?;
        }
        Ok(self.map.get())
    }

    /// Waits until this node has a newer map than `known`.
    pub(super) async fn map_changed(&self, known: &ShardMap) {
        self.map.wait_for(|map| map.revision > known.revision).await;
    }

    /// Sends a request to the group that serves the shard. Repeats it only if it certainly had no effect.
    pub(super) async fn send_to_shard(&self, shard: ShardId, request: Request<S>) -> Outcome<S> {
        let runtime = self.runtime();
        let deadline = runtime.now().after(self.config.request_timeout);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let mut redirect: Option<Owner> = None;
        loop {
            let placement = self.known_map().await?.placement(shard);
            let placement = placement.map_err(|reason| WriteError::Rejected { reason })?;
            let owner = Owner { generation: placement.generation, group: placement.group };
            let owner = redirect.map_or(owner, |redirect| redirect.max(owner));
            let target = Target { shard, owner, waits: redirect.is_some() };
            let error = match self.send_to_group(target, request.clone()).await {
                Ok((_, Reply::Redirect(Some(next)))) if next > owner => {
                    redirect = Some(next);
                    continue;
                }
                Ok((_, Reply::Redirect(_))) => {
                    redirect = Some(owner);
                    let group = owner.group;
                    unreachable(format!("shard {shard} is moving to group {group}; try again in a moment"))
                }
                Err(error @ WriteError::Unreachable { .. }) => error,
                outcome => return outcome.map(|(_, reply)| reply),
            };
            if self.map_node.has_stopped() {
                return Err(WriteError::Stopped);
            }
            if runtime.now() >= deadline {
                return Err(error);
            }
            sleep(runtime, backoff.next(runtime.random())).await;
        }
    }

    /// Sends a request to the first node of the group that is available. Also returns that node.
    pub(super) async fn send_to_group(
        &self,
        target: Target,
        request: Request<S>,
    ) -> Result<(NodeId, Reply<S>), WriteError> {
        let group = target.owner.group;
        match self.execute(target, request.clone()).await {
            Err(WriteError::Stopped) => {}
            outcome => return Ok((self.groups.id(), outcome?)),
        }
        for node in self.other_members(group) {
            match self.send_to_node(node, target, request.clone()).await {
                Err(WriteError::Stopped | WriteError::Unreachable { .. }) => {}
                outcome => return Ok((node, outcome?)),
            }
        }
        Err(unreachable(format!("no node of group {group} is available; start a majority of its members")))
    }

    /// Returns the other nodes of a group, in the order in which to try them.
    fn other_members(&self, group: GroupId) -> Vec<NodeId> {
        let map = self.map.get();
        let members = map.groups.get(&group).into_iter().flat_map(|group| &group.members);
        let mut members: Vec<NodeId> = members.copied().filter(|node| *node != self.groups.id()).collect();
        let leader = self.routes().leaders.get(&group).copied();
        members.sort_by_cached_key(|node| {
            (self.peers.is_unresponsive(*node), Some(*node) != leader, self.runtime().random())
        });
        members
    }

    pub(super) async fn send_to_node(&self, node: NodeId, target: Target, request: Request<S>) -> Outcome<S> {
        if node == self.groups.id() {
            return self.execute(target, request).await;
        }
        let unusable = |error: StateMachineError| malformed(S::ENCODING, error.to_string());
        let body = S::ENCODING.encode_request(&(target, request)).map_err(unusable)?;
        let (bytes, bytes_max) = (body.len() as u64, self.config.command_bytes_max);
        if bytes > bytes_max {
            return Err(WriteError::TooLarge { bytes, bytes_max });
        }
        let reply = self.peers.request(node, body.clone()).await?;
        let (leader, outcome) = S::ENCODING.decode(&reply).map_err(|_| WriteError::Unknown)?;
        self.set_leader(target.owner.group, leader);
        if let Err(WriteError::Malformed) = outcome {
            // The reply has no reason. If the command is at fault, this node finds the same one.
            S::ENCODING.decode_request::<(Target, Request<S>)>(&body).map_err(unusable)?;
        }
        outcome
    }

    pub(super) fn set_leader(&self, group: GroupId, leader: Option<NodeId>) {
        match leader {
            Some(leader) => self.routes().leaders.insert(group, leader),
            None => self.routes().leaders.remove(&group),
        };
    }

    /// Carries out a request on this node. Returns [`WriteError::Stopped`] if the group does not run here.
    async fn execute(&self, target: Target, request: Request<S>) -> Outcome<S> {
        let Target { shard, owner: Owner { generation, group }, waits } = target;
        let replica = self.routes().replicas.get(&group).cloned().ok_or(WriteError::Stopped)?;
        if waits {
            let opened = replica.wait_for(move |shards| shards.has_opened(shard, generation).then_some(()));
            match timeout(self.runtime(), WAIT_MAX, opened).await {
                Some(opened) => opened.map_err(write_error)?,
                None => return Ok(Reply::Redirect(None)),
            }
        }
        match request {
            Request::Write(mut write) => {
                adapt_open(&replica, &mut write, move |shards| shards.sessions(shard)).await;
                replica.write(GroupCommand::Write(shard, write)).await
            }
            Request::Query(consistency, query) => {
                let answer = replica.read_with(consistency, move |shards| shards.answer(shard, query));
                answer.await.map_err(write_error)
            }
            Request::Freeze { to, version } => {
                replica.write(GroupCommand::Step(shard, generation, Step::Freeze { to, version })).await
            }
            Request::Export { offset, bytes_max } => {
                // This replica may not have applied the freeze yet.
                let export = replica.wait_for(move |shards| shards.export(shard, generation));
                let export = timeout(self.runtime(), self.config.request_timeout, export).await;
                let export = export.unwrap_or(Err(ReadError::TimedOut)).map_err(write_error)?;
                let written = on_worker(self.runtime(), "export of a shard", move || export.bytes()).await;
                let written = written.ok_or(WriteError::Stopped)?;
                let (bytes, checksum) = written.map_err(|reason| WriteError::Rejected { reason })?;
                let size = bytes.len() as u64;
                let [start, end] = [offset, offset.saturating_add(bytes_max)].map(|at| at.min(size) as usize);
                Ok(Reply::Part { part: bytes.slice(start..end), size, checksum })
            }
        }
    }

    /// Receives the requests and the replies of other nodes.
    pub(super) async fn serve_peers(self: Arc<Self>, mut messages: mpsc::Receiver<Envelope>) {
        while let Some(envelope) = messages.recv().await {
            let (from, router) = (envelope.from, self.clone());
            let Some(ShardMessage { id, body }) = self.peers.receive(envelope) else { continue };
            // An overloaded node drops the request, so the other node prefers another member for a while.
            let Ok(permit) = self.peers.reserve(&body) else { continue };
            let serve = async move {
                if let Some(body) = router.respond(&body).await
                    && let Ok(_permit) = router.peers.reserve(&body)
                {
                    router.peers.reply(from, ShardMessage { id, body }).await;
                }
                drop(permit);
            };
            self.runtime().spawn("request for a shard", Affinity::Any, Box::pin(serve));
        }
    }

    /// Carries out the request of another node, and returns the encoded reply.
    async fn respond(&self, request: &[u8]) -> Option<Bytes> {
        let encoding: Encoding = S::ENCODING.of(request);
        let reply = |leader: Option<NodeId>, outcome: Outcome<S>| encoding.encode(&(leader, outcome)).ok();
        let (target, request) = match encoding.decode_request::<(Target, Request<S>)>(request) {
            Ok(decoded) => decoded,
            Err(error) => {
                let reason: String = cannot_decode(self.groups.id(), &error.to_string());
                return reply(None, Err(malformed(encoding, reason)));
            }
        };
        let outcome = self.execute(target, request).await;
        let leader = self.routes().leaders.get(&target.owner.group).copied();
        let is_write = matches!(outcome, Ok(Reply::Output(_)));
        match reply(leader, outcome)? {
            body if body.len() <= REPLY_BYTES_MAX => Some(body),
            _ if is_write => {
                reply(leader, Ok(Reply::Output(SessionOutput::Refused(SessionError::AnswerGone))))
            }
            _ => {
                let reason = format!("the answer is larger than {REPLY_BYTES_MAX} bytes; ask for less data");
                reply(leader, Err(WriteError::Rejected { reason }))
            }
        }
    }
}

/// Logs the reason, because the error may have no field for it.
fn malformed(encoding: Encoding, reason: String) -> WriteError {
    tracing::warn!(?reason, "cannot encode or decode a request for a shard");
    encoding.rejection(reason)
}

/// Converts the error of a read, so that all requests can share one error type.
fn write_error(error: ReadError) -> WriteError {
    match error {
        ReadError::NotLeader { leader } => WriteError::NotLeader { leader },
        ReadError::Overloaded => WriteError::Overloaded,
        ReadError::Stopped => WriteError::Stopped,
        _ => WriteError::Unknown,
    }
}

/// Converts the error of a request back for the caller of a read.
pub(super) fn read_error(error: WriteError) -> ReadError {
    match error {
        WriteError::NotLeader { leader } => ReadError::NotLeader { leader },
        WriteError::Overloaded => ReadError::Overloaded,
        WriteError::Stopped => ReadError::Stopped,
        WriteError::Unknown => ReadError::TimedOut,
        WriteError::Unreachable { reason } => ReadError::Unreachable { reason },
        other => ReadError::Rejected { reason: other.to_string() },
    }
}
