//! The REST routes. A handler turns its request into a command or a query, and the result into a status.

use raft_service::{
    Caller, Error, ErrorKind, EventStream, IdempotencyKey, LastEventId, StrictJson,
    actix_web::HttpResponse,
    store::{Cursor, StoreService},
    web::{self, Json, Path, ServiceConfig},
};
use serde::{Deserialize, Serialize};

use crate::{
    api::{self, Answer, Command, Output, Query, UserCommand},
    machine::{self, App},
};

type Raft = StoreService<App>;
type User = Caller<String>;

pub(crate) fn add(app: &mut ServiceConfig) {
    app.service(web::resource("/seats/{seat}").get(seat).head(seat))
        .service(web::resource("/seats/{seat}/hold").post(hold))
        .service(web::resource("/seats/{seat}/ticket").post(confirm))
        .service(web::resource("/me/seats").get(mine).head(mine))
        .service(web::resource("/sales").get(sales).head(sales))
        .service(web::resource("/events").get(events));
}

#[derive(Serialize, Deserialize)]
struct NewHold {
    seconds: u64,
}

// ANCHOR: write
async fn hold(
    raft: Raft,
    user: User,
    key: Option<IdempotencyKey>,
    seat: Path<String>,
    StrictJson(NewHold { seconds }): StrictJson<NewHold>,
) -> Result<HttpResponse, Error> {
    write(raft, user, key, Command::Hold { seat: seat.into_inner(), seconds }).await
}

/// With a key, a retry gets the response of the first attempt.
async fn write(
    raft: Raft,
    user: User,
    key: Option<IdempotencyKey>,
    command: Command,
) -> Result<HttpResponse, Error> {
    api::check(&command).map_err(Error::unprocessable)?;
    match raft.write_once(key, &*user, UserCommand { user: user.0.clone(), command }).await? {
        Output::Taken => Err(Error::new(ErrorKind::Conflict, "the seat is taken").with_reason("taken")),
        Output::NotHeld => Err(Error::new(ErrorKind::NotFound, "you do not hold this seat")),
        output @ (Output::Held | Output::Sold { .. }) => Ok(HttpResponse::Created().json(output)),
    }
}
// ANCHOR_END: write

async fn confirm(
    raft: Raft,
    user: User,
    key: Option<IdempotencyKey>,
    seat: Path<String>,
) -> Result<HttpResponse, Error> {
    write(raft, user, key, Command::Confirm { seat: seat.into_inner() }).await
}

// ANCHOR: read
async fn read(raft: Raft, Caller(user): User, query: Query) -> Result<Json<Answer>, Error> {
    let query = api::query_of(user, query)?;
    Ok(Json(raft.read(move |tables| machine::answer(tables, query)).await??))
}
// ANCHOR_END: read

async fn seat(raft: Raft, user: User, seat: Path<String>) -> Result<Json<Answer>, Error> {
    read(raft, user, Query::Seat { seat: seat.into_inner() }).await
}

#[derive(Deserialize)]
struct Paging {
    after: Option<String>,
}

async fn mine(raft: Raft, user: User, paging: web::Query<Paging>) -> Result<Json<Answer>, Error> {
    let after: Option<Cursor> = paging.after.as_deref().map(str::parse).transpose()?;
    read(raft, user, Query::Mine { after }).await
}

async fn sales(raft: Raft, user: User) -> Result<Json<Answer>, Error> {
    read(raft, user, Query::Sales).await
}

async fn events(raft: Raft, user: User, after: LastEventId) -> EventStream {
    EventStream::new(raft.follow(after.number()).await, move |event| api::event_for(&user, event.value))
}
