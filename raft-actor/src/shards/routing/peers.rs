//! Requests to other nodes, for the groups that do not run on this one. They use the connections of Raft, so
//! they work with every transport.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::poll_fn,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{
    environment::{
        runtime::{Permit, Permits, Shares, sleep, timeout, until},
        transport::PeerLink,
    },
    model::{
        config::Config,
        error::WriteError,
        membership::Membership,
        message::{Envelope, Message, ShardMessage},
        types::{GroupId, NodeId, SenderIdentity, Time},
    },
    node::groups::Groups,
    shards::{MAP_GROUP, requests::unreachable, state::ShardMap},
    state::state_machine::Allowance,
};

/// A node counts as unresponsive if it has not replied for this long. After [`AVOID_MAX`], it gets another
/// chance.
const SILENCE_MAX: Duration = Duration::from_secs(1);
const AVOID_MAX: Duration = Duration::from_secs(10);

/// How often to check whether the requests to a stopping node have ended.
const CHECK_EVERY: Duration = Duration::from_millis(2);

/// The maximum size of a reply. A larger one would delay the heartbeats behind it.
pub(super) const REPLY_BYTES_MAX: usize = 8 << 20;

/// A request is at most this much larger than its command.
const HEADER_BYTES_MAX: u64 = 256;

/// How many requests of other nodes are remembered, to detect duplicates.
const RECEIVED_MAX: usize = 1 << 16;

pub(crate) struct Peers {
    groups: Groups,
    request_timeout: Duration,
    /// Limits the memory of requests and replies.
    shares: Arc<Shares>,
    result_bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The members of [`MAP_GROUP`], which are all nodes.
    nodes: Membership,
    /// The requests in flight, by their receiver and their id.
    waiting: BTreeMap<(NodeId, u64), oneshot::Sender<Bytes>>,
    /// The time of the first request to each node since its last reply.
    silent_since: BTreeMap<NodeId, Time>,
    /// When each node has announced that it stops. An entry lasts for [`AVOID_MAX`].
    stopping_since: BTreeMap<NodeId, Time>,
    /// All messages to a node use one link. So together they get the same share of the connection as one
    /// group, and can't crowd out heartbeats.
    links: BTreeMap<NodeId, SharedLink>,
    received: Received,
    /// Whether this node stops. The reply to a new request could then arrive too late.
    is_closed: bool,
    /// The share of each group, so that requests for a group without a leader leave room for the others.
    permits: BTreeMap<GroupId, Permits>,
    /// Each node has its own, so one that does not read its replies costs the others nothing.
    results: BTreeMap<NodeId, Allowance>,
}

/// The senders and ids of the latest requests. The ids are random, so the highest one would say nothing.
#[derive(Default)]
struct Received {
    all: BTreeSet<(NodeId, u64)>,
    oldest_first: VecDeque<(NodeId, u64)>,
}

impl Received {
    /// Records a request, and returns whether it is new.
    fn insert(&mut self, request: (NodeId, u64)) -> bool {
        if !self.all.insert(request) {
            return false;
        }
        if let Some(oldest) = self.oldest_first.pop_front_if(|_| self.all.len() > RECEIVED_MAX) {
            self.all.remove(&oldest);
        }
        self.oldest_first.push_back(request);
        true
    }
}

type SharedLink = Arc<tokio::sync::Mutex<Option<Box<dyn PeerLink>>>>;

impl Peers {
    pub(super) fn new(groups: Groups, config: &Config) -> Peers {
        let largest: u64 = config.command_bytes_max.saturating_add(HEADER_BYTES_MAX);
        let shares: Arc<Shares> =
            Shares::new(config.pending_writes_max, config.pending_write_bytes_max, largest);
        let result_bytes_max = config.pending_write_bytes_max.try_into().unwrap_or(usize::MAX);
        Peers {
            groups,
            request_timeout: config.request_timeout,
            shares,
            result_bytes_max,
            state: Mutex::default(),
        }
    }

