//! A shop with idempotency keys and two named outboxes, in each form of state. Its types and requests
//! describe the fixtures `plain`, `tables` and `shards` from `fifth-` on, so they can only grow.

use std::{future::ready, time::Duration};

use actix_web::{
    App,
    test::{TestRequest, call_service, init_service, read_body},
    web::{self, Bytes, Json, ServiceConfig},
};
use futures_util::future::LocalBoxFuture;
use raft_actor::shards::shard_of;
use raft_service::{
    ClusterTime, FeedEvent, IdempotencyKey, NamedOutbox, Outbox, Position, Queries, Service, Settings,
    Sharded, ShardedService, StateMachine, StateMachineError, outbox,
    store::{
        self, AnyTable, OutboxTable, Store, StoreQueries, StoreResult, StoreService, Table, Transaction, View,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) const SHARDS: u32 = 4;
/// The routing key of all recorded commands.
pub(crate) const ACCOUNT: &str = "ann";
pub(crate) const OUTBOXES: [&str; 2] = ["charges", "mails"];
/// The recorder declares the first capacity, and sets the second one with a command.
pub(crate) const STORED_CAPACITIES: [usize; 2] = [20, 30];

/// The tests act as a later build, which declares another capacity and has no panic.
const IS_RECORDER: bool = !cfg!(test);
const DECLARED_CAPACITY: usize = if IS_RECORDER { STORED_CAPACITIES[0] } else { 50 };

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Action {
    Buy(String),
    EraseReceipt(String),
    ResizeMails(usize),
    /// Since 0.1.5. Its output is retryable in the recorder.
    Reserve,
    /// Since 0.1.6. Unlike a field of the type `f64`, a `Value` tells 2.0 from 2.
    Note(Value),
}

/// Begins with the account.
type Command = (String, Action);

/// The number and the item of a purchase.
type Receipt = Option<(usize, String)>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) items: Vec<String>,
    pub(crate) room: [usize; 2],
    pub(crate) note: Option<Value>,
}

fn panic_on_poison(item: &str) {
    assert!(!(item.starts_with("poison") && IS_RECORDER), "a deliberate panic");
}

fn reserve() -> Receipt {
    IS_RECORDER.then(|| (0, "later".to_owned()))
}

fn is_retryable(receipt: &Receipt) -> bool {
    IS_RECORDER && *receipt == reserve()
}

fn erased_receipts((_, action): &Command) -> Option<impl Fn(&Receipt) -> bool> {
    let Action::EraseReceipt(item) = action else { return None };
    Some(move |receipt: &Receipt| receipt.as_ref().is_some_and(|it| it.1 == *item))
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Plain {
    items: Vec<String>,
    charges: Outbox<String>,
    mails: Outbox<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<Value>,
}

impl Default for Plain {
    fn default() -> Plain {
        let [charges, mails] = [DECLARED_CAPACITY; 2].map(Outbox::new);
        Plain { items: Vec::new(), charges, mails, note: None }
    }
}

impl StateMachine for Plain {
    type Command = Command;
    type Output = Receipt;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("charges" => charges), outbox!("mails" => mails)];

    fn apply(&mut self, at: Position, (_, action): Command) -> Receipt {
        match action {
            Action::Buy(item) => {
                panic_on_poison(&item);
                self.items.push(item.clone());
                self.charges.push(at, item.clone()).unwrap();
                self.mails.push(at, item.clone()).unwrap();
                return Some((self.items.len(), item));
            }
            Action::ResizeMails(capacity) => self.mails.set_capacity(capacity),
            Action::Reserve => return reserve(),
            Action::Note(note) => self.note = Some(note),
            Action::EraseReceipt(_) => {}
        }
        None
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Receipt) -> bool> {
        erased_receipts(command)
    }

    fn is_retryable(receipt: &Receipt) -> bool {
        is_retryable(receipt)
    }
}

impl Queries for Plain {
    type Query = String;
    type Answer = Summary;

    fn answer(&self, _: String) -> Summary {
        let room = [self.charges.room(), self.mails.room()];
        Summary { items: self.items.clone(), room, note: self.note.clone() }
    }
}

