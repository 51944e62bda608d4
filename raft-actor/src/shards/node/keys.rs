//! Writes with an idempotency key in a sharded cluster.
//!
//! The shard of a write stores its key and its output. But another request with the same key can belong to
//! another shard. So each key also has a home shard, which first binds it to one request and one shard.

use bytes::Bytes;

use super::ShardedNode;
use crate::{
    environment::runtime::{BoxFuture, sleep},
    model::{error::WriteError, types::ShardId},
    node::client::keyed::{KeyedOutput, TICK},
    shards::{
        Sharded,
        requests::{Output, Reply, Request},
        routing::Router,
        shard_of, shard_of_command,
    },
    state::{
        exactly_once::{
            command::BuiltIn,
            keys::{Attempts, KeyUse, KeyedRequest},
            outcome::Outcome,
        },
        state_machine::{StateMachineError, encode_checked, explain_encoding},
    },
};

impl<S: Sharded> ShardedNode<S> {
    /// Applies a command unless its key is known. This is public only for `raft-net-http`.
    #[doc(hidden)]
    pub async fn write_keyed(
        &self,
        request: KeyedRequest,
        command: S::Command,
    ) -> Result<KeyedOutput<S::Output>, WriteError> {
        let shards = self.0.shard_count().await?;
        let (shard, since) = (shard_of_command::<S>(&command, shards)?, S::since(&command));
        let encoded = encode_checked::<S>(&command).map_err(|reason| WriteError::Rejected { reason })?;
        drop(command);
        let home = shard_of(&request.key, shards);
        let key = KeyUse::new(request, &self.0.config, Some((shard, shards.into())));
        let output = write_keyed(&self.0, key, [home, shard], since, encoded).await?.map(Output::take);
        if output.as_ref().is_ok_and(S::is_retryable) {
            forget_key(&self.0, key, shard).await;
        }
        Ok(output.inspect_err(|refusal| self.0.map_node.0.note_refusal(&refusal.error)))
    }
}

fn unencodable(error: StateMachineError) -> WriteError {
    WriteError::Rejected { reason: explain_encoding(error) }
}

fn write_keyed(
    router: &Router,
    key: KeyUse,
    [home, shard]: [ShardId; 2],
    since: u32,
    command: Bytes,
) -> BoxFuture<'_, Result<KeyedOutput<Output>, WriteError>> {
    Box::pin(async move {
        // Claims can fill a shard beyond the limits of writes, so the reserve of both lies above theirs.
        let Attempts { any_user, quiet_user } = key.attempts();
        let write = Attempts { any_user, quiet_user: quiet_user.map(KeyUse::for_claim) };
        let (claim, send_home) = (Attempts { any_user: any_user.for_claim(), ..write }, |it| {
            send_built_in(router, home, 1, it, &[])
        });
        let claimed = match home == shard {
            true => Outcome::Done,
            false => match claim.send(BuiltIn::Claim, send_home).await? {
                Ok(claimed) => claimed,
                Err(refusal) => return Ok(Err(refusal)),
            },
        };
        let first_expiry = if let Outcome::Expires(time) = claimed { Some(time) } else { None };
        drop(claimed);
        let written = match write.write(|it| send_built_in(router, shard, since, it, &command)).await {
            // Another attempt may have been applied, so only a claim that no other one shares may go.
            Err(WriteError::Overloaded) => {
                if let Some(expires) = first_expiry {
                    // The claim stays while a retry could get the same expiry. If this fails, it expires.
                    sleep(router.runtime(), TICK * 2).await;
                    let _ = send_home(BuiltIn::Forget(key, expires)).await;
                }
                return Err(WriteError::Overloaded);
            }
            written => written?,
        };
        // The claims for one full shard would fill all others. If this fails, the claim expires.
        if home != shard && written.as_ref().is_err_and(|it| it.is_at_limit()) {
            let _ = send_home(BuiltIn::Release(key)).await;
        }
        Ok(written)
    })
}

fn forget_key(router: &Router, key: KeyUse, shard: ShardId) -> BoxFuture<'_, ()> {
    Box::pin(key.forget(router.runtime(), move |forget| send_built_in(router, shard, 1, forget, &[])))
}

async fn send_built_in(
    router: &Router,
    shard: ShardId,
    since: u32,
    built_in: BuiltIn<()>,
    command: &[u8],
) -> Result<Outcome<Output>, WriteError> {
    let command = built_in.encode_before(command).map_err(unencodable)?;
    match router.send_to_shard(shard, Request::Command { since, command }).await? {
        Reply::Output(output) => Ok(Outcome::of_reply(output)),
        Reply::Undecodable(reason) => Err(WriteError::Rejected { reason }),
        _ => Err(WriteError::Unknown),
    }
}
