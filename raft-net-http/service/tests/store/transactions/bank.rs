//! A store in which each command first changes a row, a sequence and a feed, and a cluster of it.

use std::{
    error::Error,
    time::{SystemTime, UNIX_EPOCH},
};

use raft_service::{
    ClusterTime, Login, Position, Settings,
    store::{
        self, AnyTable, FeedTable, Index, OutboxTable, Sequence, Store, StoreResult, StoreService, Table,
        Transaction, View,
    },
};
use serde::{Deserialize, Serialize};

use crate::support::{Response, connect, exchange, patient, slow_elections};

store::tables! {
    const DEBITS: Table<String, u64> = Table::new("debits");
    const NAMES: Table<u64, String> = Table::new("names");
    const BY_NAME: Index<u64, String, String> = NAMES.index("by_name", |_, name| name.clone()).unique();
    const DRAWS: Table<u64, (u64, u64)> = Table::new("draws");
    const BLOBS: Table<u64, String> = Table::new("blobs");
    const TIMER: Table<(), ClusterTime> = Table::new("timer");
    const BUG: Table<(), Bug> = Table::new("bug");
    const IDS: Sequence = Sequence::new("ids");
    const NEWS: FeedTable<u64> = FeedTable::new("news", 10);
    const MAIL: OutboxTable<u64> = OutboxTable::new("mail", 1);
}

const UNLISTED: Table<(), ()> = Table::new("unlisted");

/// What a command does after its debit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Then {
    Succeed,
    Refuse,
    /// Refuses until a command has registered a name.
    Postpone,
    Break(Bug),
    Register(u64, String),
    Rename(u64, String),
    /// After a duplicate, it continues, and registers the cause under the id 0.
    TryRegister(u64, String),
    Mail,
    Acknowledge,
    /// Writes this number of rows with 10,000 bytes each.
    Fill(u64),
    /// Stores a random number and the time of day.
    Draw,
    /// Makes `fire` due, and gives it this bug.
    SetTimer(Option<Bug>),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Bug {
    Error,
    Panic,
}

impl Bug {
    fn strike(self, tables: &View) -> StoreResult<()> {
        assert!(self != Bug::Panic, "a secret");
        tables.get(UNLISTED, &()).map(drop)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Output {
    /// The number of the user's debits.
    Debited(u64),
    Drawn(u64),
    Refused,
    Later,
}

pub(super) struct Bank<const LOGS_ROWS: bool = true>;

impl<const LOGS_ROWS: bool> Store for Bank<LOGS_ROWS> {
    type Command = (String, Then);
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = TABLES;
    const LOGS_ROWS: bool = LOGS_ROWS;

    fn apply(tables: &mut Transaction, at: Position, (user, then): (String, Then)) -> StoreResult<Output> {
        let debits: u64 = debit(tables, &user)?;
        let id: u64 = tables.next_id(IDS)?;
        tables.publish(NEWS, at, &id)?;
        match then {
            Then::Refuse => return Ok(Output::Refused),
            Then::Postpone if tables.scan(NAMES).first()?.is_none() => return Ok(Output::Later),
            Then::Succeed | Then::Postpone => {}
            Then::Break(bug) => bug.strike(tables)?,
            Then::Register(id, name) => tables.create(NAMES, &id, &name)?,
            Then::Rename(id, name) => tables.insert(NAMES, &id, &name)?,
            Then::TryRegister(id, name) => match tables.create(NAMES, &id, &name) {
                Err(error) if error.is_duplicate() => {
                    tables.insert(NAMES, &0, &error.index().unwrap_or("key").to_owned())?
                }
                result => result?,
            },
            Then::Mail => _ = tables.enqueue(MAIL, at, &id)??,
            Then::Acknowledge => tables.acknowledge(MAIL, u64::MAX)?,
            Then::Fill(rows) => {
                (0..rows).try_for_each(|row| tables.insert(BLOBS, &row, &"x".repeat(10_000)))?
            }
            Then::Draw => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
                // Numbers of this size always have the same length.
                let number: u64 = fastrand::u64(1 << 40..1 << 50);
                tables.create(DRAWS, &id, &(number, now.as_nanos() as u64))?;
                return Ok(Output::Drawn(number));
            }
            Then::SetTimer(bug) => {
                tables.insert(TIMER, &(), &at.time)?;
                match bug {
                    Some(bug) => tables.insert(BUG, &(), &bug)?,
                    None => _ = tables.remove(BUG, &())?,
                }
            }
        }
        Ok(Output::Debited(debits))
    }

    fn is_refusal(output: &Output) -> bool {
        *output == Output::Refused
    }

    fn is_retryable(output: &Output) -> bool {
        *output == Output::Later
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        tables.get(TIMER, &())
    }

    fn fire(tables: &mut Transaction, _: Position) -> StoreResult<()> {
        debit(tables, "timer")?;
        tables.remove(TIMER, &())?;
        tables.get(BUG, &())?.map_or(Ok(()), |bug| bug.strike(tables))
    }
}

fn debit(tables: &mut Transaction, user: &str) -> StoreResult<u64> {
    let debits: u64 = tables.get(DEBITS, user)?.unwrap_or(0) + 1;
    tables.insert(DEBITS, user, &debits).map(|()| debits)
}

/// All that a command can change.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Contents {
    pub(super) debits: Vec<(String, u64)>,
    pub(super) names: Vec<(u64, String)>,
    pub(super) draws: Vec<(u64, (u64, u64))>,
    indexed: Vec<String>,
    blobs: usize,
    last_events: [u64; 2],
}

