//! Starts a node of an earlier release, with only the routes that write.
//!
//! `BOOKING_BUILD` is `commands` or `rows` for version 1, by what its library logs, or `both` for version 2.
//! `faulty` is the current version with a bug.

#[expect(dead_code, reason = "no route reads")]
mod by_hand;
#[path = "../../src"]
mod current {
    #[expect(dead_code, reason = "no route reads")]
    pub(crate) mod machine;
}
#[path = "../../../template/src/login.rs"]
mod login;

use std::{env, process::ExitCode};

use raft_service::{
    Caller, Error, ErrorKind, IdempotencyKey, Position, StrictJson,
    axum::{
        Json, Router,
        extract::{Path, State},
        http::StatusCode,
        routing::{delete, get, post},
    },
    store::{self, AnyTable, Store, StoreResult, StoreService, Transaction},
    tokio,
};
use serde_json::json;

use crate::by_hand::{Command, Output, Refusal, Rooms, both};

#[tokio::main]
async fn main() -> ExitCode {
    match env::var("BOOKING_BUILD").as_deref() {
        Ok("commands") => serve::<Rooms<false>>().await,
        Ok("rows") => serve::<Rooms<true>>().await,
        Ok("both") => serve::<both::Both>().await,
        Ok("faulty") => serve::<Faulty>().await,
        _ => panic!("set BOOKING_BUILD to commands, rows, both or faulty"),
    }
}

/// Each booking ends a second late.
struct Faulty;

impl Store for Faulty {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = current::machine::TABLES;
    const VERSION: u32 = current::machine::Rooms::VERSION;

    fn apply(tables: &mut Transaction, at: Position, mut command: Command) -> StoreResult<Output> {
        if let Command::Hold { wanted, .. } = &mut command {
            wanted.to += 1;
        }
        let command = serde_json::from_value(json!(command)).expect("the builds have the same commands");
        let output = current::machine::Rooms::apply(tables, at, command)?;
        Ok(serde_json::from_value(json!(output)).expect("the builds have the same outputs"))
    }

    fn is_refusal(output: &Output) -> bool {
        output.is_err()
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        match refusal {
            Refusal::Taken => Error::new(ErrorKind::Conflict, "the room is taken at that time"),
            Refusal::NotFound => Error::new(ErrorKind::NotFound, "you have no such booking"),
            Refusal::TryLater => Error::new(ErrorKind::Unavailable, "too many confirmations are waiting"),
        }
    }
}

async fn serve<S: Store<Command = Command, Output = Output>>() -> ExitCode {
    type Raft<S> = State<StoreService<S>>;
    let hold =
        async |raft: Raft<S>, Caller(user): Caller<String>, key: IdempotencyKey, StrictJson(wanted)| {
            let booking =
                raft.write_once(key, &user, Command::Hold { customer: user.clone(), wanted }).await??;
            Ok::<_, Error>((StatusCode::CREATED, Json(booking)))
        };
    let pay = async |raft: Raft<S>, Caller(user): Caller<String>, key: IdempotencyKey, Path(id)| {
        Ok::<_, Error>(Json(raft.write_once(key, &user, Command::Pay { customer: user.clone(), id }).await??))
    };
    let cancel = async |raft: Raft<S>, Caller(user): Caller<String>, key: IdempotencyKey, Path(id)| {
        raft.write_once(key, &user, Command::Cancel { customer: user.clone(), id }).await??;
        Ok::<_, Error>(StatusCode::NO_CONTENT)
    };
    let is_ready = async |raft: Raft<S>| Ok::<_, Error>(Json(raft.read(both::is_ready).await??));
    let (builder, login) = store::builder::<S>().read_settings(login::SETTINGS, login::read);
    let raft = builder.start_or_exit().await;
    let router = Router::new()
        .route("/bookings", post(hold))
        .route("/bookings/{id}", delete(cancel))
        .route("/bookings/{id}/payment", post(pay))
        .route("/is-ready", get(is_ready))
        .with_state(raft.clone());
    raft.with_login(login).serve_axum(router).await
}
