//! The till in memory, with shards, and in the store. A payment returns the total of its account.

use std::collections::BTreeMap;

use raft_service::{
    NamedOutbox, Outbox, Position, Queries, Sharded, StateMachine, outbox,
    store::{AnyTable, OutboxTable, Store, StoreResult, Table, Transaction},
};
use serde::{Deserialize, Serialize};

pub(super) const CAPACITY: u64 = 6;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    Pay {
        account: String,
        cents: u64,
    },
    /// Erases the stored outputs with this total.
    Erase {
        account: String,
        total: u64,
    },
}

/// `None` if an outbox is full.
type Total = Option<u64>;

fn erased(command: &Command) -> Option<impl Fn(&Total) -> bool> {
    let Command::Erase { total, .. } = command else { return None };
    Some(move |output: &Total| *output == Some(*total))
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Till {
    totals: BTreeMap<String, u64>,
    mails: Outbox<u64>,
    charges: Outbox<u64>,
}

impl Default for Till {
    fn default() -> Till {
        Till { totals: BTreeMap::new(), mails: Outbox::new(CAPACITY as usize), charges: Outbox::default() }
    }
}

impl StateMachine for Till {
    type Command = Command;
    type Output = Total;
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("mails" => mails), outbox!("charges" => charges)];

    fn apply(&mut self, at: Position, command: Command) -> Total {
        let Command::Pay { account, cents } = command else { return Some(0) };
        self.mails.push(at, cents).and_then(|_| self.charges.push(at, cents)).ok()?;
        Some(*self.totals.entry(account).and_modify(|total| *total += cents).or_insert(cents))
    }

    fn is_retryable(total: &Total) -> bool {
        total.is_none()
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Total) -> bool> {
        erased(command)
    }
}

impl Queries for Till {
    type Query = String;
    type Answer = Total;

    fn answer(&self, account: String) -> Total {
        self.totals.get(&account).copied()
    }
}

impl Sharded for Till {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        let (Command::Pay { account, .. } | Command::Erase { account, .. }) = command;
        Some(account)
    }

    fn query_key(account: &String) -> Option<impl AsRef<[u8]>> {
        Some(account)
    }
}

const TOTALS: Table<String, u64> = Table::new("totals");
const MAILS: OutboxTable<u64> = OutboxTable::named("mails", CAPACITY);
const CHARGES: OutboxTable<u64> = OutboxTable::named("charges", 1000);

pub(super) struct StoredTill;

impl Store for StoredTill {
    type Command = Command;
    type Output = Total;
    const TABLES: &[&dyn AnyTable] = &[&TOTALS, &MAILS, &CHARGES];

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Total> {
        let Command::Pay { account, cents } = command else { return Ok(Some(0)) };
        if tables.enqueue(MAILS, at, &cents)?.is_err() || tables.enqueue(CHARGES, at, &cents)?.is_err() {
            return Ok(None);
        }
        let total = tables.get(TOTALS, &account)?.unwrap_or(0) + cents;
        tables.insert(TOTALS, &account, &total).map(|()| Some(total))
    }

    fn is_retryable(total: &Total) -> bool {
        total.is_none()
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Total) -> bool> {
        erased(command)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}
