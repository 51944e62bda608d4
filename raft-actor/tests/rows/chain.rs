//! A store whose commands extend a hash chain. A command that has run on other rows than those of the log, or
//! at another position, breaks the chain.

use std::{
    cell::Cell,
    hash::{DefaultHasher, Hash, Hasher},
    panic::resume_unwind,
    time::{Duration, UNIX_EPOCH},
};

use raft_actor::{ClusterTime, LogId, Position};
use raft_actor_testkit::simulator::take_time;
use raft_storage_file::store::{
    AnyTable, FeedTable, Schedule, Store, StoreQueries, StoreResult, Table, Transaction, View,
};
use serde::{Deserialize, Serialize};

thread_local! {
    /// Another value stands for a build with another rule.
    pub(super) static RULE: Cell<u64> = const { Cell::new(0) };
}

/// What a command does after it has extended the chain.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum End {
    Keep,
    /// Also erases all outputs.
    Erase,
    /// Also sets a deadline, which extends the chain again.
    Schedule,
    /// Also schedules its id in half a second, which extends the chain again.
    Later,
    Refuse,
    Retry,
    Duplicate,
    Panic,
    /// Draws a salt, and one of the other ends.
    Random,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Command {
    pub(super) id: u64,
    pub(super) end: End,
    pub(super) millis: u64,
}

impl End {
    pub(super) fn of(self, id: u64) -> Command {
        Command { id, end: self, millis: 0 }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Link {
    /// Counts from 1.
    pub(super) number: u64,
    /// The id of the command, or 0 for `fire`.
    pub(super) id: u64,
    pub(super) at: LogId,
    pub(super) salt: u64,
    pub(super) hash: u64,
}

impl Link {
    pub(super) fn next(&self, id: u64, at: LogId, salt: u64) -> Link {
        let mut hasher = DefaultHasher::new();
        (self.hash, id, at.term.0, at.index.0, salt).hash(&mut hasher);
        Link { number: self.number + 1, id, at, salt, hash: hasher.finish() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Output {
    Added(Link),
    /// Has the last link that the command has read.
    Refused(Link),
    Busy,
}

/// Without `ROWS`, it behaves like a store of release 0.2.0.
pub(super) struct Chain<const ROWS: bool>;

const LINKS: Table<u64, Link> = Table::new("links");
const DUE: Table<u8, ClusterTime> = Table::new("due");
const EVENTS: FeedTable<Link> = FeedTable::new("events", 20);
/// The id of a command, and the date that it has asked for.
const KEYS: Schedule<(u64, u64)> = Schedule::new("keys", run_key);

/// The link of a due key adds this to the id of its command. Its salt says whether it has run early.
pub(super) const DUE_IDS: u64 = 1 << 40;

/// Returns whether the command of a link has scheduled a key.
pub(super) fn has_scheduled(link: &Link) -> bool {
    (1..DUE_IDS).contains(&link.id) && link.salt % 4 == 1
}

fn millis(tables: &Transaction<'_>) -> u64 {
    tables.now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn run_key(tables: &mut Transaction<'_>, at: Position, (id, date): (u64, u64)) -> StoreResult<()> {
    extend(tables, at, DUE_IDS + id, u64::from(millis(tables) < date))?;
    if id.is_multiple_of(5) && (date..date + 500).contains(&millis(tables)) {
        resume_unwind(Box::new("a bug"));
    }
    Ok(())
}

fn last(tables: &View<'_>) -> StoreResult<Link> {
    Ok(tables.range(LINKS, ..)?.next_back().transpose()?.map(|(_, link)| link).unwrap_or_default())
}

fn extend(tables: &mut Transaction<'_>, at: Position, id: u64, salt: u64) -> StoreResult<Link> {
    let link = last(tables)?.next(id, at.id, salt ^ RULE.get());
    tables.create(LINKS, &link.number, &link)?;
    tables.publish(EVENTS, at, &link)?;
    Ok(link)
}

impl<const ROWS: bool> Store for Chain<ROWS> {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = &[&LINKS, &DUE, &EVENTS, &KEYS];
    const LOGS_ROWS: bool = ROWS;

    fn apply(tables: &mut Transaction<'_>, at: Position, command: Command) -> StoreResult<Output> {
        take_time(Duration::from_millis(command.millis));
        let ends = [End::Schedule, End::Refuse, End::Retry, End::Duplicate, End::Panic];
        let (salt, end) = match command.end {
            End::Random => (fastrand::u64(..), *ends.get(fastrand::usize(..20)).unwrap_or(&End::Keep)),
            end => (u64::from(end == End::Later), end),
        };
        let (previous, link) = (last(tables)?, extend(tables, at, command.id, salt)?);
        if ROWS && salt % 4 == 1 {
            let date = millis(tables) + 500 + salt / 4 % 2000;
            tables.schedule(KEYS, &(command.id, date), UNIX_EPOCH + Duration::from_millis(date))?;
        }
        match end {
            End::Keep | End::Erase | End::Later | End::Random => {}
            End::Schedule => tables.insert(DUE, &0, &at.time.after(Duration::from_millis(30)))?,
            End::Refuse => return Ok(Output::Refused(previous)),
            End::Retry => return Ok(Output::Busy),
            End::Duplicate => tables.create(LINKS, &link.number, &link)?,
            // Unlike `panic!`, this prints nothing.
            End::Panic => resume_unwind(Box::new("a bug")),
        }
        Ok(Output::Added(link))
    }

    fn is_refusal(output: &Output) -> bool {
        matches!(output, Output::Refused(_))
    }

    fn is_retryable(output: &Output) -> bool {
        *output == Output::Busy
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Output) -> bool> {
        (command.end == End::Erase).then_some(|_: &Output| true)
    }

    fn next_deadline(tables: &View<'_>) -> StoreResult<Option<ClusterTime>> {
        tables.get(DUE, &0)
    }

    fn fire(tables: &mut Transaction<'_>, at: Position) -> StoreResult<()> {
        tables.remove(DUE, &0)?;
        extend(tables, at, 0, fastrand::u64(..)).map(drop)
    }
}

/// Returns up to this many of the newest links, in their order.
impl<const ROWS: bool> StoreQueries for Chain<ROWS> {
    type Query = usize;
    type Answer = Vec<Link>;

    fn answer(tables: &View<'_>, _: ClusterTime, count: usize) -> StoreResult<Vec<Link>> {
        let newest = tables.range(LINKS, ..)?.rev().take(count).map(|row| Ok(row?.1));
        let mut links = newest.collect::<StoreResult<Vec<Link>>>()?;
        links.reverse();
        Ok(links)
    }
}
