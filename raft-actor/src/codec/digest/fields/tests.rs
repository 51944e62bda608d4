use std::collections::{BTreeMap, HashMap};

use serde::Serialize;

use super::FieldSums;
use crate::Feed;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
enum Stage {
    Open,
    Closed,
}

#[derive(Clone, Serialize)]
#[serde(tag = "type")]
enum Plan {
    Free,
}

#[derive(Clone, Serialize)]
struct Account {
    balance: u64,
    stage: Stage,
    plan: Plan,
    tags: Vec<String>,
    limit: Option<u64>,
}

#[derive(Clone, Serialize)]
struct Totals {
    by_stage: BTreeMap<Stage, u64>,
}

#[derive(Clone, Serialize)]
struct Bank {
    accounts: BTreeMap<String, Account>,
    emptied: Vec<u64>,
    #[serde(flatten)]
    totals: Totals,
}

fn bank() -> Bank {
    let account =
        |balance| Account { balance, stage: Stage::Open, plan: Plan::Free, tags: Vec::new(), limit: None };
    let accounts = [("ada".to_owned(), account(1)), ("ben".to_owned(), account(2))].into();
    Bank { accounts, emptied: Vec::new(), totals: Totals { by_stage: [(Stage::Open, 2)].into() } }
}

fn differs(other: &impl Serialize) -> bool {
    let (old, new) = (FieldSums::of(&bank()).unwrap(), FieldSums::of(other).unwrap());
    assert_eq!(old.differ_from(&new), new.differ_from(&old));
    old.differ_from(&new)
}

/// Has each change of the types that the guide allows.
mod next {
    use super::*;

    #[derive(PartialEq, Eq, Hash, Serialize)]
    pub(super) enum Stage {
        Active,
    }

    #[derive(Serialize)]
    #[serde(tag = "type")]
    enum Plan {
        Basic,
    }

    #[derive(Serialize)]
    #[serde(untagged)]
    enum Balance {
        Old(u128),
    }

    #[derive(Serialize)]
    struct Account {
        note: Option<String>,
        balance: Balance,
        stage: Stage,
        plan: Plan,
        labels: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<u64>,
    }

    #[derive(Serialize)]
    struct Totals {
        by_stage: HashMap<Stage, u64>,
        changes: Feed<u64>,
    }

    #[derive(Serialize)]
    pub(super) struct Bank {
        accounts: HashMap<String, Account>,
        #[serde(flatten)]
        totals: Totals,
    }

    pub(super) fn bank(balances: [u128; 2]) -> Bank {
        let accounts = ["ada", "ben"].into_iter().zip(balances).map(|(name, balance)| {
            let (balance, stage, plan) = (Balance::Old(balance), Stage::Active, Plan::Basic);
            (name.to_owned(), Account { note: None, balance, stage, plan, labels: Vec::new(), limit: None })
        });
        let totals = Totals { by_stage: [(Stage::Active, 2)].into(), changes: Feed::new(10) };
        Bank { accounts: accounts.collect(), totals }
    }
}

#[test]
fn other_types_differ_only_in_their_data() {
    assert_eq!([[1, 2], [1, 3], [2, 1]].map(|it| differs(&next::bank(it))), [false, true, true]);
}

#[test]
fn each_change_of_the_data_differs() {
    fn ada(bank: &mut Bank) -> &mut Account {
        bank.accounts.get_mut("ada").unwrap()
    }
    let changes: [fn(&mut Bank); 7] = [
        |bank| ada(bank).balance = 0,
        |bank| ada(bank).stage = Stage::Closed,
        |bank| ada(bank).tags.push(String::new()),
        |bank| ada(bank).limit = Some(0),
        |bank| bank.accounts.clear(),
        |bank| bank.emptied.push(0),
        |bank| _ = bank.totals.by_stage.insert(Stage::Open, 1),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut changed = bank();
        change(&mut changed);
        assert!(differs(&changed), "{number}");
    }
}
