//! The builds of a store of users.

use raft_actor::{ClusterTime, Position};
use raft_storage_file::store::{AnyTable, Index, Store, StoreQueries, StoreResult, Table, Transaction, View};
use serde::{Deserialize, Serialize};

pub(super) const FIRST: u8 = 0;
/// Has another fee, and a new table.
pub(super) const OTHER_RULE: u8 = 1;
/// Has lowercased the key of the index, without a new name.
pub(super) const EDITED: u8 = 2;
/// These two have version 2, which replaces the index, and adds another one.
pub(super) const SECOND: u8 = 3;
pub(super) const SECOND_OTHER_RULE: u8 = 4;
pub(super) const RENAMED: u8 = 5;
/// Can't decode a fee above 255.
pub(super) const NARROW: u8 = 6;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct User<F = u32> {
    pub(super) mail: String,
    /// The number of the build that has run the command, unless the command names a fee.
    pub(super) fee: F,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Register {
    pub(super) users: Vec<(u32, String)>,
    pub(super) fee: Option<u32>,
}

const USERS: Table<u32, User> = Table::new("users");
pub(super) const EXACT: Index<u32, User, String> = USERS.index("by_mail", |_, it| it.mail.clone()).unique();
const LOWERCASED: Index<u32, User, String> = USERS.index("by_mail", |_, it| it.mail.to_lowercase()).unique();
const CASELESS: Index<u32, User, String> =
    USERS.index("caseless", |_, it| it.mail.to_lowercase()).unique().since(2);
const BY_FEE: Index<u32, User, u32> = USERS.index("by_fee", |_, it| it.fee).since(2);
const NOTES: Table<u32, ()> = Table::new("notes");
const RENAMED_NOTES: Table<u32, ()> = Table::new("remarks");
const NARROW_USERS: Table<u32, User<u8>> = Table::new("users");
const NARROW_EXACT: Index<u32, User<u8>, String> =
    NARROW_USERS.index("by_mail", |_, it| it.mail.clone()).unique();

pub(super) struct Users<const BUILD: u8>;

impl<const BUILD: u8> Store for Users<BUILD> {
    type Command = Register;
    /// The fee, unless an address is taken.
    type Output = Option<u32>;
    const VERSION: u32 = if matches!(BUILD, SECOND | SECOND_OTHER_RULE) { 2 } else { 1 };
    const TABLES: &[&dyn AnyTable] = match BUILD {
        FIRST => &[&USERS, &EXACT],
        OTHER_RULE => &[&USERS, &EXACT, &NOTES],
        EDITED => &[&USERS, &LOWERCASED],
        RENAMED => &[&USERS, &EXACT, &RENAMED_NOTES],
        NARROW => &[&NARROW_USERS, &NARROW_EXACT],
        _ => &[&USERS, &EXACT.until(2), &NOTES, &CASELESS, &BY_FEE],
    };

    fn apply(tables: &mut Transaction, _: Position, command: Register) -> StoreResult<Option<u32>> {
        let fee = command.fee.unwrap_or(BUILD.into());
        for (id, mail) in command.users {
            match tables.insert(USERS, &id, &User { mail, fee }) {
                Err(error) if error.is_duplicate() => return Ok(None),
                result => result?,
            }
            if BUILD == OTHER_RULE {
                tables.insert(NOTES, &id, &())?;
            }
        }
        Ok(Some(fee))
    }

    fn is_refusal(fee: &Option<u32>) -> bool {
        fee.is_none()
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Query {
    ByMail(String),
    All,
    Notes,
}

impl<const BUILD: u8> StoreQueries for Users<BUILD> {
    type Query = Query;
    /// Ids and fees.
    type Answer = Vec<(u32, u32)>;

    fn answer(tables: &View, _: ClusterTime, query: Query) -> StoreResult<Vec<(u32, u32)>> {
        let (index, key) = match query {
            Query::All => {
                return tables.range(USERS, ..)?.map(|row| row.map(|(id, it)| (id, it.fee))).collect();
            }
            Query::Notes => {
                let notes = if BUILD == RENAMED { RENAMED_NOTES } else { NOTES };
                return tables.range(notes, ..)?.map(|row| row.map(|(id, ())| (id, 0))).collect();
            }
            Query::ByMail(mail) if BUILD == NARROW => {
                let rows = tables.index(NARROW_EXACT)??.prefix(&mail).rows()?;
                return rows.map(|row| row.map(|(id, it)| (id, it.fee.into()))).collect();
            }
            Query::ByMail(mail) if tables.version()? >= 2 => (CASELESS, mail.to_lowercase()),
            Query::ByMail(mail) if BUILD == EDITED => (LOWERCASED, mail.to_lowercase()),
            Query::ByMail(mail) => (EXACT, mail),
        };
        tables.index(index)??.prefix(&key).rows()?.map(|row| row.map(|(id, it)| (id, it.fee))).collect()
    }
}
