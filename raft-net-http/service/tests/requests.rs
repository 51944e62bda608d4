//! The requests that real clients and proxies send, with the recommended defaults.

mod feeds;
mod forms;
mod overload;

use std::{future::pending, io::Write};

use raft_service::{
    Error, ErrorKind, IdempotencyKey, Login, Service, StrictJson,
    axum::{Router, extract::State, routing},
    web,
};

use crate::support::{Command, Counters, FRAMEWORKS, Framework, Response, Single, connect, head, receive};

const JSON: &str = "content-type: application/json";
const ADD: &str = r#"{"type":"Add","key":"a","amount":1}"#;
const WRITE: &str = "POST /raft/v1/write";

async fn once(
    raft: Service<Counters>,
    key: IdempotencyKey,
    command: StrictJson<Command>,
) -> Result<String, Error> {
    Ok(format!("{}\n", raft.write_once(key, "ada", command.0).await?))
}

/// Keeps its values until the client disconnects.
async fn hold(StrictJson(values): StrictJson<Vec<serde_json::Value>>) -> &'static str {
    if values[0] == "hold" { pending().await } else { "done" }
}

async fn taken() -> Result<String, Error> {
    Err(Error::new(ErrorKind::Conflict, "the room is taken").with_reason("room_taken"))
}

fn serve(framework: Framework, raft: Service<Counters>) {
    let router = Router::new()
        .route("/once", routing::post(async |State(raft), key, command| once(raft, key, command).await))
        .route("/hold", routing::post(hold))
        .route("/open", routing::post(hold))
        .route("/taken", routing::post(taken));
    let open = |app: &mut web::ServiceConfig| _ = app.route("/open", web::post().to(hold));
    match framework {
        Framework::Axum => tokio::spawn(raft.clone().serve_axum(router.with_state(raft))),
        Framework::Actix => tokio::spawn(raft.with_open_routes(open).serve(|app| {
            app.route("/once", web::post().to(once))
                .route("/hold", web::post().to(hold))
                .route("/taken", web::post().to(taken));
        })),
    };
}

async fn start(framework: Framework, flags: &[(&str, &str)]) -> Single {
    let node = Single::start(flags).await;
    serve(framework, node.raft.clone());
    node
}

fn send_bytes(node: &Single, request: &str, headers: &[&str], body: &[u8]) -> Response {
    let (mut stream, length) = (connect(&node.address), format!("content-length: {}", body.len()));
    // The server can refuse a large body before it has arrived.
    let _ = stream.write_all(&[head(request, &[headers, &[&length]].concat()).as_bytes(), body].concat());
    receive(stream)
}
