//! Three releases of a store of users, and two mistakes.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use raft_service::{
    Position,
    store::{AnyTable, FeedTable, Index, OutboxTable, Sequence, Store, StoreResult, Table, Transaction},
};
use serde::{Deserialize, Serialize};

/// While this is set, the address `zone` does not decode, like a local time after an update of the zone data.
pub(super) static REFUSES_ZONE: AtomicBool = AtomicBool::new(false);

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Mail(String);

impl TryFrom<String> for Mail {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Mail, &'static str> {
        if text.starts_with("zone") && REFUSES_ZONE.load(SeqCst) {
            Err("no such zone")
        } else {
            Ok(Mail(text))
        }
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
struct User {
    mail: Mail,
    credit: u64,
}

const USERS: Table<u32, User> = Table::new("users").correctable();
const BY_MAIL: Index<u32, User, String> = USERS.index("by_mail", |_, it| it.mail.0.clone()).unique();
const EDITED: Index<u32, User, String> = USERS.index("by_mail", |_, it| it.mail.0.to_lowercase()).unique();
const VISITS: Table<u32, ()> = Table::new("visits");

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    Register(u32, String),
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) enum Output {
    Credit(u64),
}

pub(super) struct First<const IS_EDITED: bool>;

impl<const IS_EDITED: bool> Store for First<IS_EDITED> {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = &[&USERS, if IS_EDITED { &EDITED } else { &BY_MAIL }, &VISITS];

    fn apply(
        tables: &mut Transaction,
        _: Position,
        Command::Register(id, mail): Command,
    ) -> StoreResult<Output> {
        tables.create(USERS, &id, &User { mail: Mail(mail), credit: 10 })?;
        tables.insert(VISITS, &id, &()).map(|()| Output::Credit(10))
    }

    fn is_refusal(_: &Output) -> bool {
        false
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Member {
    #[serde(rename = "mail")]
    address: String,
    credit: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rank: Option<Rank>,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Rank {
    Gold,
}

const MEMBERS: Table<u32, Member> = Table::new("users").correctable();
const EXACT: Index<u32, Member, String> = MEMBERS.index("by_mail", |_, it| it.address.clone()).unique();
const CASELESS: Index<u32, Member, String> =
    MEMBERS.index("caseless", |_, it| it.address.to_lowercase()).unique().since(2);
const BY_DOMAIN: Index<u32, Member, String> =
    MEMBERS.index("by_domain", |_, it| it.address.split_once('@').unwrap().1.to_owned()).since(2);
const NOTES: Table<u64, String> = Table::new("notes");
const NOTE_IDS: Sequence = Sequence::new("note_ids");
const NEWS: FeedTable<u32> = FeedTable::new("news", 10);
const WELCOMES: OutboxTable<u32> = OutboxTable::named("welcomes", 10);

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) enum NextCommand {
    Register(u32, String),
    Note(String),
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) enum NextOutput {
    Credit(u64),
    Noted(u64),
}

/// With version 1, it has only the changes that need no version.
pub(super) struct Next<const VERSION: u32>;

impl<const VERSION: u32> Store for Next<VERSION> {
    type Command = NextCommand;
    type Output = NextOutput;
    const VERSION: u32 = VERSION;
    const TABLES: &[&dyn AnyTable] = match VERSION {
        1 => &[&MEMBERS, &EXACT, &VISITS, &NOTES, &NOTE_IDS],
        _ => &[
            &MEMBERS,
            &EXACT.until(2),
            &VISITS.until(2),
            &NOTES,
            &NOTE_IDS,
            &CASELESS,
            &BY_DOMAIN,
            &NEWS,
            &WELCOMES,
        ],
    };

    fn apply(tables: &mut Transaction, at: Position, command: NextCommand) -> StoreResult<NextOutput> {
        match command {
            NextCommand::Note(text) => {
                let id: u64 = tables.next_id(NOTE_IDS)?;
                tables.create(NOTES, &id, &text).map(|()| NextOutput::Noted(id))
            }
            NextCommand::Register(id, address) => {
                let rank: Option<Rank> = (at.version >= 2).then_some(Rank::Gold);
                tables.create(MEMBERS, &id, &Member { address, credit: 20, rank })?;
                if at.version >= 2 {
                    tables.publish(NEWS, at, &id)?;
                    tables.enqueue(WELCOMES, at, &id)??;
                } else {
                    tables.insert(VISITS, &id, &())?;
                }
                Ok(NextOutput::Credit(20))
            }
        }
    }

    fn is_refusal(_: &NextOutput) -> bool {
        false
    }
}
