//! The hash of a request's body, by which the cluster recognizes a retry in any build.

use std::{
    sync::{Arc, OnceLock},
    task::Poll,
};

use actix_web::{HttpMessage, HttpRequest, dev::Payload};
use futures_util::{StreamExt, stream::poll_fn};
use raft_actor_protocol::requests::IDEMPOTENCY_KEY_HEADER;
use sha2::{Digest, Sha256};

/// An extension of each request with an idempotency key. It has a value once the handler has read the whole
/// body. This type is public only for `raft-service`.
#[derive(Clone, Debug, Default)]
pub struct BodyHash(Arc<Hashes>);

#[derive(Debug, Default)]
struct Hashes {
    bytes: OnceLock<u32>,
    value: OnceLock<u64>,
}

impl BodyHash {
    /// Hashes the body while its reader receives it. Only the first call for a request has an effect.
    pub fn watch(request: &HttpRequest, payload: &mut Payload) -> Option<BodyHash> {
        let known = request.extensions().get::<BodyHash>().cloned();
        if known.is_some() || !request.headers().keys().any(|name| name == IDEMPOTENCY_KEY_HEADER) {
            return known;
        }
        let hash = BodyHash::default();
        request.extensions_mut().insert(hash.clone());
        // Another extractor may have taken the body.
        if !matches!(payload, Payload::None) {
            let (mut pieces, mut hasher, hash) = (payload.take(), Some(Sha256::new()), hash.clone());
            let watched = poll_fn(move |task| {
                let piece = pieces.poll_next_unpin(task);
                match (&piece, &mut hasher) {
                    (Poll::Ready(Some(Ok(bytes))), Some(hasher)) => hasher.update(bytes),
                    (Poll::Ready(Some(Err(_))), _) => hasher = None,
                    (Poll::Ready(None), Some(hasher)) => _ = hash.0.bytes.set(finish(hasher.clone())),
                    _ => {}
                }
                piece
            });
            *payload = Payload::Stream { payload: Box::pin(watched) };
        }
        Some(hash)
    }

    /// Sets the whole body, unless the hash is known.
    pub fn set(&self, body: &[u8]) {
        self.0.bytes.get_or_init(|| finish(Sha256::new_with_prefix(body)));
    }

    /// Returns the hash. Stored keys contain it, so it must never change.
    pub fn get(&self) -> Option<u32> {
        self.0.bytes.get().copied()
    }

    /// Has the fingerprint of the decoded body, which does not depend on its spelling.
    pub fn value(&self) -> &OnceLock<u64> {
        &self.0.value
    }

    /// Returns whether the body is known to be empty.
    pub fn is_empty(&self) -> bool {
        self.get() == Some(finish(Sha256::new()))
    }
}

fn finish(hasher: Sha256) -> u32 {
    u32::from_be_bytes(*hasher.finalize().first_chunk().expect("SHA-256 has 32 bytes"))
}
