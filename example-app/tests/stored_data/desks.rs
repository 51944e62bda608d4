//! A store that logs rows. Its types and requests describe `ninth-rows.txt`, so they can only grow.

use std::time::Duration;

use actix_web::{
    App,
    test::{TestRequest, call_service, init_service, read_body_json},
};
use raft_service::{
    Position, Settings,
    store::{self, AnyTable, Index, Sequence, Store, StoreResult, StoreService, Table, Transaction, View},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Book(u64, String),
    Free(u64),
    Crash,
}

pub(crate) const DESKS: Table<u64, String> = Table::new("desks");
const BY_USER: Index<u64, String, String> = DESKS.index("by_user", |_, user| user.clone()).unique().since(2);
const TICKETS: Sequence = Sequence::new("tickets");

/// With `PANICS`, no command can run.
pub(crate) struct Desks<const PANICS: bool>;

impl<const PANICS: bool> Store for Desks<PANICS> {
    type Command = Command;
    /// A ticket.
    type Output = Result<u64, String>;
    const TABLES: &[&dyn AnyTable] = &[&DESKS, &BY_USER, &TICKETS];
    const VERSION: u32 = 2;

    fn apply(tables: &mut Transaction, _: Position, command: Command) -> StoreResult<Self::Output> {
        assert!(!PANICS, "this build runs no command");
        let ticket = tables.next_id(TICKETS)?;
        match command {
            Command::Book(desk, user) => tables.create(DESKS, &desk, &user)?,
            Command::Free(desk) if tables.get(DESKS, &desk)?.is_none() => return Ok(Err("free".to_owned())),
            Command::Free(desk) => _ = tables.remove(DESKS, &desk)?,
            Command::Crash => panic!("this command always fails"),
        }
        Ok(Ok(ticket))
    }

    fn is_refusal(output: &Self::Output) -> bool {
        output.is_err()
    }
}

/// Returns when version 2 has begun.
pub(crate) async fn start<const PANICS: bool>(mut settings: Settings) -> StoreService<Desks<PANICS>> {
    settings.raft.idempotency_key_lifetime = Some(Duration::from_hours(24));
    let raft = store::builder::<Desks<PANICS>>().settings(settings).start().await.unwrap();
    raft.wait_for(|tables| (tables.version().unwrap() == 2).then_some(())).await.unwrap();
    raft.with_client_routes()
}

/// Returns the output, or the status of an error.
pub(crate) async fn write<const PANICS: bool>(
    raft: &StoreService<Desks<PANICS>>,
    key: &str,
    command: &Value,
) -> Value {
    let app = init_service(App::new().configure(raft.routes())).await;
    let request = TestRequest::post().uri("/raft/v1/write").insert_header(("idempotency-key", key));
    let response = call_service(&app, request.set_json(command).to_request()).await;
    if response.status().is_success() {
        read_body_json(response).await
    } else {
        json!(response.status().as_u16())
    }
}

/// Returns the desks and their users, in the order of the index.
pub(crate) fn by_user(tables: &View) -> Value {
    let rows = tables.index(BY_USER).unwrap().unwrap().rows().unwrap();
    rows.map(|row| json!(row.unwrap())).collect()
}

/// The database, the backup and the export have this many of the [`requests`].
pub(crate) const FLUSHED: usize = 4;

/// Returns the key, the command and the response of each recorded request.
pub(crate) fn requests() -> [(&'static str, Value, Value); 9] {
    [
        ("first", json!({"Book": [1, "ann"]}), json!({"Ok": 1})),
        ("second", json!({"Book": [2, "bob"]}), json!({"Ok": 2})),
        ("same-desk", json!({"Book": [2, "cy"]}), json!(409)),
        ("same-user", json!({"Book": [3, "ann"]}), json!(409)),
        ("leaves", json!({"Free": 2}), json!({"Ok": 3})),
        ("refused", json!({"Free": 2}), json!({"Err": "free"})),
        ("crash", json!("Crash"), json!(400)),
        ("late", json!({"Book": [1, "dan"]}), json!(409)),
        ("last", json!({"Book": [4, "alexandra"]}), json!({"Ok": 4})),
    ]
}
