//! The HTTP API. If the nodes have certificates or tokens, these routes require the role `client`.

use raft_service::{Error, Queries, Service, Session, actix_web::HttpResponse, web};

use crate::machine::{Command, Seats};

/// An `Error` becomes a JSON response that says whether a write may have been applied.
type Response = Result<HttpResponse, Error>;

pub(crate) fn add(app: &mut web::ServiceConfig) {
    app.route("/seats/{seat}/hold/{customer}/{seconds}", web::post().to(hold))
        .route("/seats/{seat}/confirm/{customer}", web::post().to(confirm))
        .route("/seats/{seat}", web::get().to(show));
}

async fn hold(raft: Service<Seats>, session: Session, path: web::Path<(String, String, u64)>) -> Response {
    let (seat, customer, seconds) = path.into_inner();
    raft.write_in(session, Command::Hold { seat, customer, seconds }).await.map(respond)
}

async fn confirm(raft: Service<Seats>, session: Session, path: web::Path<(String, String)>) -> Response {
    let (seat, customer) = path.into_inner();
    raft.write_in(session, Command::Confirm { seat, customer }).await.map(respond)
}

async fn show(raft: Service<Seats>, seat: web::Path<String>) -> Response {
    Ok(match raft.read(|seats| seats.answer(seat.into_inner())).await? {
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