impl Sharded for Plain {
    fn command_key((account, _): &Command) -> Option<impl AsRef<[u8]>> {
        Some(account)
    }

    fn query_key(account: &String) -> Option<impl AsRef<[u8]>> {
        Some(account)
    }
}

struct Tables;

const ITEMS: Table<u64, String> = Table::new("items");
const NOTES: Table<u64, Value> = Table::new("notes");
const CHARGES: OutboxTable<String> = OutboxTable::named("charges", DECLARED_CAPACITY as u64);
const MAILS: OutboxTable<String> = OutboxTable::named("mails", DECLARED_CAPACITY as u64);

impl Store for Tables {
    type Command = Command;
    type Output = Receipt;
    const TABLES: &[&dyn AnyTable] = &[&ITEMS, &CHARGES, &MAILS, &NOTES];

    fn apply(tables: &mut Transaction, at: Position, (_, action): Command) -> StoreResult<Receipt> {
        match action {
            Action::Buy(item) => {
                panic_on_poison(&item);
                let number = tables.range(ITEMS, ..)?.count() + 1;
                tables.insert(ITEMS, &(number as u64), &item)?;
                tables.enqueue(CHARGES, at, &item)?.unwrap();
                tables.enqueue(MAILS, at, &item)?.unwrap();
                return Ok(Some((number, item)));
            }
            Action::ResizeMails(capacity) => tables.set_capacity(MAILS, capacity as u64)?,
            Action::Reserve => return Ok(reserve()),
            Action::Note(note) => tables.insert(NOTES, &0, &note)?,
            Action::EraseReceipt(_) => {}
        }
        Ok(None)
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Receipt) -> bool> {
        erased_receipts(command)
    }

