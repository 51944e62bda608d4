//! A fee that rises from 1 to 2, in a store and in memory.

use raft_service::{
    ClusterTime, Position, StateMachine,
    store::{self, AnyTable, Standalone, Store, StoreResult, Table, Transaction},
};

store::tables! {
    const BALANCES: Table<String, u64> = Table::new("balances");
}

// ANCHOR: store
const FEE: u64 = 2;

fn withdraw(tables: &mut Transaction, account: &str, amount: u64) -> StoreResult<Option<u64>> {
    let balance = tables.get(BALANCES, account)?.unwrap_or(0);
    let Some(rest) = balance.checked_sub(amount.saturating_add(FEE)) else { return Ok(None) };
    tables.insert(BALANCES, account, &rest)?;
    Ok(Some(rest))
}
// ANCHOR_END: store

struct Bank;

impl Store for Bank {
    /// Opens the account with this balance, and withdraws 10.
    type Command = u64;
    type Output = Option<u64>;
    const TABLES: &[&dyn AnyTable] = TABLES;

    fn apply(tables: &mut Transaction, _: Position, balance: u64) -> StoreResult<Option<u64>> {
        tables.insert(BALANCES, "anna", &balance)?;
        withdraw(tables, "anna", 10)
    }

    fn is_refusal(output: &Option<u64>) -> bool {
        output.is_none()
    }
}

struct Account {
    balance: u64,
}

impl StateMachine for Account {
    type Command = u64;
    type Output = Option<u64>;

    // ANCHOR: memory
    fn version(&self) -> u32 {
        2
    }

    fn apply(&mut self, at: Position, amount: u64) -> Option<u64> {
        let fee = if at.version >= 2 { 2 } else { 1 };
        self.balance = self.balance.checked_sub(amount.saturating_add(fee))?;
        Some(self.balance)
    }
    // ANCHOR_END: memory
}

#[test]
fn a_store_charges_the_new_fee_without_a_version() {
    let mut store = Standalone::<Bank>::new();
    assert_eq!([89, 11].map(|balance| store.apply_at(ClusterTime(0), balance).unwrap()), [Some(77), None]);
}

#[test]
fn a_state_in_memory_charges_the_new_fee_from_version_2_on() {
    let mut account = Account { balance: 100 };
    let balances = [1, 1, 2].map(|version| account.apply(Position::default().with_version(version), 10));
    assert_eq!(balances, [Some(89), Some(78), Some(66)]);
}
