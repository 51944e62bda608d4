//! The idempotency key of a request.

use std::{
    future::{Ready, ready},
    sync::Arc,
};

use actix_web::{FromRequest, HttpMessage, HttpRequest, dev::Payload};
use raft_actor::internal::KeyedRequest;
use raft_net_http::{
    Endpoint,
    internal::{BodyHash, CurrentRequest, KeyHeader, LoggedIn, fingerprint, for_user},
};
use serde::Serialize;

use crate::{
    error::Error,
    first_write::{FirstWrites, InFlight},
    malformed_header,
};

/// The header `Idempotency-Key` of a request, for [`Service::write_once`](crate::Service::write_once) and
/// [`ShardedService::write_once`](crate::ShardedService::write_once). It is an extractor for actix-web and
/// axum.
///
/// If the header is missing or malformed, the request fails with status 400 before the handler runs. A key
/// has 1 to 255 printable ASCII characters, with or without quotes around them.
///
/// `write_once` also accepts an `Option` of this type, which is `None` without the header. With actix-web, a
/// malformed key is `None` too, and the write then fails.
///
/// ```
/// # type Counter = raft_service::Interface<u64, u64>;
/// use raft_service::{Caller, Error, IdempotencyKey, Service};
///
/// async fn add(raft: Service<Counter>, user: Caller<String>, key: IdempotencyKey) -> Result<String, Error> {
///     Ok(raft.write_once(key, &*user, 1).await?.to_string())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct IdempotencyKey {
    header: KeyHeader,
    /// Identifies the method, the path and the query.
    route: u32,
    body: BodyHash,
    content: Option<u64>,
    /// The id of the login, if one has run.
    caller: Option<Arc<[u8]>>,
    /// The plain writes that middleware has submitted with this key, in the scope of that caller.
    earlier_writes: u64,
    /// The writes of the request, by user.
    writes: Arc<FirstWrites>,
}

impl IdempotencyKey {
    pub(crate) fn new(
        header: Option<KeyHeader>,
        route: [&str; 3],
        body: BodyHash,
        writes: Arc<FirstWrites>,
        caller: Option<&LoggedIn>,
    ) -> Result<IdempotencyKey, Error> {
        let header = header.ok_or_else(KeyHeader::missing)?;
        let request: Option<Arc<CurrentRequest>> = CurrentRequest::get();
        let earlier_writes: u64 = request
            .as_ref()
            .and_then(|it| it.key.as_ref())
            .map_or(0, |key| *key.extracted_after.get_or_init(|| key.writes.try_lock().map_or(0, |it| *it)));
        let (route, caller) = (fingerprint(&route)? as u32, caller.map(|it| it.id.clone()));
        Ok(IdempotencyKey { header, route, body, content: None, caller, earlier_writes, writes })
    }

    /// Returns the key, without quotes.
    pub fn as_str(&self) -> &str {
        self.header.as_str()
    }

    /// Compares `content` if a retry does not have the same body. By default, that is the value of
    /// [`StrictJson`](crate::StrictJson), or else the command. Use this if your handler reads its body in
    /// another way, and puts a date or a random id into the command.
    ///
    /// # Errors
    ///
    /// `content` can't be serialized.
    pub fn for_content(self, content: &impl Serialize) -> Result<IdempotencyKey, Error> {
        Ok(IdempotencyKey { content: Some(fingerprint(content)?), ..self })
    }

    /// Returns the fingerprint that identifies a retry, unless the command has to.
    pub(crate) fn content(&self) -> Option<u64> {
        self.content.or(self.body.value().get().copied())
    }

    /// Checks a write before it is submitted. `command` is the hash of its command.
    pub(crate) fn begin(
        &self,
        user: &[u8],
        command: u64,
        content: u64,
        endpoint: &Endpoint,
    ) -> Result<(KeyedRequest, InFlight<'_>), Error> {
        let request = self.request(user, content);
        let user = u64::from_be_bytes(request.user.unwrap_or_default());
        Ok((request, self.writes.begin(user, command, self.content.is_some(), endpoint)?))
    }

    fn request(&self, user: &[u8], content: u64) -> KeyedRequest {
        // Without a body, the content of `for_content` comes from the headers.
        let body = self.body.get().filter(|_| !(self.content.is_some() && self.body.is_empty()));
        let halves = [body.unwrap_or((content >> 32) as u32), content as u32].map(|it| it ^ self.route);
        // Callers can share a scope, and so a key. With a new id, a retry across an upgrade counts twice.
        let caller = self.caller.as_deref().filter(|caller| *caller != user);
        let [high, low] = halves.map(|half| caller.map_or(half, |caller| for_user(half, caller)));
        let number: u64 = if caller.is_none() && self.caller.is_some() { self.earlier_writes } else { 0 };
        self.header.numbered(number).request(Some(user), u64::from(high) << 32 | u64::from(low))
    }
}

impl FromRequest for IdempotencyKey {
    type Error = Error;
    type Future = Ready<Result<IdempotencyKey, Error>>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let route = [request.method().as_str(), request.path(), request.query_string()];
        let body = BodyHash::watch(request, payload).unwrap_or_default();
        let writes = request.extensions_mut().get_or_insert_with(Arc::<FirstWrites>::default).clone();
        let header = KeyHeader::of(request).inspect_err(|error| malformed_header::note(request, error));
        let new = |header| IdempotencyKey::new(header, route, body, writes, request.extensions().get());
        ready(header.map_err(Error::from).and_then(new))
    }
}
