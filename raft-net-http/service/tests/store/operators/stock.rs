//! A store with values of many types, for SQL and for exact corrections.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, UNIX_EPOCH},
};

use raft_harness::shapes::{Shape, shapes};
use raft_service::{
    Position,
    store::{self, AnyTable, Index, OutboxTable, Schedule, Sequence, Store, StoreResult, Table, Transaction},
};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::metering::Site;

/// Like the decimals of other crates, it writes text, and also reads a number.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Price(String);

impl<'de> Deserialize<'de> for Price {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Price, D::Error> {
        Ok(Price(match Value::deserialize(from)? {
            Value::String(text) => text.chars().take(24).collect(),
            other => other.to_string(),
        }))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Item {
    pub(super) id: i64,
    #[serde(alias = "title")]
    pub(super) name: String,
    pub(super) code: Option<u32>,
    pub(super) price: Option<Price>,
    pub(super) share: f32,
    pub(super) weight: f64,
    pub(super) serial: u128,
    pub(super) is_sold: bool,
    pub(super) sizes: Vec<u8>,
    pub(super) tags: HashSet<String>,
    pub(super) counts: HashMap<String, u8>,
}

store::tables! {
    const ITEMS: Table<(u8, u32), Item> = Table::new("items").correctable().key_names(&["shop", "id"]);
    const BY_CODE: Index<(u8, u32), Item, (Option<u32>, u32)> =
        ITEMS.index("by_code", |(_, id), item| (item.code, item.code.map_or(*id, |_| 0))).unique();
    const BY_TAG: Index<(u8, u32), Item, String> =
        ITEMS.multi_index("by_tag", |_, item| item.tags.iter().cloned().collect());
    const SHAPES: Table<u32, Shape> = Table::new("shapes").correctable();
    const FILES: Table<u8, Vec<u8>> = Table::new("files").correctable();
    const MAPS: Table<u8, HashMap<String, u8>> = Table::new("my maps").correctable();
    const IDS: Sequence = Sequence::new("ids");
    const MAILS: OutboxTable<u32> = OutboxTable::new("mails", 1000);
    const CHECKS: Schedule<u32> =
        Schedule::new("checks", |tables, _, id| tables.remove(ITEMS, &(1, id)).map(drop));
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    /// Adds this many items to shop 1.
    Add(u32),
    /// Gives an item this name, or deletes it.
    Rename(u32, Option<String>),
    /// Writes the values of `random_items` and `plain_shapes`.
    Fill(u32),
    Upload(u8, usize),
    Erase(u32),
}

pub(super) struct Stock;

impl Store for Stock {
    type Command = Command;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = TABLES;

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<u64> {
        match command {
            Command::Add(count) => {
                for _ in 0..count {
                    let id = tables.next_id(IDS)? as u32;
                    let tags = (0..8).map(|tag| format!("t{tag}")).collect();
                    let counts = (0..8).map(|count| (format!("c{count}"), count)).collect();
                    let item = Item {
                        name: format!("n{id}"),
                        code: Some(id),
                        tags,
                        counts,
                        sizes: vec![3, 1, 2],
                        ..Item::default()
                    };
                    tables.create(ITEMS, &(1, id), &item)?;
                }
            }
            Command::Rename(id, Some(name)) => {
                let item: Item = tables.get(ITEMS, &(1, id))?.unwrap_or_default();
                tables.insert(ITEMS, &(1, id), &Item { name, ..item })?;
                tables.enqueue(MAILS, at, &id)??;
                tables.schedule(CHECKS, &id, UNIX_EPOCH + Duration::from_secs(9_000_000_000))?;
            }
            Command::Rename(id, None) | Command::Erase(id) => _ = tables.remove(ITEMS, &(1, id))?,
            Command::Fill(count) => {
                for ((id, shape), item) in (0..).zip(plain_shapes(count)).zip(random_items(count)) {
                    tables.insert(SHAPES, &id, &shape)?;
                    tables.insert(ITEMS, &(2, id), &item)?;
                }
            }
            Command::Upload(id, bytes) => tables.insert(FILES, &id, &vec![100; bytes])?,
        }
        Ok(at.id.index.0)
    }

    fn erased_outputs(command: &Command) -> Option<impl Fn(&u64) -> bool> {
        matches!(command, Command::Erase(_)).then_some(|_: &u64| false)
    }

    fn is_refusal(_: &u64) -> bool {
        false
    }
}

/// Text does not keep the payload of a NaN, which these values compare.
pub(super) fn plain_shapes(count: u32) -> impl Iterator<Item = Shape> {
    shapes(2 * count as usize)
        .into_iter()
        .filter(|it| !format!("{it:?}").contains("NaN"))
        .take(count as usize)
}

pub(super) fn random_items(count: u32) -> Vec<Item> {
    let mut random = fastrand::Rng::with_seed(157);
    let mut item = |id| {
        let text = |random: &mut fastrand::Rng| -> String {
            (0..random.usize(..5))
                .map(|_| {
                    random.choice("a\"'\\\0\n $7é\u{feff}\u{202e}😀".chars().collect::<Vec<_>>()).unwrap()
                })
                .collect()
        };
        Item {
            id: random.i64(..) >> random.u32(..64),
            name: text(&mut random),
            code: random.bool().then_some(1000 + id),
            price: random.bool().then(|| Price(format!("{}.{}0", random.u64(..1 << 55), random.u8(..)))),
            share: random.f32() * 1e-3,
            weight: [f64::INFINITY, -0.0, 2.0, 1e300, random.f64()][random.usize(..5)],
            serial: (random.u64(..1 << 63) >> random.u32(..63)).into(),
            is_sold: random.bool(),
            sizes: (0..random.u8(..3)).map(|_| random.u8(..)).collect(),
            tags: (0..random.u8(..3)).map(|_| text(&mut random)).collect(),
            counts: HashMap::new(),
        }
    };
    (0..count).map(&mut item).collect()
}

impl Site {
    pub(super) fn stock() -> Site {
        Site::of::<Stock>(|_| {})
    }

    /// Returns the index of the entry.
    pub(super) fn run(&self, command: Value) -> u64 {
        self.raftctl(&["write", &command.to_string()]).unwrap().trim().parse().unwrap()
    }

    pub(super) fn sql(&self, arguments: &[&str]) -> Result<Vec<Value>, String> {
        self.raftctl(&[&["--json", "sql"], arguments].concat()).map(|lines| super::parsed(&lines))
    }

    /// Returns the path of a new export.
    pub(super) fn export(&self, name: &str) -> String {
        let (backup, export) = (self.path(&format!("{name}.backup")), self.path(name));
        self.raftctl(&["backup", "save", &backup]).unwrap();
        offline(&["export", &backup, "--out", &export]).unwrap();
        export
    }
}

/// Returns the output and the summary.
pub(super) fn offline(arguments: &[&str]) -> Result<(String, String), String> {
    let mut out: Vec<u8> = Vec::new();
    let summary = store::builder::<Stock>().run_offline(arguments, &mut out).map_err(|it| it.to_string())?;
    Ok((String::from_utf8(out).unwrap(), summary))
}
