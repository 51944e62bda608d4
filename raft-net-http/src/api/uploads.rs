//! Limits the memory for the decoded values of all large requests on a node.
//!
//! A request begins while the others use less than the limit. So one request can exceed it, and none waits
//! for an idle node. Anonymous callers have a limit of their own.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use actix_web::{HttpMessage, HttpRequest};
use raft_actor_protocol::{ApiError, error::ErrorKind};
use tokio::{
    sync::{Mutex, Semaphore, watch},
    time::timeout,
};

use crate::{auth::logged_in::LoggedIn, server::guard::PublicPaths};

/// The values of a request may need this multiple of `body_bytes_max`. A list of small objects, such as
/// `{"x":1,"y":2}`, grows almost as much in a `serde_json::Value`.
pub(super) const GROWTH_MAX: usize = 64;

/// A smaller body never waits.
const SMALL_BYTES: usize = 16 << 10;

const WAIT_MAX: Duration = Duration::from_secs(2);

/// Application data. This type is public only for `raft-service`.
#[derive(Clone)]
pub struct Uploads {
    known: Arc<Pool>,
    anonymous: Arc<Pool>,
}

struct Pool {
    bytes_max: usize,
    used: watch::Sender<usize>,
    /// Keeps the order of arrival.
    turn: Mutex<()>,
    /// One permit for each KiB of the bodies that wait.
    waiting: Semaphore,
}

impl Uploads {
    /// Returns `None` if there is no limit.
    pub fn new(bytes_max: usize) -> Option<Uploads> {
        let pool = || {
            let (used, turn, waiting) =
                (watch::Sender::new(0), Mutex::new(()), Semaphore::new(bytes_max >> 10));
            Arc::new(Pool { bytes_max, used, turn, waiting })
        };
        (bytes_max > 0).then(|| Uploads { known: pool(), anonymous: pool() })
    }
}

/// The memory of one request. It is an extension, so it lasts until the response. This type is public only
/// for `raft-service`.
#[derive(Clone)]
pub struct Upload(Arc<Held>);

struct Held {
    pool: Arc<Pool>,
    bytes: AtomicUsize,
}

impl Upload {
    /// Returns `None` if there is no limit.
    pub fn of(request: &HttpRequest) -> Option<Upload> {
        let uploads = request.app_data::<Uploads>()?;
        let is_anonymous = PublicPaths::of(request).is_some() && !request.extensions().contains::<LoggedIn>();
        let pool = if is_anonymous { &uploads.anonymous } else { &uploads.known };
        let new = || Upload(Arc::new(Held { pool: pool.clone(), bytes: AtomicUsize::new(0) }));
        Some(request.extensions_mut().get_or_insert_with(new).clone())
    }

    pub(super) fn is_needed(body_bytes: usize) -> bool {
        body_bytes > SMALL_BYTES
    }

    /// Reserves the most that a body can become.
    pub(super) async fn reserve(&self, body_bytes: usize) -> Result<(), ApiError> {
        let Pool { bytes_max, used, turn, waiting } = &*self.0.pool;
        let queue = async {
            let kibibytes = u32::try_from(body_bytes.min(*bytes_max) >> 10).unwrap_or(u32::MAX);
            let (_place, _turn) = (waiting.try_acquire_many(kibibytes).ok()?, turn.lock().await);
            used.subscribe().wait_for(|used| used < bytes_max).await.ok()?;
            self.0.set(self.0.bytes.load(Relaxed).saturating_add(body_bytes.saturating_mul(GROWTH_MAX)));
            Some(())
        };
        if Upload::is_needed(body_bytes) && !matches!(timeout(WAIT_MAX, queue).await, Ok(Some(()))) {
            let message = "other large requests use the memory of `upload_bytes_max`; retry later, or use \
                           another node";
            return Err(ApiError::new(ErrorKind::Unavailable, message));
        }
        Ok(())
    }

    /// Replaces the reserve for a part of the body with what that part and its values really need.
    pub(super) fn settle(&self, body_bytes: usize, value_bytes: usize) {
        let held = self.0.bytes.load(Relaxed);
        if held > 0 {
            self.0.set(held.saturating_sub(body_bytes.saturating_mul(GROWTH_MAX)) + body_bytes + value_bytes);
        }
    }
}

impl Held {
    fn set(&self, bytes: usize) {
        let before = self.bytes.swap(bytes, Relaxed);
        if before != bytes {
            self.pool.used.send_modify(|used| *used = *used - before + bytes);
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}
