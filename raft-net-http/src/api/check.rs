//! The application's check of the commands that remote clients send.

use std::{any::Any, marker::PhantomData, sync::Arc};

use actix_web::{HttpRequest, web};

use super::Refusal;

type Check = Arc<dyn Fn(&HttpRequest, &dyn Any) -> Result<(), Refusal> + Send + Sync>;

/// It is application data, so that the checks of a `Service` also cover an `Api` in its own routes. They have
/// another type than those of that `Api`, which would otherwise replace them.
struct Installed<C, const OF_SERVICE: bool>(Vec<Check>, PhantomData<C>);

/// The checks for the route `write`. This type is public only for `raft-service`.
#[derive(Clone, Default)]
pub struct CommandCheck {
    checks: Vec<Check>,
    install: Option<fn(Vec<Check>, &mut web::ServiceConfig)>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl CommandCheck {
    pub fn add<C: 'static, const OF_SERVICE: bool>(
        &mut self,
        check: impl Fn(&HttpRequest, &C) -> Result<(), Refusal> + Send + Sync + 'static,
    ) {
        self.checks.push(Arc::new(move |request, command| {
            check(request, command.downcast_ref().expect("`admit` finds the checks by the type"))
        }));
        self.install = Some(|checks, app| _ = app.app_data(Installed::<C, OF_SERVICE>(checks, PhantomData)));
    }

    pub fn is_empty(&self) -> bool {
        self.checks.is_empty()
    }

    pub fn install(&self, config: &mut web::ServiceConfig) {
        if let Some(install) = self.install {
            install(self.checks.clone(), config);
        }
    }
}

/// Fails if the application refuses a command.
pub(super) fn admit<C: 'static>(request: &HttpRequest, command: &C) -> Result<(), Refusal> {
    let of_service = request.app_data::<Installed<C, true>>().map(|it| &it.0);
    let of_api = request.app_data::<Installed<C, false>>().map(|it| &it.0);
    let checked =
        of_service.into_iter().chain(of_api).flatten().try_for_each(|check| check(request, command));
    checked.map_err(Refusal::not_done)
}
