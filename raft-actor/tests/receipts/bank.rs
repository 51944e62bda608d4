//! One application in every form of state. Each value of `BUILD` gives another type, and so another build.

use std::{
    collections::HashMap,
    panic::resume_unwind,
    sync::{Arc, Mutex},
    time::Duration,
};

use raft_actor::{
    Batch, BatchStateMachine, ClusterTime, Encoding, Feed, FeedView, Position, Queries, Sharded,
    StateMachine, StateMachineError, state_machine::Records,
};
use raft_storage_file::store::{
    AnyTable, FeedTable, Store, StoreQueries, StoreResult, Table, Transaction, View,
};
use serde::{Deserialize, Serialize};

pub(super) const OLD: u8 = 0;
/// Rewords an error, adds a field, fills a list in another order, and has another initial state.
pub(super) const HARMLESS: u8 = 1;
/// Takes a fee of 10 per deposit, and doubles the interest.
pub(super) const CHANGED: u8 = 2;
/// Takes the fee from version 2 on.
pub(super) const VERSIONED: u8 = 3;
/// Panics on the poison, and in `fire`.
pub(super) const FRAGILE: u8 = 4;
/// In memory, it publishes another event, but has the same outputs.
pub(super) const QUIET: u8 = 5;

/// The upper half of the id of each deposit, by which a test finds it in the log.
pub(super) const MARK: u64 = 0x5eed_1d00 << 32;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    /// Pays 100 in.
    Deposit(u64),
    /// Always fails.
    Withdraw,
    /// Sets a deadline, which adds an interest of 1.
    Schedule,
    Poison,
}

/// The latest deposit, and the balance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Booking {
    pub(super) id: u64,
    pub(super) credited: u64,
    pub(super) balance: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Account<const BUILD: u8> {
    last: Booking,
    due: Option<ClusterTime>,
    limits: HashMap<u8, u8>,
    owners: Vec<u8>,
    #[serde(default, skip_serializing_if = "lacks_note::<BUILD>")]
    note: Option<String>,
}

fn lacks_note<const BUILD: u8>(_: &impl Sized) -> bool {
    BUILD != HARMLESS
}

impl<const BUILD: u8> From<Account<BUILD>> for Booking {
    fn from(account: Account<BUILD>) -> Booking {
        account.last
    }
}

type Output<const BUILD: u8> = Result<Account<BUILD>, String>;

impl<const BUILD: u8> Account<BUILD> {
    const VERSION: u32 = if BUILD == VERSIONED { 2 } else { 1 };

    fn apply(&mut self, at: Position, command: Command) -> Output<BUILD> {
        match command {
            Command::Deposit(id) => {
                let credited = if BUILD == CHANGED || at.version >= 2 { 90 } else { 100 };
                self.last = Booking { id: id - MARK, credited, balance: self.last.balance + credited };
                self.limits = (0..8).zip(1..).collect();
                self.owners = if BUILD == HARMLESS { vec![2, 1] } else { vec![1, 2] };
            }
            Command::Withdraw => return Err(if BUILD == HARMLESS { "no funds" } else { "too poor" }.into()),
            Command::Schedule => self.due = Some(at.time.after(Duration::from_millis(300))),
            Command::Poison => Self::panic_if_fragile(),
        }
        Ok(self.clone())
    }

    fn fire(&mut self) {
        Self::panic_if_fragile();
        self.last.balance += if BUILD == CHANGED { 2 } else { 1 };
        self.due = None;
    }

