//! Tables, a feed, an outbox and a deadline, in a plain state and in the store on disk. The types describe
//! `fourth-queues.txt` and `fourth-tables.txt`, so they never change.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use raft_actor::{
    ClusterId,
    sessions::{SessionCommand, SessionId, SessionOutput},
};
use raft_service::{
    ClusterTime, Feed, FeedEvent, FeedView, Outbox, Position, Queries, Service, ServiceBuilder, StateMachine,
    StateMachineError,
    store::{
        self, AnyTable, FeedTable, OutboxTable, Store, StoreQueries, StoreResult, Table, Transaction, View,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::{sync::mpsc, time::timeout};

use super::{fixture, orders, unpack};

const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Set { key: String, value: String },
    Add { key: String },
    Order { key: String, text: String },
    Remind { key: String, after_ms: u64 },
    Delivered(u64),
}

type Output = Result<String, String>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Event {
    key: String,
    text: String,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Profile {
    owner: String,
    #[serde(flatten)]
    labels: BTreeMap<String, String>,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Plan {
    Trial,
}

fn plus_one(sum: Option<&String>) -> String {
    sum.map_or(1, |sum| sum.parse::<u64>().unwrap() + 1).to_string()
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Plain {
    map: BTreeMap<String, String>,
    profiles: BTreeMap<String, Profile>,
    plans: BTreeMap<String, Plan>,
    reminders: BTreeSet<(ClusterTime, String)>,
    feed: Feed<Event>,
    outbox: Outbox<Event>,
}

impl StateMachine for Plain {
    type Command = Command;
    type Output = Output;

    fn apply(&mut self, at: Position, command: Command) -> Output {
        match command {
            Command::Set { key, value } => {
                self.map.insert(key.clone(), value.clone());
                self.feed.push(at, Event { key, text: value });
            }
            Command::Add { key } => {
                self.map.insert(key.clone(), plus_one(self.map.get(&key)));
                return Ok(self.map[&key].clone());
            }
            Command::Order { key, text } => assert!(self.outbox.push(at, Event { key, text }).is_ok()),
            Command::Remind { key, after_ms } => {
                self.reminders.insert((at.time.after(Duration::from_millis(after_ms)), key));
            }
            Command::Delivered(number) => self.outbox.acknowledge(number),
        }
        Ok(String::new())
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.feed.view())
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        Some(self.outbox.view())
    }
}

impl Queries for Plain {
    type Query = ();
    type Answer = Value;

    fn answer(&self, (): ()) -> Value {
        json!([Vec::from_iter(&self.map), [self.profiles["p"], self.plans["p"]], self.reminders.first()])
    }
}

struct Tables;

const MAP: Table<String, String> = Table::new("map");
const PROFILES: Table<String, Profile> = Table::new("profiles");
const PLANS: Table<String, Plan> = Table::new("plans");
const REMINDERS: Table<(ClusterTime, String), ()> = Table::new("reminders");
const FEED: FeedTable<Event> = FeedTable::new("feed", 100);
const OUTBOX: OutboxTable<Event> = OutboxTable::new("outbox", 100);

impl Store for Tables {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = &[&MAP, &PROFILES, &REMINDERS, &PLANS, &FEED, &OUTBOX];

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
        match command {
            Command::Set { key, value } => {
                tables.insert(MAP, &key, &value)?;
                tables.publish(FEED, at, &Event { key, text: value })?;
            }
            Command::Add { key } => {
                let sum = plus_one(tables.get(MAP, &key)?.as_ref());
                return tables.insert(MAP, &key, &sum).map(|()| Ok(sum));
            }
            Command::Order { key, text } => {
                assert!(tables.enqueue(OUTBOX, at, &Event { key, text })?.is_ok())
            }
            Command::Remind { key, after_ms } => {
                tables.insert(REMINDERS, &(at.time.after(Duration::from_millis(after_ms)), key), &())?;
            }
            Command::Delivered(number) => tables.acknowledge(OUTBOX, number)?,
        }
        Ok(Ok(String::new()))
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl StoreQueries for Tables {
    type Query = ();
    type Answer = Value;

    fn answer(tables: &View, _: ClusterTime, (): ()) -> StoreResult<Value> {
        let map = tables.range(MAP, ..)?.collect::<StoreResult<Vec<_>>>()?;
        let reminder = tables.range(REMINDERS, ..)?.next().transpose()?.map(|row| row.0);
        Ok(json!([map, [tables.get(PROFILES, "p")?, tables.get(PLANS, "p")?], reminder]))
    }
}

/// Opens the data directory of a fixture. Then restores its backup, and one that has been exported.
async fn check<S: 'static, M>(name: &str, builder: fn() -> ServiceBuilder<S, M>)
where
    M: Queries<Command = Command, Output = Output, Query = (), Answer = Value>,
{
    let files = fixture(name);
    let root = unpack(&files);
    let expected: Value = serde_json::from_slice(&files["/expected.json"]).unwrap();
    let [data, backup, export, imported] =
        ["data", "backup", "export", "imported"].map(|name| root.path().join(name).display().to_string());
    for arguments in [
        &["export", &backup, "--out", &export][..],
        &["import", &export, "--out", &imported],
        &["replay", &data],
    ] {
        builder().run_offline(arguments, &mut Vec::new()).unwrap();
    }
    for (directory, restore) in [("data", None), ("restored", Some(backup)), ("exported", Some(imported))] {
        let expected = &expected[if restore.is_some() { "restored" } else { "data" }];
        let mut settings = orders::settings(&root.path().join(directory));
        if let Some(backup) = restore {
            (settings.restore, settings.cluster_id) = (Some(backup.into()), ClusterId(2));
        }
        let service = builder().settings(settings).start().await.unwrap();
        let state = service.node().read(|state| state.answer(())).await.unwrap();
        assert_eq!((&state[0], &state[1]), (&expected["answers"][0], &expected["answers"][1]));
        assert_eq!(state[2][1], "later");

        // The feed has dropped the first two of these events.
        let events = expected["feed"].as_array().unwrap();
        let mut feed = service.follow::<Event>(events[1][1].as_str().unwrap().parse().ok()).await.unwrap();
        for event in &events[2..] {
            let found = timeout(TIMEOUT, feed.next()).await.unwrap().unwrap();
            assert_eq!(json!(["message", found.number.to_string(), found.value]), *event);
        }

        let (sender, mut delivered) = mpsc::unbounded_channel();
        service.deliver("webhook", Command::Delivered, move |event: FeedEvent<Event>| {
            let sent = sender.send(json!([event.idempotency_key(), event.value]));
            async { sent.map_err(StateMachineError::from) }
        });
        let session = SessionId(expected["session"].to_string().replace('"', "").parse().unwrap());
        for (sequence, event) in (1..).zip(expected["waiting"].as_array().unwrap()) {
            assert_eq!(timeout(TIMEOUT, delivered.recv()).await.unwrap().as_ref(), Some(event));
            // The session has one write for each of these events.
            let command = Command::Add { key: "sum".to_owned() };
            let retry = SessionCommand::InSession { session, sequence, lowest_awaited: 1, command };
            assert_eq!(
                service.node().write(retry).await,
                Ok(SessionOutput::Output(Ok(sequence.to_string())))
            );
        }
        service.node().shutdown().await;
    }
}

#[actix_web::test]
async fn a_plain_state_opens_with_its_feed_and_its_outbox() {
    check("fourth-queues", || {
        let (map, profiles, plans, reminders) = Default::default();
        let state = Plain { map, profiles, plans, reminders, feed: Feed::new(100), outbox: Outbox::new(100) };
        Service::builder(state)
    })
    .await;
}

#[actix_web::test]
async fn the_store_on_disk_opens_with_its_tables_its_feed_and_its_outbox() {
    check("fourth-tables", store::builder::<Tables>).await;
}
