//! The writes of a handle: without protection, in a session, with the key of the request, and `write_once`.
//!
//! Each of them ends in `submit` or `submit_keyed` of its kind, which passes the command to the node.

use std::sync::{Arc, atomic::Ordering};

use raft_actor::BatchStateMachine;
use raft_actor_client::error::Done;
use raft_net_http::internal::{CurrentRequest, RequestKey, WriteEffect, content_hash, fingerprint};
use serde::Serialize;

use crate::{
    error::Error,
    handle::Handle,
    idempotency_key::IdempotencyKey,
    kind::Kind,
    plain_write::{has_used_key, keyed_request},
    session::Session,
};

impl<K: Kind<Machine = M>, M: BatchStateMachine> Handle<K> {
    /// Submits a command, and returns its output once it is committed and applied. Every node accepts writes.
    /// With shards, the command goes to the shard of its routing key.
    ///
    /// If the handler's request has an `Idempotency-Key`, a retry gets the first output of each write. The
    /// retry must submit the same commands in the same order, so the writes of such a request take turns, and
    /// one that you stop polling blocks the next.
    ///
    /// A spawned task or a response stream uses the key if the handler has extracted or cloned this handle.
    /// For a command with a date or a random id, and in your own server, use [`Handle::write_once`].
    ///
    /// # Errors
    ///
    /// See [`Node::write`](raft_actor::Node::write), or [its sharded form](raft_actor::ShardedNode::write).
    /// [`Error::done`] says whether the command may have been applied. With a key, also those of
    /// `write_once`, and `Invalid` on an open or public route, where a key has no owner.
    pub async fn write(&self, command: M::Command) -> Result<M::Output, Error> {
        self.write_in(Session::default(), command).await
    }

    /// Does the same as [`Handle::write`] in the session of a request. The command is applied once, however
    /// often the client retries. If the request names no session, this is a plain write.
    ///
    /// A session identifies a write by its sequence number, so a second command of one request fails.
    ///
    /// With shards, a session belongs to one shard, which the request names in the header `raft-shard`. The
    /// session moves with its shard.
    ///
    /// # Errors
    ///
    /// The same as [`Handle::write`], or the session has expired or no longer has the output. With shards,
    /// also if the header is missing or names another shard.
    pub async fn write_in(&self, session: Session, command: M::Command) -> Result<M::Output, Error> {
        let request: Option<Arc<CurrentRequest>> = self.begin_write();
        let key: Option<&RequestKey> = request.as_ref().and_then(|it| it.key.as_ref());
        let result = match key.filter(|_| self.uses_key && !session.headers.is_in_session()) {
            Some(key) => self.write_with_request_key(key, command).await,
            None => self.write_without_key(session, command).await,
        };
        request.inspect(|it| it.end_write(effect_of::<M>(&result)));
        result
    }

    fn begin_write(&self) -> Option<Arc<CurrentRequest>> {
        let request: Option<Arc<CurrentRequest>> = self.request();
        match &request {
            Some(request) => request.begin_write(),
            None if self.uses_key => {
                _ = self.server.endpoint.writes_without_request.fetch_add(1, Ordering::Relaxed)
            }
            None => {}
        }
        request
    }

    async fn write_without_key(&self, session: Session, command: M::Command) -> Result<M::Output, Error> {
        let write = session.begin(&self.server, &command)?;
        let output = self.kind.submit(session, command).await?;
        write.into_iter().for_each(|write| write.end(Done::Yes));
        Ok(output)
    }

    /// Submits the next write of a request that has an idempotency key.
    async fn write_with_request_key(
        &self,
        key: &RequestKey,
        command: M::Command,
    ) -> Result<M::Output, Error> {
        // With its own encoding, a command need not be serializable.
        let content = fingerprint(&command).or_else(|_| fingerprint(&M::encode_command(&command).ok()))?;
        // Concurrent writes take turns. Otherwise, a retry in another order would find a free number for a
        // command that is already applied.
        let mut number = key.writes.lock().await;
        let result = self.kind.submit_keyed(keyed_request(key, *number, content)?, command).await;
        // Without a final result, the number stays, so that the handler can repeat the write.
        *number += u64::from(result.as_ref().map_or_else(has_used_key, |output| !M::is_retryable(output)));
        result.map_err(Error::of)
    }

    /// Does the same as [`Handle::write`] once for each idempotency key of a user. A retry gets the first
    /// output, on any node, for as long as the setting `idempotency_key_lifetime` says. Default: one hour.
    /// With `None` as the key, this is a plain write.
    ///
    /// `user` identifies the caller that you have authenticated. Each user has separate keys. If callers of
    /// a login share a `user`, another caller's key gives `KeyReused`, and never its output.
    ///
    /// A retry has the same method, path and query. It also has the same body, the same value in
    /// [`StrictJson`](crate::StrictJson), or else the same command. A key protects one write, so a second
    /// command of one request and user fails.
    ///
    /// With shards, this usually takes two writes, because the key has a shard of its own. The key also holds
    /// if a shard moves. A retry must have the same routing key, so derive a new id from the request or
    /// [its key](IdempotencyKey::as_str).
    ///
    /// # Errors
    ///
    /// The same as [`Handle::write`], but the client may always retry. Also `KeyReused` for another request
    /// with the key, `Overloaded` at a limit for keys, and `AnswerGone` if a large output was dropped.
    pub async fn write_once(
        &self,
        key: impl Into<Option<IdempotencyKey>>,
        user: impl AsRef<[u8]>,
        command: M::Command,
    ) -> Result<M::Output, Error> {
        let Some(key) = key.into() else { return Box::pin(self.write(command)).await };
        let request: Option<Arc<CurrentRequest>> = self.request().inspect(|it| it.begin_write());
        let result = self.write_with_own_key(key, user, command).await;
        request.inspect(|it| it.end_write(effect_of::<M>(&result)));
        result
    }

    async fn write_with_own_key(
        &self,
        key: IdempotencyKey,
        user: impl AsRef<[u8]>,
        command: M::Command,
    ) -> Result<M::Output, Error> {
        // With its own encoding, a command need not be serializable.
        let hash = content_hash(&command).or_else(|_| content_hash(&M::encode_command(&command).ok()))?;
        let content = key.content().map_or_else(|| fingerprint(&command), Ok)?;
        let (request, write) = key.begin(user.as_ref(), hash, content, &self.server.endpoint)?;
        let result = self.kind.submit_keyed(request, command).await;
        write.end(match &result {
            Ok(output) if M::is_retryable(output) => Done::No,
            Ok(_) => Done::Yes,
            Err(refusal) => refusal.error.done,
        });
        result.map_err(Error::of)
    }
}

fn effect_of<M: BatchStateMachine>(result: &Result<M::Output, Error>) -> WriteEffect {
    match result {
        Err(error) if error.done() == Done::No => WriteEffect::Nothing,
        Ok(output) if M::is_retryable(output) => WriteEffect::Nothing,
        Ok(output) if M::is_undone(output).unwrap_or_else(|| !is_ok(output)) => WriteEffect::Refusal,
        Ok(_) | Err(_) => WriteEffect::Change,
    }
}

/// Returns whether an output begins with a `Result::Ok`, also inside the variant that `commands!` adds.
fn is_ok(output: &impl Serialize) -> bool {
    const OK: &[u8] = br#"{"Ok":"#;
    let mut start: [u8; 64] = [0; 64];
    // The error of the full buffer spares the rest of a large output.
    _ = serde_json::to_writer(&mut start[..], output);
    start.windows(OK.len()).any(|it| it == OK)
}
