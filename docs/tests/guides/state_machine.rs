//! A state machine, tested as a plain struct.

// ANCHOR: machine
use std::collections::BTreeMap;

use raft_service::{Position, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Deposit(String, u64),
    Withdraw(String, u64),
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Bank {
    pub balances: BTreeMap<String, u64>,
}

impl StateMachine for Bank {
    type Command = Command;
    type Output = Result<u64, String>;

    fn apply(&mut self, _: Position, command: Command) -> Result<u64, String> {
        match command {
            Command::Deposit(account, amount) => {
                let balance = self.balances.entry(account).or_default();
                *balance = balance.checked_add(amount).ok_or("the balance is too high")?;
                Ok(*balance)
            }
            Command::Withdraw(account, amount) => {
                let balance = self.balances.get_mut(&account).ok_or("no such account")?;
                *balance = balance.checked_sub(amount).ok_or("the balance is too low")?;
                Ok(*balance)
            }
        }
    }
    // ANCHOR_END: machine

    // ANCHOR: snapshots
    fn snapshot(&self) -> Option<SnapshotView> {
        let balances = self.balances.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &balances)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let balances = serde_json::from_reader(reader)?;
        *self = Bank { balances };
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Bank::default().restore(reader)
    }
    // ANCHOR_END: snapshots
    // ANCHOR: machine
}
// ANCHOR_END: machine

use std::io;

use raft_service::{SnapshotView, StateMachineError};

// ANCHOR: queries
use raft_service::Queries;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    Balance(String),
    Total,
}

impl Queries for Bank {
    type Query = Query;
    type Answer = u64;

    fn answer(&self, query: Query) -> u64 {
        match query {
            Query::Balance(account) => self.balances.get(&account).copied().unwrap_or_default(),
            Query::Total => self.balances.values().sum(),
        }
    }
}
// ANCHOR_END: queries

// ANCHOR: test
#[test]
fn an_account_cannot_be_overdrawn() {
    let (mut bank, at) = (Bank::default(), Position::default());
    assert_eq!(bank.apply(at, Command::Deposit("anna".into(), 10)), Ok(10));
    assert!(bank.apply(at, Command::Withdraw("anna".into(), 20)).is_err());
}
// ANCHOR_END: test

#[test]
fn a_restored_bank_continues_like_the_original() {
    let at = Position::default();
    let mut bank = Bank::default();
    assert_eq!(bank.apply(at, Command::Deposit("anna".into(), 10)), Ok(10));

    let mut bytes = Vec::new();
    bank.snapshot().unwrap()(&mut bytes).unwrap();
    let mut restored = Bank::default();
    restored.restore(&mut bytes.as_slice()).unwrap();
    assert_eq!(restored, bank);

    let command = Command::Withdraw("anna".into(), 20);
    assert_eq!(bank.apply(at, command.clone()), Err("the balance is too low".into()));
    assert_eq!(restored.apply(at, command), Err("the balance is too low".into()));
}
