//! A key or a session's sequence number identifies one write. The cluster would take a second command of the
//! same request for a retry, and return the first output. So the node refuses it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use raft_actor::internal::ProblemKind;
use raft_actor_client::{
    ApiError,
    error::{Done, ErrorKind},
};
use raft_net_http::Endpoint;

use crate::error::Error;

const SCOPES_MAX: usize = 10_000;

const REFUSAL: &str = "the handler has submitted a second command, which was not applied, because a key or a \
                       session protects one write per request; combine both in one command";
const NOTICE: &str = "A handler has written twice with the key or the session of one request. Only the first \
                      command counts, even if both are equal. Combine them in one command.";

/// The first write in each scope.
#[derive(Debug, Default)]
pub(crate) struct FirstWrites(Mutex<BTreeMap<u64, First>>);

#[derive(Clone, Copy, Debug)]
struct First {
    /// The hash of the command.
    command: u64,
    /// Whether it has failed or was cancelled, and may still be applied.
    is_unknown: bool,
}

/// If this is dropped, the outcome of the write is unknown.
pub(crate) struct InFlight<'a>(Option<(&'a FirstWrites, u64)>);

impl FirstWrites {
    pub(crate) const fn new() -> FirstWrites {
        FirstWrites(Mutex::new(BTreeMap::new()))
    }

    /// Fails if the scope has another command. With `may_vary`, the handler can repeat a write whose outcome
    /// is unknown with a new date. Forgets the lowest scopes if there are too many.
    pub(crate) fn begin(
        &self,
        scope: u64,
        command: u64,
        may_vary: bool,
        endpoint: &Endpoint,
    ) -> Result<InFlight<'_>, Error> {
        let mut writes = self.0.lock();
        let is_repeated = |first: &First| first.is_unknown && (may_vary || first.command == command);
        if let Some(first) = writes.get(&scope).filter(|first| !is_repeated(first)) {
            endpoint.warn(ProblemKind::WriteIsRepeated, NOTICE);
            let refusal = ApiError { done: Done::Maybe, ..ApiError::new(ErrorKind::Conflict, REFUSAL) };
            return if first.command == command { Ok(InFlight(None)) } else { Err(refusal.into()) };
        }
        if writes.len() >= SCOPES_MAX {
            writes.pop_first();
        }
        writes.insert(scope, First { command, is_unknown: false });
        Ok(InFlight(Some((self, scope))))
    }
}

impl InFlight<'_> {
    pub(crate) fn end(mut self, done: Done) {
        if let (Some((writes, scope)), Done::No) = (self.0.take_if(|_| done != Done::Maybe), done) {
            writes.0.lock().remove(&scope);
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some((writes, scope)) = self.0 {
            writes.0.lock().entry(scope).and_modify(|first| first.is_unknown = true);
        }
    }
}
