//! Fails the plain writes of a request whose key or session is malformed.
//!
//! In an `Option`, actix-web turns the error of an extractor into `None`. The handler would then write
//! without the protection on which its client relies. It runs in the same task as its extractors, so the task
//! connects the two.

use std::{
    cell::RefCell,
    rc::{Rc, Weak},
};

use actix_web::{HttpMessage, HttpRequest};
use raft_actor_client::ApiError;
use tokio::task;

/// The request owns this, so it ends with the request.
struct Malformed(Option<task::Id>, ApiError);

thread_local! {
    static REQUESTS: RefCell<Vec<Weak<Malformed>>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn note(request: &HttpRequest, error: &ApiError) {
    let malformed = Rc::new(Malformed(task::try_id(), error.clone()));
    REQUESTS.with_borrow_mut(|requests| {
        requests.retain(|it| it.strong_count() > 0);
        requests.push(Rc::downgrade(&malformed));
    });
    request.extensions_mut().insert(malformed);
}

/// Returns the error that an extractor has noted for the request of this task.
pub(crate) fn check() -> Result<(), ApiError> {
    let is_own = |it: &Rc<Malformed>| it.0.is_some() && it.0 == task::try_id();
    let own = REQUESTS.with_borrow(|requests| requests.iter().filter_map(Weak::upgrade).find(is_own));
    own.map_or(Ok(()), |it| Err(it.1.clone()))
}
