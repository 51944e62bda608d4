//! A store with indexes. Its types and requests describe `eighth-indexes.txt`, so they can only grow.

use std::{
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use actix_web::{
    App,
    test::{TestRequest, call_service, init_service, read_body_json},
};
use raft_service::{
    ClusterTime, Position,
    store::{
        self, AnyTable, Index, Store, StoreQueries, StoreResult, StoreService, Table, Transaction, View,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::orders;

/// The number of calls of `apply` in this process.
pub(crate) static APPLIED: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Member {
    email: String,
    team: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Save(u64, Member),
    Leave(u64),
}

const MEMBERS: Table<u64, Member> = Table::new("members");
const BY_EMAIL: Index<u64, Member, String> = MEMBERS.index("by_email", |_, it| it.email.clone()).unique();
const BY_TEAM: Index<u64, Member, String> = MEMBERS.index("by_team", |_, it| it.team.clone());
const ATTEMPTS: Table<(), u64> = Table::new("attempts");

pub(crate) struct Club;

impl Store for Club {
    type Command = Command;
    /// The number of the attempt.
    type Output = Result<u64, String>;
    const TABLES: &[&dyn AnyTable] = &[&MEMBERS, &BY_EMAIL, &BY_TEAM, &ATTEMPTS];

    fn apply(tables: &mut Transaction, _: Position, command: Command) -> StoreResult<Self::Output> {
        APPLIED.fetch_add(1, Ordering::Relaxed);
        // In the recorded entries, a refusal keeps this write, and later outputs depend on it.
        let attempt = tables.get(ATTEMPTS, &())?.unwrap_or(0) + 1;
        tables.insert(ATTEMPTS, &(), &attempt)?;
        match command {
            Command::Save(id, member) => match tables.insert(MEMBERS, &id, &member) {
                Err(error) if error.is_duplicate() => return Ok(Err("taken".to_owned())),
                written => written?,
            },
            Command::Leave(id) => _ = tables.remove(MEMBERS, &id)?,
        }
        Ok(Ok(attempt))
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl StoreQueries for Club {
    type Query = ();
    type Answer = Value;

    fn answer(tables: &View, _: ClusterTime, (): ()) -> StoreResult<Value> {
        let ids = |index| -> StoreResult<Vec<u64>> {
            tables.index(index)?.expect("the index is filled").rows()?.map(|row| Ok(row?.0)).collect()
        };
        let attempts = tables.get(ATTEMPTS, &())?;
        Ok(json!({"by_email": ids(BY_EMAIL)?, "by_team": ids(BY_TEAM)?, "attempts": attempts}))
    }
}

pub(crate) async fn start(data: &Path) -> StoreService<Club> {
    let mut settings = orders::settings(data);
    settings.raft.idempotency_key_lifetime = Some(Duration::from_hours(24));
    store::builder::<Club>().settings(settings).start().await.unwrap().with_client_routes().with_queries()
}

async fn post(raft: &StoreService<Club>, request: TestRequest) -> Value {
    let app = init_service(App::new().configure(raft.routes())).await;
    read_body_json(call_service(&app, request.to_request()).await).await
}

pub(crate) async fn write(raft: &StoreService<Club>, key: &str, command: &Value) -> Value {
    let request = TestRequest::post().uri("/raft/v1/write").insert_header(("idempotency-key", key));
    post(raft, request.set_json(command)).await
}

pub(crate) async fn summary(raft: &StoreService<Club>) -> Value {
    post(raft, TestRequest::post().uri("/raft/v1/query").set_json(())).await
}

pub(crate) fn save(id: u64, email: &str, team: &str) -> Value {
    json!({"Save": [id, {"email": email, "team": team}]})
}

/// The recorder flushes the database after this many of the [`requests`]. The others are only in the log.
pub(crate) const FLUSHED: usize = 4;

/// Returns the key, the command and the output of each recorded request.
pub(crate) fn requests() -> [(&'static str, Value, Value); 9] {
    [
        ("dan", save(1, "dan@example.org", "red"), json!({"Ok": 1})),
        ("cy", save(2, "cy@example.org", "blue"), json!({"Ok": 2})),
        ("dan-again", save(3, "dan@example.org", "blue"), json!({"Err": "taken"})),
        ("bo", save(3, "bo@example.org", "red"), json!({"Ok": 4})),
        ("cy-again", save(4, "cy@example.org", "red"), json!({"Err": "taken"})),
        ("cy-leaves", json!({"Leave": 2}), json!({"Ok": 6})),
        ("cy-returns", save(4, "cy@example.org", "green"), json!({"Ok": 7})),
        // This replaces a row, and moves it in both indexes.
        ("dan-moves", save(1, "al@example.org", "white"), json!({"Ok": 8})),
        ("eve", save(5, "eve@example.org", "blue"), json!({"Ok": 9})),
    ]
}
