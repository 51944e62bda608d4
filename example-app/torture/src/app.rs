//! The test application. Each increment appears in the feed, and after a deadline in two outboxes.

pub(crate) mod chain;
mod memory;
mod stored;

use std::{env, process::ExitCode, time::Duration};

use clap::ValueEnum;
use raft_service::{
    Error, EventStream, FeedEvent, LastEventId, Login, Queries, Service, ShardedService, StateMachineError,
    store, web,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

pub(crate) use self::memory::Memory;
use self::stored::Stored;

/// The command line belongs to the node's settings, so these are environment variables.
pub const FORM_VARIABLE: &str = "TEST_APP_FORM";
pub const WEBHOOK_VARIABLE: &str = "TEST_APP_WEBHOOK";
pub(crate) const LOGIN_VARIABLE: &str = "TEST_APP_LOGIN";
pub(crate) const BUILD_VARIABLE: &str = "TEST_APP_BUILD";
/// Lets a store extend its [`chain`]. Without it, `apply` is deterministic, as an upgrade from 0.2.0 needs.
pub(crate) const CHAIN_VARIABLE: &str = "TEST_APP_CHAIN";

/// The message of the only panic that a node may log.
pub(crate) const PLANTED_BUG: &str = "the planted bug";

/// The key of the text that the torture erases. Its queries and events have that text instead of a count.
pub(crate) const NOTE_KEY: &str = "note";

/// A store answers this query with the result of [`chain::verify`].
pub(crate) const CHAIN_KEY: &str = "chain";

/// The route whose handler passes its command to a plain `write`.
pub(crate) const PLAIN_WRITE: &str = "/write";

const SHARDS: u32 = 4;
pub(crate) const DATA_GROUPS: u32 = 2;

const REMIND_AFTER: Duration = Duration::from_millis(500);

/// A reader that reconnects during the longest fault does not fall behind.
const FEED_CAPACITY: u16 = 5000;

/// A fault fills the outbox, so deadlines also meet its backpressure.
const OUTBOX_CAPACITY: u16 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Form {
    Plain,
    Cloned,
    Stored,
    Sharded,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Returns the new count.
    Increment {
        key: String,
    },
    Put {
        key: String,
        value: String,
    },
    Delivered(u64),
    /// Increments, and then panics in the builds up to this one.
    Poison {
        key: String,
        build: u32,
    },
    /// Stores a text, publishes it in the feed, and returns it.
    Note(String),
    /// Removes a text from the state, the feed and the stored outputs.
    Erase(String),
}

impl Command {
    fn erased_outputs(&self) -> Option<impl Fn(&Value) -> bool> {
        let Command::Erase(text) = self else { return None };
        Some(move |output: &Value| output.as_str() == Some(text.as_str()))
    }
}

fn panic_until(build: u32) {
    let own = env::var(BUILD_VARIABLE).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    assert!(own > build, "{PLANTED_BUG}");
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Incremented {
    pub(crate) key: String,
    pub(crate) count: u64,
}

/// An event of the feed.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Change {
    Incremented(Incremented),
    Noted(String),
}

impl Change {
    fn erase(&mut self, text: &str) {
        if let Change::Noted(note) = self
            && note.as_str() == text
        {
            note.clear();
        }
    }
}

/// Runs a node with the settings of this process.
pub async fn serve(form: Form) -> ExitCode {
    match form {
        Form::Plain => serve_one_group(Service::start(Memory::<false>::default()).await).await,
        Form::Cloned => serve_one_group(Service::start(Memory::<true>::default()).await).await,
        Form::Stored => serve_one_group(store::builder::<Stored>().start_or_exit().await).await,
        Form::Sharded => serve_shards().await,
    }
}

async fn serve_one_group<S: 'static, M: Queries<Command = Command, Output = Value>>(
    mut raft: Service<S, M>,
) -> ExitCode {
    raft.deliver("webhook", Command::Delivered, post);
    raft.deliver_outbox("audit", post);
    let events = |raft: Service<S, M>, key: web::Path<String>, after: LastEventId| async move {
        EventStream::new(raft.follow(after.number()).await, values_of(key.into_inner()))
    };
    if let Some(login) = login() {
        raft = raft.with_login(login).with_write_requests(unchanged).with_query_requests(unchanged);
    }
    let write = |raft: Service<S, M>, command: web::Json<Command>| async move {
        raft.write(command.0).await.map(web::Json)
    };
    raft.with_client_routes()
        .with_queries()
        .serve(move |app| {
            app.route("/events/{key}", web::get().to(events)).route(PLAIN_WRITE, web::post().to(write));
        })
        .await
}

async fn serve_shards() -> ExitCode {
    let mut raft =
        ShardedService::<Memory>::builder().shards(SHARDS).initial_groups(DATA_GROUPS).start_or_exit().await;
    raft.deliver("webhook", Command::Delivered, post);
    raft.deliver_outbox("audit", post);
    let events = |raft: ShardedService<Memory>, key: web::Path<String>, after: LastEventId| async move {
        EventStream::new(raft.follow(key.as_bytes(), after.number()).await, values_of(key.into_inner()))
    };
    if let Some(login) = login() {
        raft = raft.with_login(login).with_write_requests(unchanged).with_query_requests(unchanged);
    }
    let write = async |raft: ShardedService<Memory>, command: web::Json<Command>| {
        raft.write(command.0).await.map(web::Json)
    };
    raft.with_client_routes()
        .serve(move |app| {
            app.route("/events/{key}", web::get().to(events)).route(PLAIN_WRITE, web::post().to(write));
        })
        .await
}

/// A token is `USER.NUMBER`. All requests without one belong to one user.
fn login() -> Option<Login> {
    let user_of = |token: &str| token.split('.').next().unwrap_or_default().to_owned();
    env::var_os(LOGIN_VARIABLE)
        .map(|_| Login::new(async move |it| Ok(user_of(it.bearer().unwrap_or("checker")))))
}

fn unchanged<T>(_: String, request: T) -> Result<T, Error> {
    Ok(request)
}

fn values_of(key: String) -> impl Fn(FeedEvent<Change>) -> Option<Value> {
    move |event| match event.value {
        Change::Incremented(it) => (it.key == key).then_some(Value::from(it.count)),
        Change::Noted(text) => (key == NOTE_KEY).then_some(Value::from(text)),
    }
}

async fn post(event: FeedEvent<Incremented>) -> Result<(), StateMachineError> {
    let address = env::var(WEBHOOK_VARIABLE).map_err(|error| format!("{WEBHOOK_VARIABLE}: {error}"))?;
    let Incremented { key, count } = &event.value;
    let request = format!("POST /{key}/{count}/{} HTTP/1.0\r\n\r\n", event.idempotency_key());
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    match response.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(format!("the webhook has responded with {response:?}").into()),
    }
}
