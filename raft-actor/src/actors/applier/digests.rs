//! Computes a digest of the state. Commands wait only for the part that needs the state machine.

use super::AnyMachine;
use crate::{
    actors::messages::{DigestReply, ToConsensus},
    codec::{digest::wanting_fields, guard::guarded},
    environment::runtime::{Affinity, SharedRuntime, mailbox::Addr, on_worker},
    model::{
        error::DigestError,
        status::StateDigest,
        types::{LogId, Time},
    },
    state::state_machine::Digest,
};

/// The last applied entry, and the remaining work for its digest.
type Begun = Result<(LogId, Digest), DigestError>;

pub(super) fn begin(machine: &mut dyn AnyMachine, last: LogId, with_fields: bool) -> Begun {
    let digest: Option<Digest> = wanting_fields(with_fields, || guarded(|| machine.digest()))
        .map_err(|reason| DigestError::Failed { reason })?;
    Ok((last, digest.ok_or(DigestError::Unsupported)?))
}

/// Does the remaining work on another worker thread, and reports the result.
pub(super) fn finish(
    begun: Begun,
    began: Time,
    replies: Vec<DigestReply>,
    consensus: Addr<ToConsensus>,
    runtime: &SharedRuntime,
) {
    let compute = move || {
        let (last, digest) = begun?;
        let (value, sums) =
            guarded(|| digest.compute_all()).map_err(|reason| DigestError::Failed { reason })?;
        Ok((StateDigest { last, value }, sums))
    };
    let shared: SharedRuntime = runtime.clone();
    let task = async move {
        let result = on_worker(&*shared, "digest", compute).await.unwrap_or(Err(DigestError::Stopped));
        let (result, sums) =
            result.map_or_else(|error| (Err(error), None), |(digest, sums)| (Ok(digest), sums));
        // This comes first, so that a client finds its digest in the status.
        consensus.send(ToConsensus::Digested(result.clone(), sums, shared.now().since(began)));
        for reply in replies {
            // The caller may have stopped waiting. That is not an error.
            let _ = reply.sender.send(result.clone());
        }
    };
    runtime.spawn("digest", Affinity::Any, Box::pin(task));
}
