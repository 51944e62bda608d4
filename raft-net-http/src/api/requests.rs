//! Turns the request of a caller with a login into a command or a query.

use std::{
    any::{Any, TypeId, type_name},
    sync::Arc,
};

use actix_web::web;
use raft_actor::{BatchStateMachine, Queries};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Refusal,
    call::{Convert, QueryRequests, WriteRequests},
    key::fingerprint,
};

/// The application's function for one route. This type is public only for `raft-service`.
#[derive(Clone)]
#[allow(missing_docs, reason = "the type is no part of the stable API")]
pub struct Conversion {
    pub caller: (TypeId, &'static str),
    pub request: TypeId,
    pub install: Arc<dyn Fn(&mut web::ServiceConfig) + Send + Sync>,
}

#[allow(missing_docs, reason = "the type is no part of the stable API")]
impl Conversion {
    pub fn of_writes<S: BatchStateMachine, C: Any + Clone, R: Serialize + DeserializeOwned + 'static>(
        convert: impl Fn(C, R) -> Result<S::Command, Refusal> + Send + Sync + 'static,
    ) -> Conversion {
        let convert: Convert<(S::Command, u64)> = Arc::new(move |call, caller, body| {
            let request = call.decode::<S, R>(body)?;
            // The command can differ in a retry, for example by the rights of the caller.
            let content = fingerprint(&request)?;
            Ok((convert(caller.caller()?, request).map_err(Refusal::not_done)?, content))
        });
        Conversion::new::<C, R>(move |app| _ = app.app_data(WriteRequests(convert.clone())))
    }

    pub fn of_queries<S: Queries, C: Any + Clone, R: Serialize + DeserializeOwned + 'static>(
        convert: impl Fn(C, R) -> Result<S::Query, Refusal> + Send + Sync + 'static,
    ) -> Conversion {
        let convert: Convert<S::Query> = Arc::new(move |call, caller, body| {
            convert(caller.caller()?, call.decode::<S, R>(body)?).map_err(Refusal::not_done)
        });
        Conversion::new::<C, R>(move |app| _ = app.app_data(QueryRequests(convert.clone())))
    }

    fn new<C: Any, R: Any>(install: impl Fn(&mut web::ServiceConfig) + Send + Sync + 'static) -> Conversion {
        let caller = (TypeId::of::<C>(), type_name::<C>());
        Conversion { caller, request: TypeId::of::<R>(), install: Arc::new(install) }
    }
}
