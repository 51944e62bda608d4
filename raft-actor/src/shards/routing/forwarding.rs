//! Both ends of a request to another node.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::{Replied, Router, peers::REPLY_BYTES_MAX};
use crate::{
    codec::guard::reason_of,
    environment::runtime::{Affinity, Permit},
    model::{
        error::{SessionError, WriteError, wording::cannot_decode},
        message::{Envelope, ShardMessage},
        types::{GroupId, NodeId},
    },
    shards::{
        MAP_GROUP,
        requests::{Input, Outcome, Reply, Request, Target},
        state::Replica,
    },
    state::{
        sessions::{SessionCommand, SessionOutput},
        state_machine::{Allowance, Encoding, StateMachineError},
    },
};

/// Sending requests.
impl Router {
    /// Sends a write as the application encodes it for the log, so that any of its releases can read it.
    pub(super) async fn forward_write(
        &self,
        node: NodeId,
        target: Target,
        write: SessionCommand<Input>,
    ) -> Replied {
        let unusable = |reason: String| malformed(self.application.encoding(), reason);
        let (command, since) = self.application.encode_write(write).map_err(unusable)?;
        match self.forward(node, target, Request::Command { since, command }).await? {
            Ok(Reply::Undecodable(reason)) => Ok(Err(unusable(reason))),
            outcome => Ok(outcome),
        }
    }

    pub(crate) async fn forward(&self, node: NodeId, target: Target, request: Request) -> Replied {
        let unusable = |error: StateMachineError| malformed(self.application.encoding(), error.to_string());
        let command_bytes: Option<usize> =
            if let Request::Command { command, .. } = &request { Some(command.len()) } else { None };
        let body: Bytes = self.application.encode_request(target, request).map_err(unusable)?;
        let bytes: u64 = command_bytes.unwrap_or(body.len()) as u64;
        if bytes > self.config.command_bytes_max {
            return Err(WriteError::TooLarge { bytes, bytes_max: self.config.command_bytes_max });
        }
        let reply: Bytes = self.peers.request(node, target.owner.group, body.clone()).await?;
        if Allowance::current().is_some_and(|allowance| !allowance.admits_bytes(reply.len())) {
            return Ok(Err(WriteError::Unknown));
        }
        let (leader, outcome) = self.application.decode_reply(&reply).map_err(|error| {
            tracing::warn!(
                peer = %node, reason = ?error.to_string(),
                "cannot decode the reply for a shard"
            );
            WriteError::Unknown
        })?;
        self.set_leader(target.owner.group, leader);
        if let Err(WriteError::Malformed) = outcome {
            // The reply has no reason. If the request is at fault, this node finds the same one.
            self.application.decode_request(&body).map_err(unusable)?;
        }
        Ok(outcome)
    }
}

/// Receiving requests.
impl Router {
    /// Receives the requests and the replies of other nodes.
    pub(crate) async fn serve_peers(self: Arc<Self>, mut messages: mpsc::Receiver<Envelope>) {
        while let Some(envelope) = messages.recv().await {
            let (from, router) = (envelope.from, self.clone());
            let Some(request) = self.peers.receive(envelope) else { continue };
            let serve = async move { router.respond(from, request).await.unwrap_or(()) };
            self.runtime().spawn("request for a shard", Affinity::Any, Box::pin(serve));
        }
    }

    /// Returns `None` if the request gets no reply.
    async fn respond(&self, from: NodeId, ShardMessage { id, body }: ShardMessage) -> Option<()> {
        let encoding: Encoding = self.application.encoding().of(&body);
        let decoded = self.application.decode_request(&body);
        let group: GroupId = decoded.as_ref().map_or(MAP_GROUP, |(target, _)| target.owner.group);
        // An overloaded node drops the request, so the other node prefers another member for a while.
        let request_permit: Permit = self.peers.reserve(group, &body).ok()?;
        let is_query = matches!(decoded, Ok((_, Request::Query(..))));
        let is_write = matches!(decoded, Ok((_, Request::Write(_) | Request::Command { .. })));
        let allowance = (is_query || is_write).then(|| self.peers.allowance_for(from));
        let outcome: Outcome = match (decoded, &allowance) {
            (Ok((target, request)), Some(allowance)) => {
                match allowance.scope(self.execute(target, request)).await {
                    // Other requests have used the memory, so a later attempt can succeed.
                    _ if is_query && allowance.has_refused() => Err(WriteError::Overloaded),
                    outcome => outcome,
                }
            }
            (Ok((target, request)), None) => self.execute(target, request).await,
            (Err(error), _) => Err(malformed(encoding, cannot_decode(self.groups.id(), &error.to_string()))),
        };
        let body: Bytes = self.encode_reply(encoding, group, outcome)?;
        let _permit: Permit = match allowance {
            Some(_) => request_permit,
            None => {
                // A large request may fill the share of its group.
                drop(request_permit);
                self.peers.reserve(group, &body).ok()?
            }
        };
        self.peers.reply(from, ShardMessage { id, body }).await;
        Some(())
    }

    fn encode_reply(&self, encoding: Encoding, group: GroupId, outcome: Outcome) -> Option<Bytes> {
        let leader: Option<NodeId> = self.leader(group);
        let reply = |outcome: Outcome| self.application.encode_reply(encoding, (leader, outcome));
        let is_write: bool = matches!(outcome, Ok(Reply::Output(_)));
        let reason = match reply(outcome) {
            Ok(body) if body.len() <= REPLY_BYTES_MAX => return Some(body),
            Ok(_) => format!("the answer is larger than {REPLY_BYTES_MAX} bytes; ask for less data"),
            Err(error) => format!("cannot encode the answer: {}", reason_of(Ok(error))),
        };
        let gone = Ok(Reply::Output(SessionOutput::Refused(SessionError::AnswerGone)));
        reply(if is_write { gone } else { Err(WriteError::Rejected { reason }) }).ok()
    }

    /// Carries out a [`Request::Command`]. It never fails with `Malformed`, which has no reason, and after
    /// which a sender of release 0.1.6 would repeat the write as a [`Request::Write`].
    pub(super) async fn write_encoded(
        &self,
        replica: &Replica,
        target: Target,
        since: u32,
        command: Bytes,
    ) -> Outcome {
        // This build could decode a newer command, but without the fields that it does not know.
        if since > self.build_version {
            return Err(match replica.membership().await.version() {
                in_force if in_force < since => WriteError::NotYet { version: since, in_force },
                // This replica is too old for its group, so the sender tries another one.
                _ => WriteError::Stopped,
            });
        }
        let write: SessionCommand<Input> = match self.application.decode_write(&command) {
            Ok(write) => write,
            Err(error) => return Ok(Reply::Undecodable(cannot_decode(self.groups.id(), &error.to_string()))),
        };
        let outcome = match write {
            SessionCommand::BuiltIn(_) => {
                let command: Bytes = replica.keys.limit(command, &self.config, self.replicas.count());
                self.application.submit_encoded(replica, None, target.shard, since, &command).await
            }
            write => super::write(replica, target.shard, write).await,
        };
        match outcome {
            Err(error @ WriteError::Malformed) => {
                Ok(Reply::Undecodable(format!("node {}: {error}", self.groups.id())))
            }
            outcome => outcome,
        }
    }
}

/// Logs the reason, because the error may have no field for it.
fn malformed(encoding: Encoding, reason: String) -> WriteError {
    tracing::warn!(?reason, "cannot encode or decode a request for a shard");
    encoding.rejection(reason)
}