    pub(crate) fn set_nodes(&self, nodes: Membership) {
        self.state.lock().nodes = nodes;
    }

    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.state.lock().nodes.address(node).map(str::to_owned)
    }

    /// Reserves memory for a request or a reply.
    pub(super) fn reserve(&self, group: GroupId, body: &Bytes) -> Result<Permit, WriteError> {
        let mut state = self.state.lock();
        let permits: &Permits = state.permits.entry(group).or_insert_with(|| self.shares.add(group));
        permits.try_acquire(body.len() as u64).ok_or(WriteError::Overloaded)
    }

    /// Returns the allowance for the result of one request from `node`, until the reply is sent.
    pub(super) fn allowance_for(&self, node: NodeId) -> Allowance {
        self.state.lock().results.entry(node).or_insert_with(|| Allowance::new(self.result_bytes_max)).share()
    }

    /// Frees the shares of the groups that have left.
    pub(crate) fn follow(&self, map: &ShardMap) {
        for (group, _) in
            self.state.lock().permits.extract_if(.., |group, _| map.former_groups.contains(group))
        {
            self.shares.remove(group);
        }
    }

    pub(crate) fn is_unresponsive(&self, node: NodeId) -> bool {
        let now = self.groups.runtime().now();
        self.state.lock().silent_since.retain(|_, since| now.since(*since) < AVOID_MAX);
        self.is_silent(node, SILENCE_MAX)
    }

    /// Returns whether a node has owed a reply for longer than `duration`, and has sent none since.
    pub(crate) fn is_silent(&self, node: NodeId, duration: Duration) -> bool {
        let now = self.groups.runtime().now();
        self.state.lock().silent_since.get(&node).is_some_and(|since| now.since(*since) > duration)
    }

    pub(super) fn stopping_since(&self, node: NodeId) -> Option<Time> {
        let now = self.groups.runtime().now();
        let mut state = self.state.lock();
        state.stopping_since.retain(|_, since| now.since(*since) < AVOID_MAX);
        state.stopping_since.get(&node).copied()
    }

    /// Makes new requests prefer other nodes to one that stops, and waits until the present requests to it
    /// have ended. They would otherwise end with its connection, with an unknown outcome.
    pub(super) async fn avoid(&self, node: NodeId) {
        let runtime = self.groups.runtime();
        self.state.lock().stopping_since.insert(node, runtime.now());
        let mut requests: Vec<(NodeId, u64)> =
            self.state.lock().waiting.keys().copied().filter(|(to, _)| *to == node).collect();
        while !requests.is_empty() {
            sleep(runtime, CHECK_EVERY).await;
            let state = self.state.lock();
            requests.retain(|request| state.waiting.contains_key(request));
        }
    }

    /// Refuses new requests, and waits until those in flight have ended.
    pub(crate) async fn close(&self) {
        self.state.lock().is_closed = true;
        while !self.state.lock().waiting.is_empty() {
            sleep(self.groups.runtime(), CHECK_EVERY).await;
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Returns all nodes except this one.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        self.state.lock().nodes.nodes().filter(|node| *node != self.groups.id()).collect()
    }

    /// Sends a request once, and returns the reply. The node has not received the request if the error is
    /// anything but [`WriteError::Unknown`].
    pub(super) async fn request(&self, to: NodeId, group: GroupId, body: Bytes) -> Result<Bytes, WriteError> {
        let _permit = self.reserve(group, &body)?;
        let runtime = self.groups.runtime();
        // The id is random, so that a reply to an earlier run of this process matches no request.
        let id = runtime.random();
        let (reply, replied) = oneshot::channel();
        let _waiting = Waiting { peers: self, key: (to, id) };
        self.state.lock().waiting.insert((to, id), reply);
        if self.is_closed() {
            return Err(WriteError::Stopped);
        }
        self.state.lock().silent_since.entry(to).or_insert(runtime.now());
        // This link only reports the end of the connection.
        let mut link = self.connect(to).await?;
        self.send(to, Message::ShardRequest(ShardMessage { id, body })).await?;
        let replied = until(poll_fn(|task| link.poll_known_closed(task)), replied);
        let reply = timeout(runtime, self.request_timeout, replied).await;
        reply.flatten().and_then(Result::ok).ok_or(WriteError::Unknown)
    }

    pub(super) async fn reply(&self, to: NodeId, reply: ShardMessage) {
        // If the reply is lost, the other node reports an unknown outcome.
        let _ = self.send(to, Message::ShardReply(reply)).await;
    }

    /// Passes a reply to the task that waits for it. Returns the message if it is a new request.
    pub(super) fn receive(&self, envelope: Envelope) -> Option<ShardMessage> {
        let mut state = self.state.lock();
        if envelope.identity.genesis != state.nodes.genesis() || !state.nodes.contains(envelope.from) {
            return None;
        }
        match envelope.message {
            Message::ShardRequest(request) => {
                state.received.insert((envelope.from, request.id)).then_some(request)
            }
            Message::ShardReply(reply) => {
                state.silent_since.remove(&envelope.from);
                // The task may have stopped waiting. That is not an error.
                let _ = state.waiting.remove(&(envelope.from, reply.id))?.send(reply.body);
                None
            }
            _ => None,
        }
    }

    async fn send(&self, to: NodeId, message: Message) -> Result<(), WriteError> {
        let incarnation =
            self.groups.inbox().disk().filter(|disk| disk.0 == MAP_GROUP).map_or(0, |disk| disk.1);
        let identity = SenderIdentity { incarnation, genesis: self.state.lock().nodes.genesis() };
        let mut batch = vec![Envelope { group: MAP_GROUP, from: self.groups.id(), to, identity, message }];
        let link = self.state.lock().links.entry(to).or_default().clone();
        let mut link = link.lock().await;
        if let Some(link) = &mut *link
            && link.send(&mut batch.clone()).await.is_ok()
        {
            return Ok(());
        }
        link.insert(self.connect(to).await?).send(&mut batch).await.map_err(unreachable)
    }

    async fn connect(&self, to: NodeId) -> Result<Box<dyn PeerLink>, WriteError> {
        let address = self.address(to);
        let unknown = || unreachable(format!("node {to} is not a member of group {MAP_GROUP}; add it there"));
        self.groups.connect(to, &address.ok_or_else(unknown)?).await.map_err(unreachable)
    }
}

/// Forgets a request when its task stops waiting.
struct Waiting<'a> {
    peers: &'a Peers,
    key: (NodeId, u64),
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let reply = self.peers.state.lock().waiting.remove(&self.key);
        // Drop it without holding the lock, because this wakes a task.
        drop(reply);
    }
}
