//! The tables of the metering service.

use std::time::Duration;

use raft_service::{
    ClusterTime, Position,
    store::{
        self, AnyTable, FeedTable, Index, OutboxTable, Schedule, Store, StoreQueries, StoreResult, Table,
        Transaction, View,
    },
};

use crate::metering::{Account, Command, Latest, Output, Queue, Report, Usage};

/// The tenant, and the number of its event.
type Key = (String, u64);

store::tables! {
    const ACCOUNTS: Table<String, Account> = Table::new("accounts");
    const EVENTS: Table<Key, Usage> = Table::new("events");
    const BY_KIND: Index<Key, Usage, (String, String)> =
        EVENTS.partial_index("kinds", |(tenant, _), row| Some((tenant.clone(), row.kind.clone()?)));
    const BY_SUBJECT: Index<Key, Usage, String> =
        EVENTS.partial_index("subjects", |_, row| row.kind.is_some().then(|| row.subject.clone()));
    const BY_WORD: Index<Key, Usage, String> = EVENTS.multi_index("words", |_, row| {
        row.subject.split(' ').skip(1).map(str::to_owned).collect()
    });
    const REMINDERS: Schedule<u64> =
        Schedule::new("reminders", |tables, _, key| tables.insert(REMINDED, &key, &()));
    const REMINDED: Table<u64, ()> = Table::new("reminded");
    const IDLE: Schedule<String> = Schedule::new("idle", |_, _, _| Ok(()));
    const LIVE: FeedTable<Usage> = FeedTable::new("live", 100_000);
    const BILLING: OutboxTable<Usage> = OutboxTable::named("billing", 100_000);
}

const PAGE_ROWS: usize = 20;

pub struct Metering;

impl Store for Metering {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = TABLES;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
        match command {
            Command::Record(report) => record(tables, at, report),
            Command::Erase { tenant } => erase(tables, tenant),
            Command::Remind { mut keys, seconds } => {
                let date = tables.now() + Duration::from_secs(seconds);
                keys.try_for_each(|key| tables.schedule(REMINDERS, &key, date))?;
                Ok(Account { tenant: String::new(), events: 0, quantity: 0 })
            }
            Command::Panic => panic!("the benchmark needs a command that fails"),
        }
    }

    fn is_refusal(_: &Output) -> bool {
        false
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Output) -> bool> {
        let Command::Erase { tenant } = command else { return None };
        Some(move |output: &Output| output.tenant == *tenant && output.events > 0)
    }
}

impl StoreQueries for Metering {
    type Query = Latest;
    type Answer = Vec<Usage>;

    fn answer(tables: &View, _: ClusterTime, query: Latest) -> StoreResult<Vec<Usage>> {
        latest(tables, &query)
    }
}

fn record(tables: &mut Transaction, at: Position, report: Report) -> StoreResult<Output> {
    let Report { tenant, retention, queue, events, reminds } = report;
    if reminds {
        tables.schedule(IDLE, &tenant, tables.now() + Duration::from_secs(86_400))?;
    }
    let account = tables.get(ACCOUNTS, &tenant)?;
    let mut account = account.unwrap_or_else(|| Account { tenant: tenant.clone(), events: 0, quantity: 0 });
    match (queue, events.last()) {
        (Some(Queue::Feed), Some(event)) => _ = tables.publish(LIVE, at, event)?,
        (Some(Queue::Outbox), Some(event)) => _ = tables.enqueue(BILLING, at, event)??,
        _ => {}
    }
    for event in events {
        tables.create(EVENTS, &(tenant.clone(), account.events), &event)?;
        if let Some(expired) = account.events.checked_sub(retention) {
            tables.remove(EVENTS, &(tenant.clone(), expired))?;
        }
        account.events += 1;
        account.quantity += event.quantity;
    }
    tables.insert(ACCOUNTS, &tenant, &account)?;
    Ok(account)
}

fn erase(tables: &mut Transaction, tenant: String) -> StoreResult<Output> {
    let keys: Vec<Key> = tables.scan(EVENTS).prefix(&tenant).keys()?.collect::<StoreResult<_>>()?;
    keys.iter().try_for_each(|key| tables.remove(EVENTS, key).map(drop))?;
    tables.remove(ACCOUNTS, &tenant)?;
    Ok(Account { tenant, events: 0, quantity: 0 })
}

pub fn latest(tables: &View, Latest { tenant, kind }: &Latest) -> StoreResult<Vec<Usage>> {
    let page = match kind {
        None => tables.scan(EVENTS).prefix(tenant).rev().page(None, PAGE_ROWS)?,
        Some(kind) => tables.index(BY_KIND)??.prefix(tenant).prefix(kind).rev().page(None, PAGE_ROWS)?,
    };
    Ok(page.rows.into_iter().map(|(_, row)| row).collect())
}
