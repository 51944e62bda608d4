//! The client routes of a service with a login.

use std::{any::TypeId, future::ready};

use actix_web::{HttpResponse, web};
use raft_actor::{BatchStateMachine, Queries};
use raft_actor_client::{
    error::ErrorKind,
    internal::{LOGIN_PATH, LoginAccepted, QUERY_PATH, SESSION_PATH, WRITE_PATH},
};
use raft_net_http::{
    Settings,
    internal::{Conversion, NO_SESSIONS, get_or_head},
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    error::Error,
    login::{Identity, Login},
};

/// The login of a service, and the conversions of its callers' requests.
#[derive(Clone, Default)]
pub(crate) struct Callers {
    pub(crate) login: Option<Login>,
    writes: Option<Conversion>,
    queries: Option<Conversion>,
}

impl Callers {
    pub(crate) fn convert_writes<
        M: BatchStateMachine,
        C: Identity,
        R: Serialize + DeserializeOwned + 'static,
    >(
        &mut self,
        convert: impl Fn(C, R) -> Result<M::Command, Error> + Send + Sync + 'static,
    ) {
        let convert = move |caller, request| convert(caller, request).map_err(|error| error.for_client());
        self.writes = Some(Conversion::of_writes::<M, C, R>(convert));
    }

    pub(crate) fn convert_queries<M: Queries, C: Identity, R: Serialize + DeserializeOwned + 'static>(
        &mut self,
        convert: impl Fn(C, R) -> Result<M::Query, Error> + Send + Sync + 'static,
    ) {
        let convert = move |caller, request| convert(caller, request).map_err(|error| error.for_client());
        self.queries = Some(Conversion::of_queries::<M, C, R>(convert));
    }

    /// Returns why the parts don't fit. `described` has the types of the requests in the OpenAPI document.
    pub(crate) fn mismatch(&self, described: &[TypeId]) -> Option<String> {
        let conversions = [&self.writes, &self.queries];
        let mut callers = conversions.into_iter().flatten().map(|it| it.caller);
        if let Some((_, name)) =
            callers.find(|it| self.login.as_ref().is_none_or(|login| login.caller.0 != it.0))
        {
            return Some(format!(
                "the requests need a caller of the type {name}; pass such a login to `with_login`"
            ));
        }
        let differs =
            |(served, described): (&Option<Conversion>, _)| served.iter().any(|it| it.request != described);
        let message = "the OpenAPI document describes other types than those of the requests; call \
                       `with_openapi_for` with these types";
        conversions.into_iter().zip(described.iter().copied()).any(differs).then(|| message.to_owned())
    }

    /// Adds the routes that replace those of the client API. Only a conversion leaves one of those open.
    pub(crate) fn mount(&self, app: &mut web::ServiceConfig, settings: &Settings) {
        let no_writes = "this program has not opened the route; use its own routes, or let it call \
                         `with_write_requests`";
        let no_queries = "this program has not opened the route; use its own routes, or let it call \
                          `with_query_requests`";
        for (path, conversion, refusal) in [
            (WRITE_PATH, &self.writes, no_writes),
            (QUERY_PATH, &self.queries, no_queries),
            (SESSION_PATH, &None, NO_SESSIONS),
        ] {
            let refuse = move || ready(Err::<HttpResponse, _>(Error::new(ErrorKind::Forbidden, refusal)));
            match conversion {
                Some(conversion) => (conversion.install)(app),
                None => _ = app.service(web::resource(path).to(refuse)),
            }
        }
        let key_lifetime_ms = u64::try_from(settings.raft.key_lifetime().as_millis()).unwrap_or(u64::MAX);
        let accepted = LoginAccepted { cluster_id: settings.cluster_id, key_lifetime_ms };
        app.service(web::resource(LOGIN_PATH).route(get_or_head().to(move || ready(web::Json(accepted)))));
    }
}
