//! A shop in a store on disk, and the ways to run it.

mod builds;
mod corrections;
mod counters;
mod cursors;
mod damage;
mod deadlines;
mod failures;
mod guide;
mod indexes;
mod key_shapes;
mod mixed;
mod operators;
mod queues;
mod reads;
mod releases;
mod replicas;
mod tables;
mod transactions;
mod upgrade;

use std::{collections::HashSet, error::Error, fs::File, path::Path, time::Duration};

use raft_service::{
    ClusterTime, Consistency, Position, Settings,
    raft_actor::ClusterId,
    store::{
        self, AnyTable, FeedTable, OutboxTable, Store, StoreQueries, StoreResult, StoreService, Table,
        Transaction, View,
    },
};
use serde::{Deserialize, Serialize};

use crate::support::{TIMEOUT, patient, settings};

const ITEMS: Table<String, Item> = Table::new("items");
const EXPIRY: Table<(ClusterTime, String), ()> = Table::new("expiry");
const MARKS: Table<(Vec<u8>, i16), ()> = Table::new("marks");
const FLOOR: Table<(), u64> = Table::new("floor");
const COUNTS: FeedTable<u64> = FeedTable::new("counts", 3);
const MAIL: OutboxTable<String> = OutboxTable::new("mail", 2);

const DATABASE: &str = "store/state.redb";

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Item {
    count: u64,
    /// Each node encodes these in another order.
    tags: HashSet<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
    Tag(String, String),
    Expire(String, u64),
    Mark(Vec<u8>, i16),
    Mail(String),
    Delivered(u64),
}

fn add(name: &str) -> Command {
    Command::Add(name.to_owned())
}

struct Shop;

impl Store for Shop {
    type Command = Command;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&ITEMS, &EXPIRY, &MARKS, &FLOOR, &COUNTS, &MAIL];
    const CACHE_BYTES: usize = 128 << 10;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<u64> {
        match command {
            Command::Add(name) => {
                // Ignores errors on purpose.
                let mut item = tables.get(ITEMS, &name).ok().flatten().unwrap_or_default();
                item.count += 1;
                let _ = (tables.insert(ITEMS, &name, &item), tables.publish(COUNTS, at, &item.count));
                return Ok(item.count);
            }
            Command::Tag(name, tag) => {
                let mut item = tables.get(ITEMS, &name)?.unwrap_or_default();
                item.tags.insert(tag);
                tables.insert(ITEMS, &name, &item)?;
            }
            Command::Expire(name, millis) => {
                tables.insert(EXPIRY, &(ClusterTime(at.time.0 + millis), name), &())?
            }
            Command::Mark(bytes, number) => tables.insert(MARKS, &(bytes, number), &())?,
            Command::Mail(text) => return Ok(tables.enqueue(MAIL, at, &text)?.unwrap_or(0)),
            Command::Delivered(number) => tables.acknowledge(MAIL, number)?,
        }
        Ok(0)
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        Ok(tables.range(EXPIRY, ..)?.next().transpose()?.map(|((time, _), ())| time))
    }

    fn fire(tables: &mut Transaction, at: Position) -> StoreResult<()> {
        let end = (at.time.after(Duration::from_millis(1)), String::new());
        let due: Vec<_> = tables.range(EXPIRY, ..end)?.collect::<StoreResult<_>>()?;
        for (key, ()) in due {
            tables.remove(ITEMS, &key.1)?;
            tables.remove(EXPIRY, &key)?;
        }
        Ok(())
    }

    fn raise_counters(tables: &mut Transaction, floor: u64) -> StoreResult<()> {
        tables.insert(FLOOR, &(), &floor)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl StoreQueries for Shop {
    type Query = String;
    type Answer = u64;

    fn answer(tables: &View, _: ClusterTime, name: String) -> StoreResult<u64> {
        // Ignores errors on purpose.
        Ok(tables.get(ITEMS, &name).ok().flatten().unwrap_or_default().count)
    }
}

async fn start<S: Store>(mut settings: Settings) -> Result<StoreService<S>, Box<dyn Error>> {
    settings.raft.trailing_entries = 0;
    store::builder::<S>().settings(patient(settings)).start().await
}

async fn serve(settings: Settings) -> Result<StoreService<Shop>, Box<dyn Error>> {
    let raft = start::<Shop>(settings).await?.with_queries();
    tokio::spawn(raft.clone().with_client_routes().serve(|_| {}));
    Ok(raft)
}

/// Starts a cluster of one, which does not listen.
async fn alone<S: Store>(data: &Path) -> Result<StoreService<S>, Box<dyn Error>> {
    start(settings(data, &[("address", "127.0.0.1:7001")])).await
}

async fn restored<S: Store>(data: &Path, backup: &Path) -> Result<StoreService<S>, Box<dyn Error>> {
    start(settings(data, &[("address", "127.0.0.1:7001"), ("restore", backup.to_str().unwrap())])).await
}

async fn back_up<S: Store>(raft: &StoreService<S>, file: &Path) {
    let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
    backup.write_to(ClusterId(7), &mut File::create(file).unwrap()).unwrap();
}

async fn until(raft: &StoreService<Shop>, holds: impl Fn(&View) -> bool + Send + 'static) {
    let waiting = raft.wait_for(move |tables| holds(tables).then_some(()));
    tokio::time::timeout(TIMEOUT, waiting).await.unwrap().unwrap();
}

fn count(tables: &View, name: &str) -> u64 {
    tables.get(ITEMS, name).unwrap().unwrap_or_default().count
}

async fn compact(raft: &StoreService<Shop>) {
    raft.read(|_| ()).await.unwrap();
    let last = raft.node().snapshot().await.unwrap().last.index;
    let compacted = async {
        while raft.node().status().await.first_index < last {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, compacted).await.unwrap();
}
