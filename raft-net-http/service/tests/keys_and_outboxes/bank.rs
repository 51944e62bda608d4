//! A bank in memory, with shards, and in the store, and one handle for all three.

use std::collections::BTreeMap;

use raft_service::{
    Error, IdempotencyKey, Position, Queries, Service, Settings, Sharded, ShardedService, StateMachine,
    store::{self, AnyTable, Store, StoreResult, StoreService, Table, Transaction},
};
use serde::{Deserialize, Serialize};

use super::Form;

pub(super) const NO_JOB: &str = "no job";

/// The only retryable output.
pub(super) const LATER: &str = "later";

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Change {
    Create,
    /// Creates a missing account, and returns the balance.
    Deposit(u64),
    /// Deposits 1, but only if the account exists.
    Refill,
    /// Treats the balance as a number of jobs.
    Take,
    /// Deposits 1.
    Dated(u64),
}

impl Change {
    /// Returns the new balance and the output.
    fn apply(self, balance: Option<u64>) -> (Option<u64>, String) {
        let deposit = |amount: u64| {
            let sum = balance.unwrap_or(0) + amount;
            (Some(sum), sum.to_string())
        };
        match (self, balance) {
            (Change::Create, _) => (balance.or(Some(0)), "created".to_owned()),
            (Change::Deposit(amount), _) => deposit(amount),
            (Change::Refill, None) => (None, LATER.to_owned()),
            (Change::Refill | Change::Dated(_), _) => deposit(1),
            (Change::Take, None | Some(0)) => (balance, NO_JOB.to_owned()),
            (Change::Take, Some(jobs)) => (Some(jobs - 1), format!("job {jobs}")),
        }
    }
}

/// An account and its change.
type Command = (String, Change);

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Bank(BTreeMap<String, u64>);

impl StateMachine for Bank {
    type Command = Command;
    type Output = String;

    fn apply(&mut self, _: Position, (account, change): Command) -> String {
        let (balance, output) = change.apply(self.0.get(&account).copied());
        self.0.extend(balance.map(|balance| (account, balance)));
        output
    }

    fn is_retryable(output: &String) -> bool {
        output == LATER
    }
}

impl Queries for Bank {
    type Query = String;
    type Answer = Option<u64>;

    fn answer(&self, account: String) -> Option<u64> {
        self.0.get(&account).copied()
    }
}

impl Sharded for Bank {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        Some(&command.0)
    }

    fn query_key(account: &String) -> Option<impl AsRef<[u8]>> {
        Some(account)
    }
}

const BALANCES: Table<String, u64> = Table::new("balances");

pub(super) struct StoredBank;

impl Store for StoredBank {
    type Command = Command;
    type Output = String;
    const TABLES: &[&dyn AnyTable] = &[&BALANCES];

    fn apply(tables: &mut Transaction, _: Position, (account, change): Command) -> StoreResult<String> {
        let (balance, output) = change.apply(tables.get(BALANCES, &account)?);
        if let Some(balance) = balance {
            tables.insert(BALANCES, &account, &balance)?;
        }
        Ok(output)
    }

    fn is_retryable(output: &String) -> bool {
        output == LATER
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

/// The handles have the same methods, but no common trait.
#[derive(Clone)]
pub(super) enum Raft {
    Memory(Service<Bank>),
    Store(StoreService<StoredBank>),
    Shards(ShardedService<Bank>),
}

macro_rules! in_each_form {
    ($raft:expr, $handle:ident => $call:expr) => {
        match $raft {
            Raft::Memory($handle) => $call,
            Raft::Store($handle) => $call,
            Raft::Shards($handle) => $call,
        }
    };
}
pub(super) use in_each_form;

impl Raft {
    pub(super) async fn start(form: Form, settings: Settings) -> Raft {
        match form {
            Form::Memory | Form::Axum => {
                Raft::Memory(Service::builder(Bank::default()).settings(settings).start().await.unwrap())
            }
            Form::Store => {
                Raft::Store(store::builder::<StoredBank>().settings(settings).start().await.unwrap())
            }
            Form::Shards => {
                let builder = ShardedService::<Bank>::builder().shards(4).initial_groups(1);
                Raft::Shards(builder.settings(settings).start().await.unwrap())
            }
        }
    }

    pub(super) async fn write(&self, account: &str, change: Change) -> Result<String, Error> {
        let command = (account.to_owned(), change);
        in_each_form!(self, raft => raft.write(command).await)
    }

    pub(super) async fn write_once(
        &self,
        key: impl Into<Option<IdempotencyKey>>,
        user: &str,
        command: Command,
    ) -> Result<String, Error> {
        in_each_form!(self, raft => raft.write_once(key, user, command).await)
    }

    pub(super) fn without_key(&self) -> Raft {
        match self {
            Raft::Memory(raft) => Raft::Memory(raft.without_key()),
            Raft::Store(raft) => Raft::Store(raft.without_key()),
            Raft::Shards(raft) => Raft::Shards(raft.without_key()),
        }
    }

    pub(super) async fn balance(&self, account: &str) -> Result<Option<u64>, Error> {
        let account = account.to_owned();
        match self {
            Raft::Memory(raft) => raft.read(move |bank| bank.answer(account)).await,
            Raft::Store(raft) => Ok(raft.read(move |tables| tables.get(BALANCES, &account)).await??),
            Raft::Shards(raft) => raft.query(account).await,
        }
    }

    pub(super) async fn shutdown(&self) {
        match self {
            Raft::Memory(raft) => _ = raft.node().shutdown().await,
            Raft::Store(raft) => _ = raft.node().shutdown().await,
            Raft::Shards(raft) => _ = raft.groups().shutdown().await,
        }
    }
}