    fn panic_if_fragile() {
        if BUILD == FRAGILE {
            // Unlike `panic!`, this prints nothing.
            resume_unwind(Box::new("a bug"));
        }
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Bank<const BUILD: u8> {
    account: Account<BUILD>,
    events: Feed<Booking>,
}

impl<const BUILD: u8> Default for Bank<BUILD> {
    fn default() -> Self {
        let last = Booking { balance: u64::from(BUILD == HARMLESS), ..Booking::default() };
        Bank { account: Account { last, ..Account::default() }, events: Feed::new(50) }
    }
}

impl<const BUILD: u8> StateMachine for Bank<BUILD> {
    type Command = Command;
    type Output = Output<BUILD>;

    fn apply(&mut self, at: Position, command: Command) -> Output<BUILD> {
        let event = |it: Booking| if BUILD == QUIET { Booking { credited: 0, ..it } } else { it };
        self.account.apply(at, command).inspect(|account| _ = self.events.push(at, event(account.last)))
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.account.due
    }

    fn fire(&mut self, _: Position) {
        self.account.fire();
    }

    fn version(&self) -> u32 {
        Account::<BUILD>::VERSION
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.events.view())
    }
}

impl<const BUILD: u8> Queries for Bank<BUILD> {
    type Query = ();
    type Answer = Booking;

    fn answer(&self, (): ()) -> Booking {
        self.account.last
    }
}

impl<const BUILD: u8> Sharded for Bank<BUILD> {
    fn command_key(_: &Command) -> Option<impl AsRef<[u8]>> {
        Some("")
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("")
    }
}

/// Logs commands, like a store before its switch.
pub(super) struct Tables<const BUILD: u8>;

const EVENTS: FeedTable<Booking> = FeedTable::new("events", 50);

impl<const BUILD: u8> Tables<BUILD> {
    const ACCOUNTS: Table<u8, Account<BUILD>> = Table::new("accounts");

    fn account(tables: &View<'_>) -> StoreResult<Account<BUILD>> {
        Ok(tables.get(Self::ACCOUNTS, &0)?.unwrap_or_default())
    }
}

impl<const BUILD: u8> Store for Tables<BUILD> {
    type Command = Command;
    type Output = Output<BUILD>;
    const TABLES: &[&dyn AnyTable] = &[&Self::ACCOUNTS, &EVENTS];
    const VERSION: u32 = Account::<BUILD>::VERSION;
    const LOGS_ROWS: bool = false;

    fn apply(tables: &mut Transaction<'_>, at: Position, command: Command) -> StoreResult<Output<BUILD>> {
        let output = Self::account(tables)?.apply(at, command);
        if let Ok(account) = &output {
            tables.insert(Self::ACCOUNTS, &0, account)?;
            tables.publish(EVENTS, at, &account.last)?;
        }
        Ok(output)
    }

    fn next_deadline(tables: &View<'_>) -> StoreResult<Option<ClusterTime>> {
        Ok(Self::account(tables)?.due)
    }

    fn fire(tables: &mut Transaction<'_>, _: Position) -> StoreResult<()> {
        let mut account = Self::account(tables)?;
        account.fire();
        tables.insert(Self::ACCOUNTS, &0, &account)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl<const BUILD: u8> StoreQueries for Tables<BUILD> {
    type Query = ();
    type Answer = Booking;

    fn answer(tables: &View<'_>, _: ClusterTime, (): ()) -> StoreResult<Booking> {
        Ok(Self::account(tables)?.last)
    }
}

pub(super) type Database = Arc<Mutex<(Booking, Records)>>;

/// Has a database of its own, which the node can't roll back.
pub(super) struct OwnDatabase<const BUILD: u8>(pub(super) Database);

impl<const BUILD: u8> BatchStateMachine for OwnDatabase<BUILD> {
    type Command = Command;
    type Output = Output<BUILD>;
    const ENCODING: Encoding = Encoding::MessagePack;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        let (last, records) = &mut *self.0.lock().unwrap();
        let mut account = Account::<BUILD> { last: *last, ..Account::default() };
        while let Some((at, command)) = batch.next()? {
            batch.reply(account.apply(at, command));
        }
        *last = account.last;
        for (key, value) in batch.records() {
            match value {
                Some(value) => drop(records.insert(key, value)),
                None => drop(records.remove(&key)),
            }
        }
        Ok(())
    }

    fn load_records(&mut self) -> Result<Option<Records>, StateMachineError> {
        Ok(Some(self.0.lock().unwrap().1.clone()))
    }
}

impl<const BUILD: u8> Queries for OwnDatabase<BUILD> {
    type Query = ();
    type Answer = Booking;

    fn answer(&self, (): ()) -> Booking {
        self.0.lock().unwrap().0
    }
}
