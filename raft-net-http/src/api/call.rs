//! A write or a query. The same code serves it as a single request and as an item of a batch.

use std::sync::Arc;

use actix_web::{
    HttpMessage, HttpRequest, HttpResponse,
    http::header::{HeaderName, HeaderValue},
    web::Bytes,
};
use futures_util::{TryFutureExt, future::LocalBoxFuture};
use raft_actor::{
    BatchStateMachine, Consistency, NodeId, Queries, ShardId,
    internal::{KeyedRequest, without_panic_text},
};
use raft_actor_protocol::{
    ApiError,
    error::ErrorKind,
    internal::batch::ItemHead,
    parse_consistency,
    requests::{CONSISTENCY_HEADER, LEADER_HEADER, SHARD_HEADER},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Body, Budget, Failure, Format, KeyHeader, Refusal, SessionHeaders, check, format::complete, header,
    invalid, whole_floats,
};
use crate::auth::logged_in::LoggedIn;

pub(super) type Convert<T> = Arc<dyn Fn(&Call, &LoggedIn, Body) -> Result<T, Refusal> + Send + Sync>;

/// Application data. It returns a command, and the fingerprint of its request.
pub(super) struct WriteRequests<C>(pub(super) Convert<(C, u64)>);

/// Application data.
pub(super) struct QueryRequests<Q>(pub(super) Convert<Q>);

pub(super) struct Call {
    pub(super) request: HttpRequest,
    pub(super) format: Format,
    /// `None` for a single request, which has these values in its headers.
    pub(super) item: Option<ItemHead>,
    pub(super) budget: Budget,
    /// The header `Idempotency-Key`. A batch reads it once for all items.
    pub(super) key: Result<Option<KeyHeader>, ApiError>,
}

impl Call {
    /// Decodes the command, and passes it to the check of the application. Also returns its key, and the
    /// bytes for `write_received`.
    pub(super) fn write<S: BatchStateMachine>(
        &self,
        body: Body,
    ) -> Result<(Option<KeyedRequest>, S::Command, Bytes), Refusal> {
        let write = match self.request.app_data::<WriteRequests<S::Command>>() {
            Some(WriteRequests(convert)) => {
                let (caller, key, body) = (LoggedIn::of(&self.request)?, self.own_key()?, complete(body)?);
                let (command, content) = convert(self, &caller, Ok(body.clone()))?;
                (Some(key.for_caller(&caller, &body, content)), command, Bytes::new())
            }
            None => {
                let keyed = self.keyed(&body)?;
                let received = body.as_ref().ok().filter(|_| matches!(self.format, Format::MessagePack));
                let received = received.cloned().unwrap_or_default();
                (keyed, self.decode::<S, _>(body)?, received)
            }
        };
        check::admit(&self.request, &write.1).map(|()| write)
    }

    pub(super) fn query<S: Queries>(&self, body: Body) -> Result<S::Query, Refusal> {
        match self.request.app_data::<QueryRequests<S::Query>>() {
            Some(QueryRequests(convert)) => convert(self, &LoggedIn::of(&self.request)?, body),
            None => self.decode::<S, _>(body),
        }
    }

    /// Returns the key of a caller with a login, who has no other way to retry.
    fn own_key(&self) -> Result<&KeyHeader, ApiError> {
        if self.item.is_some() {
            return Err(invalid("each write needs its own Idempotency-Key, so send single requests"));
        }
        self.key.as_ref().map_err(ApiError::clone)?.as_ref().ok_or_else(KeyHeader::missing)
    }

    pub(super) fn decode<S: BatchStateMachine, T: Serialize + DeserializeOwned>(
        &self,
        body: Body,
    ) -> Result<T, Refusal> {
        let is_lenient = matches!(self.format, Format::Json);
        let (body, read) = (complete(body)?, |body: &[u8]| self.format.read_for::<S, T>(body));
        let decode = || if is_lenient { whole_floats::decode(&body, &read) } else { read(&body) };
        self.budget.spend_on(body.len(), decode).map_err(undecodable)
    }

    /// Identifies a request to `/raft/v1/write` by its key and its bytes.
    fn keyed(&self, body: &Body) -> Result<Option<KeyedRequest>, ApiError> {
        match self.key.as_ref().map_err(ApiError::clone)?.as_ref() {
            Some(_) if self.item.is_some() => {
                Err(invalid("a batch can't have the header Idempotency-Key; send single requests"))
            }
            Some(_) if self.session()?.is_in_session() => {
                Err(invalid("a write can't have both a session and an Idempotency-Key; send one of them"))
            }
            key => Ok(key.zip(body.as_ref().ok()).map(|(key, body)| key.for_body(body))),
        }
    }

    pub(super) fn session(&self) -> Result<SessionHeaders, ApiError> {
        let session = match &self.item {
            Some(item) => SessionHeaders::new(item.session, item.sequence, item.lowest_awaited),
            None => SessionHeaders::read(self.request.headers()),
        };
        session.map_err(invalid)
    }

    pub(super) fn shard(&self) -> Result<Option<ShardId>, ApiError> {
        let shard = match &self.item {
            Some(item) => item.shard,
            None => header(self.request.headers(), SHARD_HEADER).map_err(invalid)?,
        };
        Ok(shard.map(ShardId))
    }

    pub(super) fn consistency(&self) -> Result<Consistency, ApiError> {
        let text = match &self.item {
            Some(item) => item.consistency.clone(),
            None => header(self.request.headers(), CONSISTENCY_HEADER).map_err(invalid)?,
        };
        text.as_deref()
            .map_or(Ok(Consistency::Linearizable), parse_consistency)
            .map_err(|error| invalid(format!("the header {CONSISTENCY_HEADER} is not valid: {error}")))
    }
}

fn undecodable(Failure(error): Failure) -> Refusal {
    Refusal { is_undecodable: error.error != ErrorKind::TooLarge, ..error.into() }
}

/// The encoded result of a successful call.
pub(super) struct Reply {
    pub(super) body: Vec<u8>,
    pub(super) leader: Option<NodeId>,
}

impl Reply {
    pub(super) fn into_response(self, format: Format) -> HttpResponse {
        let mut response = format.response(self.body);
        if let Some(NodeId(leader)) = self.leader {
            response.headers_mut().insert(HeaderName::from_static(LEADER_HEADER), HeaderValue::from(leader));
        }
        response
    }
}

pub(super) type Replied = Result<Reply, Refusal>;

pub(super) type Operation = Arc<dyn Fn(Call, Body) -> LocalBoxFuture<'static, Replied> + Send + Sync>;

/// Returns an operation that passes `shared` to each call of `serve`.
pub(super) fn operation<T: Clone + Send + Sync + 'static, F: Future<Output = Replied> + 'static>(
    shared: T,
    serve: impl Fn(T, Call, Body) -> F + Send + Sync + 'static,
) -> Operation {
    Arc::new(move |call, body| {
        let has_login = call.request.extensions().contains::<LoggedIn>();
        // The text of a panic can contain the data of other callers.
        Box::pin(serve(shared.clone(), call, body).map_err(move |mut refusal| {
            if has_login {
                refusal.error.message = without_panic_text(&refusal.error.message);
            }
            refusal
        }))
    })
}
