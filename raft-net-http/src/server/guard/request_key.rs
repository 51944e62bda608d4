//! Lets a plain `write` find the idempotency key of the request that its task serves.

use std::sync::{Arc, atomic::AtomicBool};

use actix_web::{
    HttpMessage, HttpRequest,
    http::{Method, Uri, header::HeaderValue},
};
use raft_actor_protocol::requests::IDEMPOTENCY_KEY_HEADER;
use tokio::{sync::Mutex, task::futures::TaskLocalFuture};

use super::{open::OnlyOpen, public::PublicPaths};
use crate::auth::logged_in::LoggedIn;

tokio::task_local! {
    /// The handle of a service can't carry the key, because its clones outlive the request.
    static CURRENT: Option<Arc<RequestKey>>;
}

/// Whose keys a request uses. This type is public only for `raft-service`.
pub enum KeyOwner {
    /// The id of a login.
    User(Arc<[u8]>),
    /// All callers that have a role, or that need none on this node.
    Trusted,
    /// The route is open or public.
    Nobody,
}

/// A request with the header `Idempotency-Key`. This type is public only for `raft-service`.
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct RequestKey {
    /// The first two values of the header.
    pub values: [Option<HeaderValue>; 2],
    pub method: Method,
    pub uri: Uri,
    pub owner: KeyOwner,
    /// Whether the handler has taken the key itself.
    pub is_extracted: AtomicBool,
    /// The number of writes that have a final result.
    pub writes: Mutex<u64>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl RequestKey {
    /// Call this after the login, and before the router.
    pub(super) fn of(request: &HttpRequest) -> Option<Arc<RequestKey>> {
        // `get_all` would parse and allocate the name for each request.
        let headers = request.headers().iter().filter(|(name, _)| *name == IDEMPOTENCY_KEY_HEADER);
        let mut values = headers.map(|(_, value)| value.clone());
        let values = [Some(values.next()?), values.next()];
        let user = request.extensions().get::<LoggedIn>().map(|it| it.id.clone());
        let is_open: bool = matches!(request.extensions().get(), Some(OnlyOpen(None)));
        let owner = match user {
            Some(id) => KeyOwner::User(id),
            None if is_open || PublicPaths::of(request).is_some() => KeyOwner::Nobody,
            None => KeyOwner::Trusted,
        };
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let (is_extracted, writes) = Default::default();
        Some(Arc::new(RequestKey { values, method, uri, owner, is_extracted, writes }))
    }

    pub fn current() -> Option<Arc<RequestKey>> {
        CURRENT.try_with(Option::clone).ok()?
    }

    pub fn scope<F: Future>(
        key: Option<Arc<RequestKey>>,
        handler: F,
    ) -> TaskLocalFuture<Option<Arc<RequestKey>>, F> {
        CURRENT.scope(key, handler)
    }
}
