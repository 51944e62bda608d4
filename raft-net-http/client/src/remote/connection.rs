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
use tokio::time::timeout;

use super::{
    Body, Failure, RemoteNode,
    avoidance::Cause,
    decode,
    leader::{LeaderSearch, SILENCE},
    write_failure,
};
use crate::{
    error::{ApiError, Done, ErrorKind},
    headers::Headers,
    requests::{OpenSession, QUERY_PATH, WRITE_PATH},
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

    /// Sends a write once: to the leader if the search has found it, and otherwise to this node. Also returns
    /// whether it went to another node.
    async fn send<S: BatchStateMachine>(
        &self,
        headers: Headers,
        body: Body,
        mut time_left: Duration,
    ) -> (WriteAnswer<S>, bool) {
        let route = self.search.route();
        let position = route.position.unwrap_or(self.position);
        let node = route.position.map_or(&self.node, |leader| &self.search.nodes[leader]);
        let mut call = pin!(node.call(WRITE_PATH, headers, body));
        let response = loop {
            if let Ok(response) = timeout(time_left.min(SILENCE), &mut call).await {
                break response;
            }
            time_left = time_left.saturating_sub(SILENCE);
            if time_left.is_zero() {
                node.avoidance.begin(Cause::HoldsWrites);
                break Err(Failure::Broken);
            }
            if node.shard.is_none() && self.search.is_replaced(position, route) {
                break Err(Failure::Broken);
            }
        };
        let answer = match response.and_then(|body| decode(S::ENCODING, &body)) {
            // Another process may have taken the address. Only this node's refusal is final.
            Err(Failure::Answer(ApiError {
                error: ErrorKind::WrongCluster | ErrorKind::Unauthenticated | ErrorKind::Forbidden,
                done: Done::No,
                message,
                ..
            })) if position != self.position => Err(WriteError::Unreachable { reason: message }),
            output => output.map(SessionOutput::Output).or_else(write_failure),
        };
        if answer.is_ok() {
            node.avoidance.note_write();
        }
        match answer {
            Ok(_) | Err(WriteError::Rejected { .. }) => self.search.follow_hint(),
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
            SessionCommand::WithoutSession(ref command) => (self.node.headers(), command),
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
        Ok((headers, Body::new(S::ENCODING, command)))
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
            Err(request) => self.node.open(request).await,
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
        let headers = Headers { consistency: Some(consistency), ..self.node.headers() };
        let query = Body::new(S::ENCODING, &query);
        self.node.read(QUERY_PATH, headers, query).await
    }
}
