//! The HTTP API. If the nodes have certificates or tokens, these routes require the role `client`.

use raft_service::{
    Error, ErrorKind, EventStream, FeedEvent, LastEventId, Queries, Service, Session,
    actix_web::HttpResponse, web,
};

use crate::machine::{Change, Command, Seats};

/// An `Error` becomes a JSON response that says whether a write may have been applied.
type Response = Result<HttpResponse, Error>;

pub(crate) fn add(app: &mut web::ServiceConfig) {
    app.route("/seats/{seat}/hold/{customer}/{seconds}", web::post().to(hold))
        .route("/seats/{seat}/confirm/{customer}", web::post().to(confirm))
        .route("/seats/{seat}", web::get().to(show))
        .route("/seats/{seat}/remaining", web::get().to(remaining))
        .route("/changes", web::get().to(changes));
}

/// Clients can also send commands to `/raft/v1/write`, past the handlers. So `main` installs this there.
pub(crate) fn check(command: &Command) -> Result<(), Error> {
    match command {
        Command::Hold { seconds: 3601.., .. } => {
            Err(Error::new(ErrorKind::Invalid, "a hold lasts at most an hour"))
        }
        _ => Ok(()),
    }
}

async fn submit(raft: Service<Seats>, session: Session, command: Command) -> Response {
    check(&command)?;
    raft.write_in(session, command).await.map(respond)
}

async fn hold(raft: Service<Seats>, session: Session, path: web::Path<(String, String, u64)>) -> Response {
    let (seat, customer, seconds) = path.into_inner();
    submit(raft, session, Command::Hold { seat, customer, seconds }).await
}

async fn confirm(raft: Service<Seats>, session: Session, path: web::Path<(String, String)>) -> Response {
    let (seat, customer) = path.into_inner();
    submit(raft, session, Command::Confirm { seat, customer }).await
}

async fn show(raft: Service<Seats>, seat: web::Path<String>) -> Response {
    Ok(match raft.read(|seats| seats.answer(seat.into_inner())).await? {
        Some(customer) => HttpResponse::Ok().content_type("text/plain").body(customer + "\n"),
        None => HttpResponse::NotFound().body("the seat is free\n"),
    })
}

async fn remaining(raft: Service<Seats>, seat: web::Path<String>) -> Response {
    Ok(match raft.read_with_time(move |seats, now| Some(seats.expires(&seat)?.since(now))).await? {
        Some(time) => HttpResponse::Ok().body(format!("{} seconds\n", time.as_secs())),
        None => HttpResponse::NotFound().body("the seat is free or confirmed\n"),
    })
}

/// Sends server-sent events. A client that reconnects to any node continues after its last one.
async fn changes(raft: Service<Seats>, after: LastEventId) -> EventStream {
    EventStream::new(raft.follow(after.number()).await, |change: FeedEvent<Change>| Some(change.value))
}

fn respond(output: Result<(), String>) -> HttpResponse {
    match output {
        Ok(()) => HttpResponse::Ok().body("ok\n"),
        Err(reason) => HttpResponse::Conflict().body(reason + "\n"),
    }
}
