//! The state in the store on disk.

use std::env;

use raft_service::{
    ClusterTime, Position,
    store::{
        AnyTable, FeedTable, Index, OutboxTable, Store, StoreQueries, StoreResult, Table, Transaction, View,
    },
};
use serde_json::{Value, json};

use super::{
    CHAIN_KEY, CHAIN_VARIABLE, Change, Command, FEED_CAPACITY, Incremented, NOTE_KEY, OUTBOX_CAPACITY,
    REMIND_AFTER,
    chain::{self, CHAIN},
    panic_until,
};

const COUNTS: Table<String, u64> = Table::new("counts");
/// The queries read it, so the checks of their results also check it.
const BY_KEY: Index<String, u64, (String, u64)> =
    COUNTS.index("by_key", |key, count| (key.clone(), *count)).unique().since(2);
const VALUES: Table<String, String> = Table::new("values");
const REMINDERS: Table<(ClusterTime, (String, u64)), ()> = Table::new("reminders");
const FEED: FeedTable<Change> = FeedTable::new("feed", FEED_CAPACITY as u64);
const OUTBOX: OutboxTable<Incremented> = OutboxTable::new("outbox", OUTBOX_CAPACITY as u64);
const AUDIT: OutboxTable<Incremented> = OutboxTable::named("audit", OUTBOX_CAPACITY as u64);

pub(super) struct Stored;

impl Store for Stored {
    type Command = Command;
    type Output = Value;
    const TABLES: &[&dyn AnyTable] = &[&COUNTS, &BY_KEY, &VALUES, &REMINDERS, &FEED, &OUTBOX, &AUDIT, &CHAIN];
    const VERSION: u32 = 2;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Value> {
        match command {
            Command::Increment { key } => {
                let count = tables.get(COUNTS, &key)?.unwrap_or(0) + 1;
                if env::var_os(CHAIN_VARIABLE).is_some() {
                    chain::extend(tables, at, &key, count - 1)?;
                }
                tables.insert(COUNTS, &key, &count)?;
                tables.insert(REMINDERS, &(at.time.after(REMIND_AFTER), (key.clone(), count)), &())?;
                tables.publish(FEED, at, &Change::Incremented(Incremented { key, count }))?;
                return Ok(Value::from(count));
            }
            Command::Put { key, value } => tables.insert(VALUES, &key, &value)?,
            Command::Delivered(number) => tables.acknowledge(OUTBOX, number)?,
            Command::Poison { key, build } => {
                Stored::apply(tables, at, Command::Increment { key })?;
                panic_until(build);
            }
            Command::Note(text) => {
                tables.insert(VALUES, NOTE_KEY, &text)?;
                tables.publish(FEED, at, &Change::Noted(text.clone()))?;
                return Ok(Value::from(text));
            }
            Command::Erase(text) => {
                tables.remove(VALUES, NOTE_KEY)?;
                tables.update_events(FEED, |event| event.erase(&text))?;
            }
        }
        Ok(Value::Null)
    }

    fn is_refusal(_: &Value) -> bool {
        false
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Value) -> bool> {
        command.erased_outputs()
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        Ok(tables.range(REMINDERS, ..)?.next().transpose()?.map(|((due, _), ())| due))
    }

    fn fire(tables: &mut Transaction, at: Position) -> StoreResult<()> {
        loop {
            let first = tables.range(REMINDERS, ..)?.next().transpose()?;
            let Some(((due, (key, count)), ())) = first else { return Ok(()) };
            if due > at.time || tables.room(OUTBOX)? == 0 || tables.room(AUDIT)? == 0 {
                return Ok(());
            }
            for outbox in [OUTBOX, AUDIT] {
                tables.enqueue(outbox, at, &Incremented { key: key.clone(), count })??;
            }
            tables.remove(REMINDERS, &(due, (key, count)))?;
        }
    }
}

impl StoreQueries for Stored {
    type Query = String;
    type Answer = Value;

    fn answer(tables: &View, _: ClusterTime, key: String) -> StoreResult<Value> {
        Ok(match key.as_str() {
            NOTE_KEY => Value::from(tables.get(VALUES, &key)?),
            CHAIN_KEY => json!(chain::verify(tables.scan(CHAIN).rows()?.collect::<StoreResult<Vec<_>>>()?)),
            // A stale entry would come first.
            _ if let Ok(scan) = tables.index(BY_KEY)? => {
                Value::from(scan.prefix(&key).keys()?.next().transpose()?.map_or(0, |(_, count)| count))
            }
            _ => Value::from(tables.get(COUNTS, &key)?.unwrap_or(0)),
        })
    }
}
