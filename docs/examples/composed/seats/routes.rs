//! The HTTP API. If the nodes have certificates or tokens, these routes require the role `client`.

use actix_web::{HttpRequest, HttpResponse, web};
use raft_actor::{Node, Queries, Sessions};
use raft_net_http::api::{Failure, submit};

use crate::machine::{Command, Seats};

type Data = web::Data<Node<Sessions<Seats>>>;

/// A `Failure` becomes a JSON error that says whether a write may have been applied.
type Answer = Result<HttpResponse, Failure>;

pub(crate) fn add(app: &mut web::ServiceConfig) {
    app.route("/seats/{seat}/hold/{customer}/{seconds}", web::post().to(hold))
        .route("/seats/{seat}/confirm/{customer}", web::post().to(confirm))
        .route("/seats/{seat}", web::get().to(show));
}

async fn hold(node: Data, request: HttpRequest, path: web::Path<(String, String, u64)>) -> Answer {
    let (seat, customer, seconds) = path.into_inner();
    submit(&node, &request, Command::Hold { seat, customer, seconds }).await.map(respond)
}

async fn confirm(node: Data, request: HttpRequest, path: web::Path<(String, String)>) -> Answer {
    let (seat, customer) = path.into_inner();
    submit(&node, &request, Command::Confirm { seat, customer }).await.map(respond)
}

async fn show(node: Data, seat: web::Path<String>) -> Answer {
    Ok(match node.read(|seats| seats.answer(seat.into_inner())).await? {
        Some(customer) => HttpResponse::Ok().content_type("text/plain").body(customer + "\n"),
        None => HttpResponse::NotFound().body("the seat is free\n"),
    })
}

fn respond(output: Result<(), String>) -> HttpResponse {
    match output {
        Ok(()) => HttpResponse::Ok().body("ok\n"),
        Err(reason) => HttpResponse::Conflict().body(reason + "\n"),
    }
}
