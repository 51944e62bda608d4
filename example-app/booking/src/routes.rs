//! The REST API. A handler checks its input, and leaves each rule that depends on the state to `apply`.

use std::process::ExitCode;

use raft_service::{
    Caller, Error, ErrorKind, EventStream, FeedEvent, IdempotencyKey, LastEventId, Login, StrictJson,
    axum::{
        Json, Router,
        extract::{Path, Query, State},
        http::StatusCode,
        routing::{delete, get, post},
    },
    store::StoreService,
};
use serde::{Deserialize, Serialize};

use crate::machine::{self, Booking, Change, Command, NewBooking, Page, Refusal, Rooms, Span};

type Raft = StoreService<Rooms>;

/// How many bookings the availability of a room lists.
const SPANS_MAX: usize = 1000;

pub(crate) async fn serve(raft: Raft, login: Login) -> ExitCode {
    let router = Router::new()
        .route("/bookings", post(hold))
        .route("/bookings/{id}", delete(cancel))
        .route("/bookings/{id}/payment", post(pay))
        .route("/me/bookings", get(mine))
        .route("/rooms/{room}/availability", get(availability))
        .route("/rooms/{room}/events", get(events))
        .with_state(raft.clone());
    let login = login
        .with_anonymous("GET", "/rooms/{room}/availability")
        .with_anonymous("GET", "/rooms/{room}/events");
    raft.with_login(login).serve_axum(router).await
}

fn require(holds: bool, rule: &str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(Error::new(ErrorKind::Invalid, rule)) }
}

fn check_room(room: &str) -> Result<(), Error> {
    let is_plain = room.chars().all(|it| it.is_ascii_alphanumeric() || it == '-');
    require(
        is_plain && (1..=32).contains(&room.len()),
        "a room has 1 to 32 ASCII letters, digits and hyphens",
    )
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        match refusal {
            Refusal::Taken => Error::new(ErrorKind::Conflict, "the room is taken at that time"),
            Refusal::NotFound => Error::new(ErrorKind::NotFound, "you have no such booking"),
        }
    }
}

async fn hold(
    State(raft): State<Raft>,
    Caller(user): Caller<String>,
    key: IdempotencyKey,
    StrictJson(wanted): StrictJson<NewBooking>,
) -> Result<(StatusCode, Json<Booking>), Error> {
    check_room(&wanted.room)?;
    require(wanted.from < wanted.to, "`from` must be before `to`")?;
    require((1..=3600).contains(&wanted.hold_seconds), "a hold lasts 1 to 3600 seconds")?;
    let booking = raft.write_once(key, &user, Command::Hold { customer: user.clone(), wanted }).await??;
    Ok((StatusCode::CREATED, Json(booking)))
}

async fn pay(
    State(raft): State<Raft>,
    Caller(user): Caller<String>,
    key: IdempotencyKey,
    Path(id): Path<u64>,
) -> Result<Json<Booking>, Error> {
    Ok(Json(raft.write_once(key, &user, Command::Pay { customer: user.clone(), id }).await??))
}

async fn cancel(
    State(raft): State<Raft>,
    Caller(user): Caller<String>,
    key: IdempotencyKey,
    Path(id): Path<u64>,
) -> Result<StatusCode, Error> {
    raft.write_once(key, &user, Command::Cancel { customer: user.clone(), id }).await??;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
struct Paging {
    after: Option<String>,
    limit: Option<usize>,
}

async fn mine(
    State(raft): State<Raft>,
    Caller(user): Caller<String>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page>, Error> {
    let limit = paging.limit.unwrap_or(20);
    require((1..=100).contains(&limit), "`limit` must be 1 to 100")?;
    let after = paging.after.as_deref().map(str::parse).transpose()?;
    let page = raft.read(move |tables| machine::bookings_of(tables, &user, after, limit)).await??;
    Ok(Json(page))
}

#[derive(Serialize)]
struct Availability {
    busy: Vec<Span>,
    /// The value of `after` for the room's events. It is from the same read, so a page misses no change.
    position: String,
}

async fn availability(
    State(raft): State<Raft>,
    Path(room): Path<String>,
    Query(window): Query<Span>,
) -> Result<Json<Availability>, Error> {
    check_room(&room)?;
    require(window.from < window.to, "`from` must be before `to`")?;
    let read = raft.read(move |tables| {
        let busy = machine::busy(tables, &room, window, SPANS_MAX + 1)?;
        require(busy.len() <= SPANS_MAX, "this time has too many bookings; ask for a shorter one")?;
        Ok(Json(Availability { busy, position: machine::last_change(tables)?.to_string() }))
    });
    read.await?
}

async fn events(
    State(raft): State<Raft>,
    Path(room): Path<String>,
    after: LastEventId,
) -> Result<EventStream, Error> {
    check_room(&room)?;
    let select = move |event: FeedEvent<Change>| (event.value.room == room).then_some(event.value);
    Ok(EventStream::new(raft.follow(after.number()).await, select))
}
