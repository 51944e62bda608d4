//! Plausible mistakes. Each is refused, does what its author meant, or appears in the status.

mod builds;
mod drills;
mod initial_states;
mod late_errors;
mod requests;
mod setup;

use raft_service::{BatchStateMachine, Service, web};

use crate::support::{Response, connect, eventually, exchange};

/// Serves these routes while `act` runs with the address of the node, and then stops the node.
async fn serving<S: 'static, M: BatchStateMachine>(
    raft: Service<S, M>,
    routes: impl Fn(&mut web::ServiceConfig) + Clone + Send + 'static,
    act: impl FnOnce(&str),
) {
    let server = tokio::spawn(raft.clone().serve(routes));
    act(&raft.settings().address);
    raft.node().shutdown().await;
    _ = server.await.unwrap();
}

fn post(address: &str, path: &str, headers: &[&str], body: &str) -> Response {
    let headers = [headers, &["content-type: application/json"]].concat();
    let mut response = exchange(connect(address), &format!("POST {path}"), &headers, body);
    response.body.truncate(response.body.trim_end().len());
    response
}

fn status(address: &str) -> String {
    exchange(connect(address), "GET /raft/v1/cluster", &[], "").body
}

fn await_notice(address: &str, name: &str) {
    eventually(|| status(address).contains(name).then_some(()));
}
