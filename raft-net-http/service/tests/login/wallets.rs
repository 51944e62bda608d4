//! A state in each form whose commands name their user, and the requests that don't.

use std::collections::BTreeMap;

use raft_service::{
    ClusterTime, Error, ErrorKind, Identity, Position, Queries, RoutingKey, Sharded, StateMachine,
    store::{AnyTable, Store, StoreQueries, StoreResult, Table, Transaction, View},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone)]
pub(super) struct User {
    pub(super) name: String,
    /// Differs between the tokens of a user.
    pub(super) token: String,
}

impl Identity for User {
    fn id(&self) -> impl AsRef<[u8]> {
        &self.name
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Deposit {
    pub(super) bank: String,
    pub(super) cents: u64,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(super) struct Balance {
    pub(super) bank: Option<String>,
}

impl RoutingKey for Deposit {
    fn routing_key(&self) -> Option<impl AsRef<[u8]>> {
        Some(&self.bank)
    }
}

impl RoutingKey for Balance {
    fn routing_key(&self) -> Option<impl AsRef<[u8]>> {
        self.bank.as_ref()
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct By<T> {
    user: String,
    token: String,
    request: T,
}

pub(super) fn command_of(User { name, token }: User, request: Deposit) -> Result<By<Deposit>, Error> {
    if request.cents == 0 {
        return Err(Error::new(ErrorKind::Invalid, "deposit a cent"));
    }
    Ok(By { user: name, token, request })
}

pub(super) fn query_of(User { name, token }: User, request: Balance) -> Result<By<Balance>, Error> {
    if request.bank.as_deref() == Some("closed") {
        return Err(Error::new(ErrorKind::Forbidden, "that bank is closed"));
    }
    Ok(By { user: name, token, request })
}

/// The cents of each user and bank.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Wallets(BTreeMap<(String, String), u64>);

impl StateMachine for Wallets {
    type Command = By<Deposit>;
    type Output = u64;

    fn apply(&mut self, _: Position, By { user, request, .. }: By<Deposit>) -> u64 {
        let cents = self.0.entry((user, request.bank)).or_default();
        *cents += request.cents;
        *cents
    }
}

impl Queries for Wallets {
    type Query = By<Balance>;
    type Answer = u64;

    fn answer(&self, By { user, request, .. }: By<Balance>) -> u64 {
        assert!(request.bank.as_deref() != Some("broken"), "a secret");
        let is_wanted = |(owner, bank): &(_, _)| *owner == user && request.bank.iter().all(|it| it == bank);
        self.0.iter().filter(|(key, _)| is_wanted(key)).map(|(_, cents)| cents).sum()
    }
}

impl Sharded for Wallets {
    fn command_key(command: &By<Deposit>) -> Option<impl AsRef<[u8]>> {
        command.request.routing_key()
    }

    fn query_key(query: &By<Balance>) -> Option<impl AsRef<[u8]>> {
        query.request.routing_key()
    }
}

const CENTS: Table<(String, String), u64> = Table::new("cents");

pub(super) struct StoredWallets;

impl Store for StoredWallets {
    type Command = By<Deposit>;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&CENTS];

    fn apply(
        tables: &mut Transaction,
        _: Position,
        By { user, request, .. }: By<Deposit>,
    ) -> StoreResult<u64> {
        let key = (user, request.bank);
        let cents = tables.get(CENTS, &key)?.unwrap_or(0) + request.cents;
        tables.insert(CENTS, &key, &cents).map(|()| cents)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

impl StoreQueries for StoredWallets {
    type Query = By<Balance>;
    type Answer = u64;

    fn answer(tables: &View<'_>, _: ClusterTime, By { user, request, .. }: By<Balance>) -> StoreResult<u64> {
        assert!(request.bank.as_deref() != Some("broken"), "a secret");
        Ok(tables.get(CENTS, &(user, request.bank.unwrap_or_default()))?.unwrap_or(0))
    }
}
