//! The application's check of the commands that remote clients send.

use std::sync::Arc;

use actix_web::{HttpRequest, web};
use raft_actor_protocol::{ApiError, error::Done};

use super::Failure;

type Check<C> = Arc<dyn Fn(&HttpRequest, &C) -> Result<(), Failure> + Send + Sync>;

/// It is application data, so that the check of a `Service` also covers an `Api` in its own routes.
struct Installed<C>(Check<C>);

/// A check for the route `write`. This type is public only for `raft-service`.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct CommandCheck(Option<Install>);

type Install = Arc<dyn Fn(&mut web::ServiceConfig) + Send + Sync>;

impl CommandCheck {
    pub fn new<C: 'static>(
        check: impl Fn(&HttpRequest, &C) -> Result<(), Failure> + Send + Sync + 'static,
    ) -> CommandCheck {
        let check: Check<C> = Arc::new(check);
        CommandCheck(Some(Arc::new(move |config| {
            config.app_data(Installed(check.clone()));
        })))
    }

    pub fn install(&self, config: &mut web::ServiceConfig) {
        if let Some(install) = &self.0 {
            install(config);
        }
    }
}

/// Fails if the application refuses a command.
pub(super) fn admit<C: 'static>(request: &HttpRequest, command: &C) -> Result<(), Failure> {
    let Some(Installed(check)) = request.app_data::<Installed<C>>() else { return Ok(()) };
    check(request, command).map_err(|Failure(error)| Failure(ApiError { done: Done::No, ..error }))
}
