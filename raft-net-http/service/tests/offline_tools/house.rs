//! The releases of the auction house: in memory, with shards, and in the store.

use std::{collections::BTreeMap, time::Duration};

use raft_service::{
    ClusterTime, Feed, FeedView, Outbox, Position, Queries, Service, ServiceBuilder, Sharded, StateMachine,
    store::{AnyTable, FeedTable, OutboxTable, Store, StoreResult, Table, Transaction, View},
};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    Open {
        lot: String,
        millis: u64,
    },
    Bid {
        lot: String,
        user: String,
        cents: u64,
    },
    /// Returns the size of one instalment.
    Split {
        lot: String,
        parts: u64,
    },
    /// `key` selects the shard.
    Erase {
        user: String,
        key: String,
    },
    Delivered(u64),
}

pub(super) fn open(lot: &str, millis: u64) -> Command {
    Command::Open { lot: lot.to_owned(), millis }
}

pub(super) fn bid(lot: &str, user: &str, cents: u64) -> Command {
    Command::Bid { lot: lot.to_owned(), user: user.to_owned(), cents }
}

/// Longer than any test.
pub(super) const LONG: u64 = 3_600_000;

/// A bid returns the user that it has outbid.
pub(super) type Output = Option<String>;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Effect {
    Charge { user: String, cents: u64 },
    Outbid { user: String },
    Erased,
}

impl Effect {
    fn is_about(&self, name: &str) -> bool {
        matches!(self, Effect::Charge { user, .. } | Effect::Outbid { user } if user == name)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Lot<P> {
    pub(super) price: P,
    pub(super) bidder: Option<String>,
    pub(super) closes: Option<ClusterTime>,
}

/// How a release stores a price.
pub(super) trait Schema:
    Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static
{
    const VERSION: u32 = 2;
    /// Whether `Split` into 0 parts panics.
    const HAS_BUG: bool = false;
    fn new(at: Position, cents: u64) -> Self;
    fn cents(&self) -> u64;
}

impl Schema for u64 {
    const VERSION: u32 = 1;

    fn new(_: Position, cents: u64) -> u64 {
        cents
    }

    fn cents(&self) -> u64 {
        *self
    }
}

// ANCHOR: type_change
/// Version 1 has stored a price as a number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Price {
    Old(u64),
    New { cents: u64, currency: String },
}

/// Keeps the old form until all nodes can read the new one.
fn price(at: Position, cents: u64) -> Price {
    if at.version >= 2 { Price::New { cents, currency: "EUR".into() } } else { Price::Old(cents) }
}
// ANCHOR_END: type_change

impl Schema for Price {
    fn new(at: Position, cents: u64) -> Price {
        price(at, cents)
    }

    fn cents(&self) -> u64 {
        let (Price::Old(cents) | Price::New { cents, .. }) = self;
        *cents
    }
}

/// The usual serde migration: it reads both forms, and writes the new one.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Naive {
    cents: u64,
    currency: String,
}

impl<'de> Deserialize<'de> for Naive {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Naive, D::Error> {
        Ok(Naive::new(Position::default(), Price::deserialize(from)?.cents()))
    }
}

impl Schema for Naive {
    fn new(_: Position, cents: u64) -> Naive {
        Naive { cents, currency: "EUR".into() }
    }

