//! Serves an OpenAPI document for the client API.

mod document;
mod rewrites;
mod schemas;

use std::{any::TypeId, sync::Arc};

use actix_web::{HttpResponse, web};
use raft_actor::{BatchStateMachine, Encoding, Queries};
use raft_actor_client::{internal::OPENAPI_PATH, requests::JSON};
use schemars::JsonSchema;

use self::schemas::{Describe, Schemas};
use crate::{
    handle::Handle,
    kind::Kind,
    server_parts::{Description, ServerParts},
    single::Service,
};

impl<K: Kind<Machine = M> + 'static, M: Queries<Output: JsonSchema, Answer: JsonSchema>> Handle<K> {
    /// Does the same as [`Handle::with_queries`], and serves an OpenAPI 3.1 document at
    /// `/raft/v1/openapi.json`. It describes `/raft/v1/write` and `/raft/v1/query` with your types, the
    /// errors, and the header `Idempotency-Key` if the node uses it. It omits your own routes. Needs the
    /// feature `openapi`, and has no effect together with [`Handle::with_client_api`].
    #[must_use = "only the returned handle serves the document"]
    pub fn with_openapi(self) -> Handle<K>
    where
        M::Command: JsonSchema,
        M::Query: JsonSchema,
    {
        self.with_openapi_for::<M::Command, M::Query>()
    }

    /// Does the same as [`Handle::with_openapi`] for the requests of callers with a login: `W` is that of
    /// [`Handle::with_write_requests`], and `Q` that of [`Handle::with_query_requests`]. With other types,
    /// the service does not start.
    #[must_use = "only the returned handle serves the document"]
    pub fn with_openapi_for<W: JsonSchema + 'static, Q: JsonSchema + 'static>(mut self) -> Handle<K> {
        describe(
            &mut self.server,
            M::ENCODING,
            vec![operation::<W, M::Output>(), operation::<Q, M::Answer>()],
        );
        self.with_queries()
    }
}

impl<S: 'static, M: BatchStateMachine<Command: JsonSchema, Output: JsonSchema>> Service<S, M> {
    /// Does the same as [`Service::with_openapi`] for a state without queries.
    #[must_use = "only the returned handle serves the document"]
    pub fn with_openapi_for_writes(mut self) -> Service<S, M> {
        describe(&mut self.server, M::ENCODING, vec![operation::<M::Command, M::Output>()]);
        self
    }
}

/// The type of a request, and the schemas of the request and its response.
type Operation = (TypeId, [Describe; 2]);

fn operation<R: JsonSchema + 'static, O: JsonSchema>() -> Operation {
    (TypeId::of::<R>(), [schemas::of::<R>, schemas::of::<O>])
}

/// `operations` has the write, and then the query, if there is one.
fn describe(server: &mut Arc<ServerParts>, encoding: Encoding, operations: Vec<Operation>) {
    let (requests, operations): (Vec<TypeId>, Vec<[Describe; 2]>) = operations.into_iter().unzip();
    // With postcard, the routes ignore unknown fields.
    let schemas = Schemas::new(&operations, encoding != Encoding::Postcard);
    // The document depends on the login, which the program can add later.
    let mount = move |server: &ServerParts, app: &mut web::ServiceConfig| {
        let body = web::Bytes::from(format!("{:#}\n", document::of(server, schemas.clone())));
        let send = move || std::future::ready(HttpResponse::Ok().content_type(JSON).body(body.clone()));
        let resource = web::resource(OPENAPI_PATH).get(send.clone()).head(send);
        app.service(resource.wrap(server.settings.admin_guard()));
    };
    ServerParts::make_mut(server).description = Some(Description { requests, mount: Arc::new(mount) });
}
