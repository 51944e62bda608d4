//! A unique index, and one with several keys for each row.

use raft_service::{
    ClusterTime, Position,
    store::{self, AnyTable, Index, Sequence, Standalone, Store, StoreResult, Table, Transaction, View},
};
use serde::{Deserialize, Serialize};

#[derive(PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    email: String,
}

// ANCHOR: tables
store::tables! {
    const USERS: Table<u64, User> = Table::new("users");
    const USER_IDS: Sequence = Sequence::new("user_ids");
    const BY_EMAIL: Index<u64, User, String> =
        USERS.index("by_email", |_, user| user.email.to_lowercase()).unique();
    const BY_WORD: Index<u64, User, String> =
        USERS.multi_index("by_word", |_, user| user.name.split_whitespace().map(str::to_lowercase).collect());
}
// ANCHOR_END: tables

// ANCHOR: register
/// Returns the id of the new user, or `None` if the address is taken.
fn register(tables: &mut Transaction, user: &User) -> StoreResult<Option<u64>> {
    let id = tables.next_id(USER_IDS)?;
    match tables.create(USERS, &id, user) {
        Err(error) if error.is_duplicate() => Ok(None),
        result => result.map(|()| Some(id)),
    }
}
// ANCHOR_END: register

// ANCHOR: search
fn search(tables: &View, word: &str) -> StoreResult<Vec<(u64, User)>> {
    Ok(tables.index(BY_WORD)??.prefix(&word.to_lowercase()).page(None, 20)?.rows)
}
// ANCHOR_END: search

struct App;

impl Store for App {
    type Command = User;
    type Output = Option<u64>;
    const TABLES: &[&dyn AnyTable] = TABLES;

    fn apply(tables: &mut Transaction, _: Position, user: User) -> StoreResult<Option<u64>> {
        register(tables, &user)
    }

    fn is_refusal(output: &Option<u64>) -> bool {
        output.is_none()
    }
}

#[test]
fn an_address_registers_once_and_each_word_of_a_name_finds_its_user() {
    let mut store = Standalone::<App>::new();
    let users = [("Ada King", "ada@example.com"), ("Ada", "ADA@example.com"), ("Bo King", "bo@example.com")];
    let ids = users.map(|(name, email)| {
        store.apply_at(ClusterTime(0), User { name: name.into(), email: email.into() }).unwrap()
    });
    assert_eq!(ids, [Some(1), None, Some(2)]);
    let found = |word| Vec::from_iter(search(&store.view(), word).unwrap().into_iter().map(|(id, _)| id));
    assert_eq!(["king", "Ada", "kin"].map(found), [vec![1, 2], vec![1], vec![]]);
}