impl Contents {
    pub(super) fn of(tables: &View) -> Contents {
        let read = || -> StoreResult<Contents> {
            Ok(Contents {
                debits: tables.range(DEBITS, ..)?.collect::<StoreResult<_>>()?,
                names: tables.range(NAMES, ..)?.collect::<StoreResult<_>>()?,
                draws: tables.range(DRAWS, ..)?.collect::<StoreResult<_>>()?,
                indexed: tables.index(BY_NAME)??.keys()?.collect::<StoreResult<_>>()?,
                blobs: tables.range(BLOBS, ..)?.count(),
                last_events: [tables.last_event_number(NEWS)?, tables.last_event_number(MAIL)?],
            })
        };
        read().unwrap()
    }

    pub(super) fn debits_of(&self, user: &str) -> u64 {
        self.debits.iter().find(|(name, _)| name == user).map_or(0, |(_, debits)| *debits)
    }
}

/// Serves a store whose commands name their user. The token is that name.
pub(super) async fn serve<S, R>(settings: Settings) -> Result<StoreService<S>, Box<dyn Error>>
where
    S: Store<Command = (String, R)>,
    R: Serialize + serde::de::DeserializeOwned + 'static,
{
    let raft = store::builder::<S>().settings(patient(slow_elections(settings))).start().await?;
    let login = Login::new(async |headers| Ok(headers.bearer()?.to_owned()));
    let server = raft.clone().with_write_requests(|user: String, request: R| Ok((user, request)));
    tokio::spawn(server.with_login(login).serve(|_| {}));
    Ok(raft)
}

/// Sends a write of the user `ada`.
pub(super) fn write<S: Store>(raft: &StoreService<S>, key: &str, request: &impl Serialize) -> Response {
    let key: String = format!("idempotency-key: {key}");
    let headers = ["authorization: Bearer ada", "content-type: application/json", &key];
    let body: String = serde_json::to_string(request).unwrap();
    exchange(connect(&raft.settings().address), "POST /raft/v1/write", &headers, &body)
}

/// Returns the health of the cluster, with its alarms and notices.
pub(super) fn health<S: Store>(raft: &StoreService<S>) -> Response {
    exchange(connect(&raft.settings().address), "GET /raft/v1/cluster", &[], "")
}