    fn cents(&self) -> u64 {
        self.cents
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Buggy(u64);

impl Schema for Buggy {
    const HAS_BUG: bool = true;

    fn new(_: Position, cents: u64) -> Buggy {
        Buggy(cents)
    }

    fn cents(&self) -> u64 {
        self.0
    }
}

/// A changed rule without a new version: it keeps a tenth of each price.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Fee(u64);

impl Schema for Fee {
    fn new(_: Position, cents: u64) -> Fee {
        Fee(cents - cents / 10)
    }

    fn cents(&self) -> u64 {
        self.0
    }
}

impl<P: Schema> Lot<P> {
    fn new(at: Position, millis: u64) -> Lot<P> {
        Lot { price: P::new(at, 0), bidder: None, closes: Some(at.time.after(Duration::from_millis(millis))) }
    }

    /// Returns the previous bidder.
    fn bid(&mut self, at: Position, user: String, cents: u64) -> Option<String> {
        self.price = P::new(at, cents);
        self.bidder.replace(user)
    }

    fn split(&self, parts: u64) -> Output {
        let cents = self.price.cents();
        Some(if P::HAS_BUG { cents / parts } else { cents.checked_div(parts)? }.to_string())
    }

    fn close_if_due(&mut self, now: ClusterTime) -> Option<Effect> {
        self.closes.take_if(|closes| *closes <= now)?;
        Some(Effect::Charge { user: self.bidder.clone()?, cents: self.price.cents() })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct House<P> {
    pub(super) lots: BTreeMap<String, Lot<P>>,
    pub(super) changes: Feed<Effect>,
    pub(super) effects: Outbox<Effect>,
}

impl<P> Default for House<P> {
    fn default() -> House<P> {
        House { lots: BTreeMap::new(), changes: Feed::default(), effects: Outbox::default() }
    }
}

pub(super) fn house<P: Schema>() -> ServiceBuilder<House<P>> {
    Service::builder(House::default())
}

impl<P: Schema> StateMachine for House<P> {
    type Command = Command;
    type Output = Output;

    fn apply(&mut self, at: Position, command: Command) -> Output {
        match command {
            Command::Open { lot, millis } => drop(self.lots.insert(lot, Lot::new(at, millis))),
            Command::Bid { lot, user, cents } => {
                let user = self.lots.get_mut(&lot)?.bid(at, user, cents)?;
                self.changes.push(at, Effect::Outbid { user: user.clone() });
                self.effects.push(at, Effect::Outbid { user: user.clone() }).ok()?;
                return Some(user);
            }
            Command::Split { lot, parts } => return self.lots.get(&lot)?.split(parts),
            // ANCHOR: erase
            Command::Erase { user, .. } => {
                for lot in self.lots.values_mut() {
                    lot.bidder.take_if(|bidder| *bidder == user);
                }
                let events = self.changes.events_mut().chain(self.effects.events_mut());
                events.filter(|event| event.is_about(&user)).for_each(|event| *event = Effect::Erased);
            }
            // ANCHOR_END: erase
            Command::Delivered(number) => self.effects.acknowledge(number),
        }
        None
    }

    // ANCHOR: erased_outputs
    fn erased_outputs(command: &Command) -> Option<impl Fn(&Output) -> bool> {
        let Command::Erase { user, .. } = command else { return None };
        Some(move |outbid: &Output| outbid.as_ref() == Some(user))
    }
    // ANCHOR_END: erased_outputs

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.lots.values().filter_map(|lot| lot.closes).min()
    }

    fn fire(&mut self, at: Position) {
        for charge in self.lots.values_mut().filter_map(|lot| lot.close_if_due(at.time)) {
            let _ = self.effects.push(at, charge);
        }
    }

    fn version(&self) -> u32 {
        P::VERSION
    }

    fn clone_for_snapshot(&self) -> Option<Self> {
        (P::VERSION > 1).then(|| self.clone())
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.changes.view())
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        Some(self.effects.view())
    }
}

impl<P: Schema> Queries for House<P> {
    type Query = String;
    type Answer = Option<u64>;

    fn answer(&self, lot: String) -> Option<u64> {
        Some(self.lots.get(&lot)?.price.cents())
    }
}

impl<P: Schema> Sharded for House<P> {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        match command {
            Command::Open { lot, .. } | Command::Bid { lot, .. } | Command::Split { lot, .. } => Some(lot),
            Command::Erase { key, .. } => Some(key),
            Command::Delivered(_) => None,
        }
    }

    fn query_key(lot: &String) -> Option<impl AsRef<[u8]>> {
        Some(lot)
    }
}

pub(super) const LOTS: Table<String, Lot<Price>> = Table::new("lots");
pub(super) const CHANGES: FeedTable<Effect> = FeedTable::new("changes", 1000);
pub(super) const EFFECTS: OutboxTable<Effect> = OutboxTable::new("effects", 1000);

/// Without `LOGS_ROWS`, it logs commands, like release 0.2.0.
pub(super) struct Disk<const HAS_BUG: bool = false, const LOGS_ROWS: bool = true>;

pub(super) fn lots(tables: &View) -> StoreResult<BTreeMap<String, Lot<Price>>> {
    tables.range(LOTS, ..)?.collect()
}

impl<const HAS_BUG: bool, const LOGS_ROWS: bool> Store for Disk<HAS_BUG, LOGS_ROWS> {
    type Command = Command;
    type Output = Output;
    const TABLES: &[&dyn AnyTable] = &[&LOTS, &CHANGES, &EFFECTS];
    const VERSION: u32 = 3;
    const LOGS_ROWS: bool = LOGS_ROWS;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<Output> {
        match command {
            Command::Open { lot, millis } => tables.insert(LOTS, &lot, &Lot::new(at, millis))?,
            Command::Bid { lot: name, user, cents } => {
                let Some(mut lot) = tables.get(LOTS, &name)? else { return Ok(None) };
                let outbid = lot.bid(at, user, cents);
                if let Some(user) = outbid.clone() {
                    tables.publish(CHANGES, at, &Effect::Outbid { user: user.clone() })?;
                    tables.enqueue(EFFECTS, at, &Effect::Outbid { user })?.unwrap();
                }
                return tables.insert(LOTS, &name, &lot).map(|()| outbid);
            }
            Command::Split { lot, parts } => {
                assert!(!HAS_BUG || parts > 0, "attempt to divide by zero");
                return Ok(tables.get(LOTS, &lot)?.and_then(|lot| lot.split(parts)));
            }
            Command::Erase { user, .. } => {
                for (name, lot) in lots(tables)?.into_iter().filter(|it| it.1.bidder.as_ref() == Some(&user))
                {
                    tables.insert(LOTS, &name, &Lot { bidder: None, ..lot })?;
                }
                let erase = |event: &mut Effect| {
                    if event.is_about(&user) {
                        *event = Effect::Erased;
                    }
                };
                tables.update_events(CHANGES, erase)?;
                tables.update_events(EFFECTS, erase)?;
            }
            Command::Delivered(number) => tables.acknowledge(EFFECTS, number)?,
        }
        Ok(None)
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&Output) -> bool> {
        House::<Price>::erased_outputs(command)
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        Ok(lots(tables)?.values().filter_map(|lot| lot.closes).min())
    }

    fn fire(tables: &mut Transaction, at: Position) -> StoreResult<()> {
        for (name, mut lot) in lots(tables)? {
            if let Some(charge) = lot.close_if_due(at.time) {
                tables.enqueue(EFFECTS, at, &charge)?.unwrap();
            }
            tables.insert(LOTS, &name, &lot)?;
        }
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}
