//! Keys that the leader runs at a date.
//!
//! A schedule is a table with a row for each key. A row in [`DUE_ORDER`] sorts it by its date. An export has
//! only the first kind.

mod date;

use std::{any::Any, borrow::Borrow, time::SystemTime};

use raft_actor::{Encoding, Position, StateMachineError, internal::offline::Recode};
use serde::{Deserialize, Serialize};

pub(super) use self::date::{Date, millis_of};
use super::{
    error::{Cause, StoreError},
    key::{Encode, Key, Shape, after, row_key},
    table::{
        Declared, Kind, Table,
        catalog::{DUE_ORDER, due_prefix},
    },
    transaction::{Transaction, View},
};

/// The pause after the first failure of a key. It doubles up to the second one.
const BACKOFF_MILLIS: (u64, u64) = (1000, 3_600_000);

type Run<K> = fn(&mut Transaction<'_>, Position, K) -> Result<(), StoreError>;

/// Runs a function once for each key, at its date. Each call is a transaction of its own, also after a
/// failover or an outage. No key runs before its date on the leader's clock.
///
/// After an error or a panic, the call is undone, and raises an alarm. The key runs again after a second, and
/// then with a backoff of up to an hour. Other keys continue.
///
/// ```
/// # use {raft_actor::*, raft_storage_file::store::{self, *}};
/// use std::time::Duration;
///
/// store::tables! {
///     const CODES: Table<String, u32> = Table::new("codes");
///     const EXPIRIES: Schedule<String> = Schedule::new("expiries", expire);
/// }
///
/// fn send_code(tables: &mut Transaction, user: &str, code: u32) -> StoreResult<()> {
///     tables.insert(CODES, user, &code)?;
///     tables.schedule(EXPIRIES, user, tables.now() + Duration::from_secs(600))
/// }
///
/// fn expire(tables: &mut Transaction, _: Position, user: String) -> StoreResult<()> {
///     tables.remove(CODES, &user).map(drop)
/// }
/// ```
#[derive(Debug)]
pub struct Schedule<K> {
    table: Table<K, Due>,
    run: Run<K>,
}

impl<K> Copy for Schedule<K> {}

impl<K> Clone for Schedule<K> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K> Schedule<K> {
    /// Declares a schedule. `run` can schedule its key again.
    pub const fn new(
        name: &'static str,
        run: fn(&mut Transaction<'_>, Position, K) -> Result<(), StoreError>,
    ) -> Schedule<K> {
        Schedule { table: Table::new(name), run }
    }

    /// Drops the schedule with its keys once this version is in force. See [`Table::until`].
    pub const fn until(mut self, version: u32) -> Schedule<K> {
        self.table = self.table.until(version);
        self
    }
}

/// The row of a key. Snapshots and exports contain the names of the fields.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Due {
    date: Date,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) failed: Option<Failed>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Failed {
    attempts: u32,
    error: String,
}

/// Decodes the stored form of a key, and runs it.
pub(super) type DueCall = Box<dyn Fn(&mut Transaction<'_>, Position, &[u8]) -> Result<(), StoreError>>;

/// The date, the schedule, and the stored form of a key.
type DatedKey = (Date, &'static str, Vec<u8>);

fn order_key(schedule: &str, date: Date, key: &[u8]) -> Vec<u8> {
    let mut bytes: Vec<u8> = due_prefix(schedule);
    date.0.append_to(&mut bytes);
    key.append_to(&mut bytes);
    bytes
}

/// Takes what follows the name of the schedule in a row of [`DUE_ORDER`].
pub(super) fn date_and_key(mut order: &[u8]) -> Result<(Date, Vec<u8>), StoreError> {
    let parts = Encode::take_from(&mut order).map(|(date, key)| (Date(date), key));
    parts.ok_or_else(|| StoreError::undecodable(DUE_ORDER.name, "its key has another type"))
}

fn stored(key: &(impl Key + ?Sized)) -> Vec<u8> {
    let mut bytes: Vec<u8> = Vec::new();
    key.append_to(&mut bytes);
    bytes
}

/// The methods here that take the name of a schedule also take a key in its stored form.
impl View<'_> {
    /// Returns when a key runs next, unless it has run or was cancelled.
    pub fn date_of<K: Key + Borrow<Q>, Q: Key + ?Sized>(
        &self,
        schedule: Schedule<K>,
        key: &Q,
    ) -> Result<Option<SystemTime>, StoreError> {
        Ok(self.get(schedule.table, key)?.map(|due| due.date.into()))
    }

    /// Returns all keys of a schedule with their dates, in the order of the keys. A `Conversion` can copy
    /// them.
    pub fn scheduled<K: Key>(
        &self,
        schedule: Schedule<K>,
    ) -> Result<impl Iterator<Item = Result<(K, SystemTime), StoreError>>, StoreError> {
        Ok(self.range(schedule.table, ..)?.map(|row| row.map(|(key, due)| (key, due.date.into()))))
    }

    pub(super) fn due_row(&self, schedule: &str, key: &[u8]) -> Result<Option<Due>, StoreError> {
        let value: Option<Vec<u8>> = self.get_raw(&[&row_key(schedule, &()), key].concat())?;
        let due = value.map(|it| Encoding::decode_row_value(&it)).transpose();
        self.noted(due.map_err(|cause| StoreError::undecodable(schedule, cause)))
    }

    /// Returns the date, the schedule and the key that come first in all schedules of this build.
    pub(super) fn first_due(&self) -> Result<Option<DatedKey>, StoreError> {
        let mut first: Vec<DatedKey> = Vec::new();
        for name in self.schema.schedules() {
            let start: Vec<u8> = due_prefix(name);
            if !self.catalog()?.dropped.contains_key(name)
                && let Some((order, _)) =
                    self.raw_scan(&start, Some(&after(start.clone())))?.next().transpose()?
            {
                first.push(date_and_key(&order[start.len()..]).map(|(date, key)| (date, name, key))?);
            }
        }
        Ok(first.into_iter().min())
    }
}

impl Transaction<'_> {
    /// Returns the date on the leader's clock, in whole milliseconds. It is the same throughout a command,
    /// and the log records it. It can step back, for example at a failover.
    ///
    /// It fails [`Store::raise_counters`](super::Store::raise_counters), and a command in a cluster that has
    /// not finished its upgrade from release 0.2.0.
    pub fn now(&self) -> SystemTime {
        self.date().unwrap_or(Date(0)).into()
    }

    fn date(&self) -> Result<Date, StoreError> {
        let message: &str = "`now` and `schedule` work only where the leader alone runs the code: after the \
                             cluster logs rows, and not in `raise_counters`";
        self.noted(self.date.map(Date).ok_or_else(|| StoreError::of(Cause::NoDate, message.to_owned())))
    }

    /// Lets a key run at a date, and replaces its earlier date. A date in the past counts as
    /// [now](Transaction::now).
    pub fn schedule<K: Key + Borrow<Q>, Q: Key + ?Sized>(
        &mut self,
        schedule: Schedule<K>,
        key: &Q,
        date: SystemTime,
    ) -> Result<(), StoreError> {
        self.check_table(schedule.table.name)?;
        // A key that always asks for an old date would otherwise stay ahead of all others.
        let date: Date = Date::not_before(date).max(self.date()?);
        self.set_due(schedule.table.name, &stored(key), Some(Due { date, failed: None })).map(drop)
    }

    /// Removes a key from a schedule, and returns whether it was there.
    pub fn cancel<K: Key + Borrow<Q>, Q: Key + ?Sized>(
        &mut self,
        schedule: Schedule<K>,
        key: &Q,
    ) -> Result<bool, StoreError> {
        self.check_table(schedule.table.name)?;
        self.set_due(schedule.table.name, &stored(key), None)
    }

    /// Removes a key, and calls the function of its schedule.
    pub(super) fn run_due(&mut self, at: Position, schedule: &str, key: &[u8]) -> Result<(), StoreError> {
        self.check_table(schedule)?;
        let call = self.schema.named(schedule).and_then(|it| it.due_call()?.downcast::<DueCall>().ok());
        let call = call.ok_or_else(|| StoreError::new(format!("`{schedule}` is no schedule")))?;
        self.set_due(schedule, key, None)?;
        call(self, at, key)
    }

    /// Records a failure of a key, and returns how many it has had in a row.
    pub(super) fn postpone(&mut self, schedule: &str, key: &[u8], error: &str) -> Result<u32, StoreError> {
        let earlier: u32 = self.due_row(schedule, key)?.and_then(|it| it.failed).map_or(0, |it| it.attempts);
        let pause: u64 = BACKOFF_MILLIS.1.min(BACKOFF_MILLIS.0 << earlier.min(32));
        let (date, attempts) = (Date(self.date()?.0 + pause), earlier.saturating_add(1));
        let failed = Some(Failed { attempts, error: format!("{error:.500}") });
        self.set_due(schedule, key, Some(Due { date, failed })).map(|_| attempts)
    }

    /// Returns whether the key was there.
    pub(super) fn set_due(
        &mut self,
        schedule: &str,
        key: &[u8],
        new: Option<Due>,
    ) -> Result<bool, StoreError> {
        let old: Option<Due> = self.due_row(schedule, key)?;
        if let Some(old) = &old {
            self.set_order(schedule, key, old, false)?;
        }
        if let Some(new) = &new {
            self.set_order(schedule, key, new, true)?;
        }
        let value = new.map(|it| Encoding::encode_row_value(&it)).transpose();
        let value: Option<Vec<u8>> = self.noted(value.map_err(|it| StoreError::new(it.to_string())))?;
        self.set(&[&row_key(schedule, &()), key].concat(), value).map(|_| old.is_some())
    }

    /// Adds or removes what follows from the row of a key.
    pub(super) fn set_order(
        &mut self,
        schedule: &str,
        key: &[u8],
        due: &Due,
        adds: bool,
    ) -> Result<(), StoreError> {
        let unit: Vec<u8> = vec![rmp::Marker::Null.to_u8()];
        self.set_derived(&order_key(schedule, due.date, key), adds.then_some(unit))?;
        if due.failed.is_none() {
            return Ok(());
        }
        self.change_catalog(|catalog| {
            let count: &mut u64 = catalog.failing.entry(schedule.to_owned()).or_default();
            *count = if adds { *count + 1 } else { count.saturating_sub(1) };
            catalog.failing.retain(|_, count| *count > 0);
        })
    }
}

impl<K: Key + 'static> Declared for Schedule<K> {
    fn identity(&self) -> (&'static str, Kind) {
        (self.table.name, Kind::Schedule)
    }

    fn until(&self) -> Option<u32> {
        Declared::until(&self.table)
    }

    /// An undo must restore the timers together with their rows.
    fn is_correctable(&self) -> bool {
        true
    }

    fn due_call(&self) -> Option<Box<dyn Any>> {
        let (name, run): (&'static str, Run<K>) = (self.table.name, self.run);
        let call: DueCall = Box::new(move |tables, at, mut stored| {
            let key: Option<K> = K::take_from(&mut stored).filter(|_| stored.is_empty());
            run(tables, at, key.ok_or_else(|| StoreError::undecodable(name, "its key has another type"))?)
        });
        Some(Box::new(call))
    }

    fn hash_row(&self, key: &[u8], value: &[u8]) -> Result<u64, StateMachineError> {
        self.table.hash_row(key, value)
    }

    fn transcode(&self, value: &[u8]) -> Result<Vec<u8>, StateMachineError> {
        self.table.transcode(value)
    }

    fn fields(&self) -> Option<&'static [&'static str]> {
        self.table.fields()
    }

    fn types(&self) -> (Shape, Recode) {
        self.table.types()
    }
}