    fn is_retryable(receipt: &Receipt) -> bool {
        is_retryable(receipt)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl StoreQueries for Tables {
    type Query = String;
    type Answer = Summary;

    fn answer(tables: &View, _: ClusterTime, _: String) -> StoreResult<Summary> {
        let items = tables.range(ITEMS, ..)?.map(|row| Ok(row?.1)).collect::<StoreResult<_>>()?;
        let room = [tables.room(CHARGES)? as usize, tables.room(MAILS)? as usize];
        Ok(Summary { items, room, note: tables.get(NOTES, &0)? })
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Form {
    Plain,
    Tables,
    Shards,
}

impl Form {
    pub(crate) fn run_offline(self, arguments: &[&str]) {
        self.try_offline(arguments).unwrap();
    }

    pub(crate) fn try_offline(self, arguments: &[&str]) -> Result<String, StateMachineError> {
        let out = &mut Vec::new();
        match self {
            Form::Plain => Service::builder(Plain::default()).run_offline(arguments, out),
            Form::Tables => store::builder::<Tables>().run_offline(arguments, out),
            Form::Shards => ShardedService::<Plain>::builder().run_offline(arguments, out),
        }
    }
}

/// A single node. Requests reach its routes without a socket.
pub(crate) struct Shop {
    form: Form,
    routes: Box<dyn Fn(&mut ServiceConfig)>,
    pub(crate) shutdown: LocalBoxFuture<'static, ()>,
}

impl Shop {
    /// `receive` gets each event with the index of its outbox.
    pub(crate) async fn start<R>(form: Form, mut settings: Settings, receive: R) -> Shop
    where
        R: Fn(usize, FeedEvent<String>) -> Result<(), StateMachineError> + Clone + Send + Sync + 'static,
    {
        // The handles have the same methods, but no common trait.
        macro_rules! shop {
            ($raft:expr, $handle:ty, $nodes:ident) => {{
                let raft: $handle = $raft.with_client_routes().with_queries();
                for (outbox, name) in OUTBOXES.into_iter().enumerate() {
                    let receive = receive.clone();
                    raft.deliver_outbox(name, move |event| ready(receive(outbox, event)));
                }
                let buy = |raft: $handle, key: IdempotencyKey, command: Json<Command>| async move {
                    raft.write_once(key, "user", command.0).await.map(Json)
                };
                if IS_RECORDER {
                    // Only the server saves scheduled backups and the log archive.
                    actix_web::rt::spawn(raft.clone().serve(|_| {}));
                }
                let routes = raft.routes();
                Shop {
                    form,
                    routes: Box::new(move |app| routes.clone()(app.route("/buy", web::post().to(buy)))),
                    shutdown: Box::pin(async move { _ = raft.$nodes().shutdown().await }),
                }
            }};
        }
        // Keys expire in cluster time, which stands still in a fixture.
        settings.raft.idempotency_key_lifetime = Some(Duration::from_hours(24));
        match form {
            Form::Plain => {
                let builder = Service::builder(Plain::default()).settings(settings);
                shop!(builder.start().await.unwrap(), Service<Plain>, node)
            }
            Form::Tables => {
                let builder = store::builder::<Tables>().settings(settings);
                shop!(builder.start().await.unwrap(), StoreService<Tables>, node)
            }
            Form::Shards => {
                let builder = ShardedService::<Plain>::builder().shards(SHARDS).initial_groups(2);
                shop!(builder.settings(settings).start().await.unwrap(), ShardedService<Plain>, groups)
            }
        }
    }

    pub(crate) async fn send(&self, request: TestRequest) -> (u16, Bytes) {
        let app = init_service(App::new().configure(&self.routes)).await;
        let response = call_service(&app, request.to_request()).await;
        (response.status().as_u16(), read_body(response).await)
    }

    /// Returns the body of a success, or the status of a failure.
    pub(crate) async fn post(&self, path: &str, headers: &[(&str, &str)], body: Value) -> Result<Value, u16> {
        let request = TestRequest::post().uri(path).set_json(body);
        match self.send(headers.iter().copied().fold(request, TestRequest::insert_header)).await {
            (200, body) => Ok(serde_json::from_slice(&body).unwrap()),
            (status, body) => {
                println!("{path} {headers:?}: {body:?}");
                Err(status)
            }
        }
    }

    pub(crate) async fn buy(&self, path: &str, key: &str, account: &str, item: &str) -> Result<Value, u16> {
        self.post(path, &[("idempotency-key", key)], json!([account, {"Buy": item}])).await
    }

    pub(crate) async fn reserve(&self, round: usize) -> Result<Value, u16> {
        self.post("/buy", &[("idempotency-key", &format!("reserve-{round}"))], json!([ACCOUNT, "Reserve"]))
            .await
    }

    pub(crate) async fn buy_in_session(
        &self,
        session: &str,
        sequence: usize,
        item: &str,
    ) -> Result<Value, u16> {
        let (sequence, shard) = (sequence.to_string(), shard_of(ACCOUNT.as_bytes(), SHARDS).0.to_string());
        let mut headers = vec![("raft-session", session), ("raft-sequence", &sequence)];
        headers.extend((self.form == Form::Shards).then_some(("raft-shard", &*shard)));
        self.post("/raft/v1/write", &headers, json!([ACCOUNT, {"Buy": item}])).await
    }

    /// Returns the first summary for which `holds` is true.
    pub(crate) async fn wait_for(&self, holds: impl Fn(&Summary) -> bool) -> Summary {
        let began = Instant::now();
        loop {
            let response = self.post("/raft/v1/query", &[], json!(ACCOUNT)).await;
            match response.map(|body| serde_json::from_value(body).unwrap()) {
                Ok(summary) if holds(&summary) => return summary,
                other => assert!(began.elapsed() < TIMEOUT, "{other:?}"),
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Returns the path, the item and the stored result of each purchase in a round. The item is also the key.
pub(crate) fn purchases(round: usize) -> [(&'static str, String, Result<Value, u16>); 4] {
    let [poison, tea, pot, erased] = ["poison", "tea", "pot", "erased"].map(|it| format!("{it}-{round}"));
    [
        ("/buy", poison, Err(400)),
        ("/buy", tea.clone(), Ok(json!([3 * round - 2, tea]))),
        ("/raft/v1/write", pot.clone(), Ok(json!([3 * round - 1, pot]))),
        ("/buy", erased, Err(410)),
    ]
}

/// Returns how many events each outbox has delivered after a round. A round adds three to each.
pub(crate) fn delivered(round: usize) -> [usize; 2] {
    [2 * round, round]
}
