//! The OpenAPI document around the schemas of the application.

use std::collections::BTreeMap;

use raft_actor::FRAMEWORK_VERSION;
use raft_actor_client::{
    error::ErrorKind,
    internal::{QUERY_PATH, WRITE_PATH},
    requests::{CONSISTENCY_HEADER, JSON, SHARD_HEADER},
};
use serde_json::{Map, Value, json};

use super::{rewrites::REFERENCE_PREFIX, schemas::Schemas};
use crate::server_parts::ServerParts;

const ERROR: &str = "RaftError";

pub(super) fn of(server: &ServerParts, Schemas { operations, mut named }: Schemas) -> Value {
    let settings = &server.settings;
    let description = format!(
        "A new value for each write, such as a UUID. For {} seconds, a retry with the same key and body gets \
         the first output, and is not applied again. Retry on any node after status 408, 429, 503 or 504, or \
         without a response.",
        settings.raft.key_lifetime().as_secs()
    );
    let schema = json!({ "type": "string", "pattern": KEY_PATTERN, "maxLength": 255 });
    let (mut key, has_login) =
        (header("Idempotency-Key", &description, schema), server.callers.login.is_some());
    key["required"] = has_login.into();
    let consistency = header(
        CONSISTENCY_HEADER,
        "How recent the answer must be. `within=` takes milliseconds. Default: linearizable.",
        json!({ "type": "string", "pattern": "^(linearizable|lease|local|within=[0-9]{1,12})$" }),
    );
    let shard = server.host.groups().is_some().then(|| {
        header(
            SHARD_HEADER,
            "The shard, for a query without a routing key.",
            json!({ "type": "integer", "minimum": 0 }),
        )
    });
    let routes = [
        (WRITE_PATH, "write", "Applies a command, and returns its output.", vec![key]),
        (QUERY_PATH, "query", "Answers a query.", [consistency].into_iter().chain(shard).collect()),
    ];
    let paths = routes.into_iter().zip(operations).map(|((path, name, summary, headers), schemas)| {
        let body = json!({ "required": true, "content": { JSON: { "schema": schemas.0 } } });
        let operation = json!({
            "operationId": name, "summary": summary, "tags": ["raft"], "parameters": headers,
            "requestBody": body, "responses": responses(schemas.1),
        });
        (path.to_owned(), json!({ "post": operation }))
    });
    named.insert(ERROR.to_owned(), error_schema());
    let mut document = json!({
        "openapi": "3.1.0",
        "info": { "title": "Service", "version": FRAMEWORK_VERSION },
        "paths": Map::from_iter(paths),
        "components": { "schemas": named },
    });
    if settings.tokens.is_some() || has_login {
        document["components"]["securitySchemes"] =
            json!({ "token": { "type": "http", "scheme": "bearer" } });
        document["security"] = json!([{ "token": [] }]);
    }
    document
}

/// Printable ASCII, without quotes or spaces at the ends.
const KEY_PATTERN: &str = "^[!#-~]([ -~]*[!-~])?$";

fn header(name: &str, description: &str, schema: Value) -> Value {
    json!({ "name": name, "in": "header", "required": false, "description": description, "schema": schema })
}

fn response(description: String, schema: Value) -> Value {
    json!({ "description": description, "content": { JSON: { "schema": schema } } })
}

fn responses(success: Value) -> Map<String, Value> {
    let mut kinds = BTreeMap::<u16, Vec<String>>::new();
    for kind in ErrorKind::KINDS {
        kinds
            .entry(kind.http_status())
            .or_default()
            .push(format!("`{}`", json!(kind).as_str().unwrap_or_default()));
    }
    let errors = kinds.into_iter().map(|(status, names)| {
        let schema = json!({ "$ref": format!("{REFERENCE_PREFIX}{ERROR}") });
        (status.to_string(), response(format!("The error {}.", names.join(" or ")), schema))
    });
    errors
        .chain([("200".to_owned(), response("The result of the application.".to_owned(), success))])
        .collect()
}

/// A later release can add kinds, so they are no enum.
fn error_schema() -> Value {
    json!({
        "type": "object",
        "required": ["error", "message", "done"],
        "properties": {
            "error": { "type": "string", "description": "The kind.", "examples": ErrorKind::KINDS },
            "message": { "type": "string", "description": "What has happened, and what to do." },
            "done": {
                "type": "string",
                "enum": ["no", "yes", "maybe"],
                "description": "Whether this attempt was applied.",
            },
            "reason": { "type": "string", "description": "The name of the cause, such as `not_yet`." },
            "leader": { "type": "integer", "description": "The leader, if it is another node." },
        },
    })
}
