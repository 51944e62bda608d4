//! Serves an OpenAPI document for the client API.

mod document;
mod rewrites;
mod schemas;

use std::sync::Arc;

use actix_web::{HttpResponse, web};
use raft_actor::{BatchStateMachine, Encoding, Queries, Sharded};
use raft_actor_client::requests::JSON;
use raft_net_http::internal::WholeFloats;
use schemars::JsonSchema;

use self::schemas::{Describe, Schemas};
use crate::{server_parts::ServerParts, service::Service, sharded::ShardedService};

const PATH: &str = "/raft/v1/openapi.json";

impl<S: 'static, M: BatchStateMachine<Command: JsonSchema, Output: JsonSchema>> Service<S, M> {
    /// Does the same as [`Service::with_queries`], and serves an OpenAPI 3.1 document at
    /// `/raft/v1/openapi.json`. It describes `/raft/v1/write` and `/raft/v1/query` with your types, the
    /// errors, and the header `Idempotency-Key` if the node uses it. It omits your own routes. Needs the
    /// feature `openapi`, and has no effect together with [`Service::with_client_api`].
    #[must_use = "only the returned handle serves the document"]
    pub fn with_openapi(mut self) -> Service<S, M>
    where
        M: Queries<Query: JsonSchema, Answer: JsonSchema>,
    {
        describe(&mut self.server, M::ENCODING, writes::<M>(), Some(queries::<M>()));
        self.with_queries()
    }

    /// Does the same as [`Service::with_openapi`] for a state without queries.
    #[must_use = "only the returned handle serves the document"]
    pub fn with_openapi_for_writes(mut self) -> Service<S, M> {
        describe(&mut self.server, M::ENCODING, writes::<M>(), None);
        self
    }
}

impl<S: 'static, M> ShardedService<S, M>
where
    M: Sharded<Command: JsonSchema, Output: JsonSchema, Query: JsonSchema, Answer: JsonSchema>,
{
    /// Does the same as [`Service::with_openapi`].
    #[must_use = "only the returned handle serves the document"]
    pub fn with_openapi(mut self) -> ShardedService<S, M> {
        describe(&mut self.server, M::ENCODING, writes::<M>(), Some(queries::<M>()));
        self.with_queries()
    }
}

fn writes<M: BatchStateMachine<Command: JsonSchema, Output: JsonSchema>>() -> [Describe; 2] {
    [schemas::of::<M::Command>, schemas::of::<M::Output>]
}

fn queries<M: Queries<Query: JsonSchema, Answer: JsonSchema>>() -> [Describe; 2] {
    [schemas::of::<M::Query>, schemas::of::<M::Answer>]
}

/// `writes` and `queries` describe the request and the response.
fn describe(
    server: &mut Arc<ServerParts>,
    encoding: Encoding,
    writes: [Describe; 2],
    queries: Option<[Describe; 2]>,
) {
    let operations = Vec::from_iter([writes].into_iter().chain(queries));
    // With postcard, the routes ignore unknown fields.
    let schemas = Schemas::new(&operations, encoding != Encoding::Postcard);
    let body = web::Bytes::from(format!("{:#}\n", document::of(server, schemas)));
    let guard = server.settings.admin_guard();
    ServerParts::make_mut(server).description = Some(Arc::new(move |app| {
        let body = body.clone();
        let send = move || std::future::ready(HttpResponse::Ok().content_type(JSON).body(body.clone()));
        app.app_data(WholeFloats)
            .service(web::resource(PATH).get(send.clone()).head(send).wrap(guard.clone()));
    }));
}
