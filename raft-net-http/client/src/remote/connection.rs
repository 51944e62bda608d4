//! What a [`Client`](raft_actor::Client) sees of a node in another process.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    BatchStateMachine, Consistency, NodeId, Queries, ReadError, ShardId, WriteError,
    client::{Connection, WriteAnswer},
    runtime::BoxFuture,
    sessions::{SessionCommand, SessionOutput},
};

use super::{
    Body, Failure, RemoteNode,
    avoidance::Cause,
    decode,
    leader::{Interrupted, LeaderSearch},
    write_failure,
};
use crate::{
    error::{ApiError, Done, ErrorKind},
    headers::Headers,
    internal::{QUERY_PATH, WRITE_PATH},
    requests::OpenSession,
};

pub(super) struct RemoteConnection {
    node: RemoteNode,
    /// The position of the node among the addresses.
    position: usize,
    search: Arc<LeaderSearch>,
}

impl RemoteConnection {
    pub(super) fn new(
        search: &Arc<LeaderSearch>,
        position: usize,
        shard: Option<ShardId>,
    ) -> RemoteConnection {
        RemoteConnection { node: search.nodes[position].for_shard(shard), position, search: search.clone() }
    }

    /// Returns the position and the node for a call to `position`, or to its successor if it has one.
    fn target(&self, position: usize) -> (usize, &RemoteNode) {
        let position = self.search.successor(position, self.node.shard).unwrap_or(position);
        if position == self.position {
            return (position, &self.node);
        }
        let node = &self.search.nodes[position];
        if self.node.shard.is_some() {
            // So the client moves this shard to the successor's connection.
            self.node.leader.store(node.node.load(Relaxed), Relaxed);
        }
        (position, node)
    }

    /// Sends a write once: to the leader if the search has found it, and otherwise to this node. Also returns
    /// whether it went to another node, or the next attempt will.
    async fn send<S: BatchStateMachine>(
        &self,
        headers: Headers,
        body: Body,
        time: Duration,
    ) -> (WriteAnswer<S>, bool) {
        let (position, node) = self.target(self.search.route().unwrap_or(self.position));
        let call = pin!(node.call(WRITE_PATH, headers, body));
        let response = match self.search.wait((position, self.node.shard), time, call).await {
            Ok(response) => response,
            Err(Interrupted::TimedOut) => {
                node.avoidance.begin(Cause::HoldsWrites);
                Err(Failure::Broken)
            }
            Err(Interrupted::Replaced) => return (Err(WriteError::Unknown), true),
        };
        let answer = match response.and_then(|body| decode(S::ENCODING, &body)) {
            // Another process may have taken the address. Only this node's refusal is final.
            Err(Failure::Answer(ApiError {
                error: ErrorKind::WrongCluster | ErrorKind::Unauthenticated | ErrorKind::Forbidden,
                done: Done::No,
                message,
                ..
            })) if position != self.position => Err(WriteError::Unreachable { reason: message }),
            // A limit for keys can last long, so the caller needs its name.
            Err(Failure::Answer(ApiError {
                error: ErrorKind::Overloaded, done: Done::No, message, ..
            })) if self.node.shared.login.is_some() => Err(WriteError::Unreachable { reason: message }),
            output => output.map(SessionOutput::Output).or_else(write_failure),
        };
        if answer.is_ok() {
            node.avoidance.note_write();
        }
        match answer {
            Ok(_) | Err(WriteError::Rejected { .. }) => self.search.follow_hint(),
            // A follower gives up on a forwarded write when there is a new leader.
            Err(WriteError::Unknown) => {
                self.search.forget(position);
                self.search.follow_hint();
            }
            Err(_) => self.search.forget(position),
        }
        (answer, position != self.position)
    }

    /// Returns the request for a write, or else that for a new session.
    fn encode<S: BatchStateMachine>(
        &self,
        command: &SessionCommand<S::Command>,
    ) -> Result<(Headers, Body), OpenSession> {
        let (headers, command) = match *command {
            SessionCommand::Open(limits) => {
                return Err(OpenSession { limits: Some(limits), ..OpenSession::default() });
            }
            SessionCommand::OpenNamed { ref name, client, limits } => {
                return Err(OpenSession { name: Some(name.clone()), client, limits: Some(limits) });
            }
            SessionCommand::BuiltIn(_) => {
                let bytes = Err("only a node can submit a command of the framework".into());
                return Ok((self.node.headers(), Body { encoding: S::ENCODING, bytes }));
            }
            SessionCommand::WithoutSession(ref command) => (self.node.headers(), command),
            SessionCommand::InSession { session, sequence, ref command, .. }
                if let Some(login) = &self.node.shared.login =>
            {
                (Headers { key: Some(login.key(session, sequence)), ..self.node.headers() }, command)
            }
            SessionCommand::InSession { session, sequence, lowest_awaited, ref command } => {
                let headers = Headers {
                    session: Some(session),
                    sequence: Some(sequence),
                    lowest_awaited: Some(lowest_awaited),
                    ..self.node.headers()
                };
                (headers, command)
            }
        };
        Ok((headers, Body { encoding: S::ENCODING, bytes: S::ENCODING.encode_unchanged(command) }))
    }
}

#[async_trait]
impl<S: BatchStateMachine> Connection<S> for RemoteConnection {
    fn node(&self) -> NodeId {
        NodeId(self.node.node.load(Relaxed))
    }

    fn leader(&self) -> Option<NodeId> {
        let leader = Some(self.node.leader.load(Relaxed)).filter(|leader| *leader != 0)?;
        self.search.identify(leader);
        Some(NodeId(leader))
    }

    fn note_timeout(&self) {
        self.node.avoidance.begin(Cause::Silent);
    }

    fn is_avoided(&self) -> bool {
        self.node.avoidance.is_active()
    }

    async fn write(&self, command: SessionCommand<S::Command>) -> WriteAnswer<S> {
        match self.encode::<S>(&command) {
            Ok((headers, body)) => self.send::<S>(headers, body, Duration::MAX).await.0,
            Err(request) => {
                let open = pin!(self.node.open(request));
                let opened = self.search.wait((self.position, self.node.shard), Duration::MAX, open).await;
                opened.unwrap_or(Err(WriteError::Unknown))
            }
        }
    }

    fn write_borrowed(
        &self,
        command: &SessionCommand<S::Command>,
        time: Duration,
    ) -> Option<BoxFuture<'_, (WriteAnswer<S>, bool)>> {
        let (headers, body) = self.encode::<S>(command).ok()?;
        Some(Box::pin(self.send::<S>(headers, body, time)))
    }

    async fn query(&self, consistency: Consistency, query: S::Query) -> Result<S::Answer, ReadError>
    where
        S: Queries,
    {
        loop {
            let headers = Headers { consistency: Some(consistency), ..self.node.headers() };
            let (body, (position, node)) = (Body::new(S::ENCODING, &query), self.target(self.position));
            let read = pin!(node.read(QUERY_PATH, headers, body));
            if let Ok(answer) = self.search.wait((position, self.node.shard), Duration::MAX, read).await {
                return answer;
            }
        }
    }
}
