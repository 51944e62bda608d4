//! Keys, deadlines, queues, backups, upgrades and the stored format.

use std::{
    collections::{BTreeSet, HashSet},
    fs,
    ops::{Bound, RangeBounds},
    path::Path,
};

use raft_service::{
    BatchStateMachine, ErrorKind, FeedEvent, Position, Queries,
    store::{AnyTable, Rows, Store, StoreMachine, StoreResult, Table, Transaction},
};
use serde::{Deserialize, Serialize};

use super::{COUNTS, Command, FLOOR, ITEMS, MAIL, MARKS, Shop, add, alone, back_up, count, restored, until};

fn keys(rows: StoreResult<Rows<(Vec<u8>, i16), ()>>) -> Vec<(Vec<u8>, i16)> {
    rows.unwrap().map(|row| row.unwrap().0).collect()
}

#[tokio::test]
async fn ranges_and_prefixes_select_the_same_keys_as_in_a_sorted_set() {
    let data = tempfile::tempdir().unwrap();
    let (raft, mut all) = (alone::<Shop>(data.path()).await.unwrap(), BTreeSet::new());
    raft.write(Command::Mail("a row of another table".into())).await.unwrap();
    for bytes in [&[255][..], &[], &[0, 1], &[0], &[0, 0]] {
        for number in [i16::MAX, -1, 0] {
            raft.write(Command::Mark(bytes.to_vec(), number)).await.unwrap();
            all.insert((bytes.to_vec(), number));
        }
    }
    let checked = raft.read(move |tables| {
        let bounds =
            all.iter().flat_map(|it| [Bound::Included(it), Bound::Excluded(it)]).chain([Bound::Unbounded]);
        for range in
            bounds.clone().flat_map(|start| bounds.clone().map(move |end| (start.cloned(), end.cloned())))
        {
            let expected = Vec::from_iter(all.iter().filter(|key| range.contains(key)).cloned());
            assert_eq!(keys(tables.range(MARKS, range)), expected);
        }
        assert_eq!(keys(tables.with_prefix(MARKS, &vec![0])), [-1, 0, i16::MAX].map(|it| (vec![0], it)));
        assert_eq!(tables.range(MARKS, ..).unwrap().next_back().unwrap().unwrap().0, (vec![255], i16::MAX));
        tables.get(Table::<(), ()>::new("other"), &()).unwrap_err().to_string()
    });
    assert!(checked.await.unwrap().contains("add it to `Store::TABLES`"));
    raft.node().shutdown().await;
}

#[tokio::test]
async fn a_read_gets_each_row_once_from_either_end_of_a_long_range() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    // A page of a scan ends after some rows, or after some bytes.
    let all = Vec::from_iter((0..120).map(|it| (vec![it; if it % 9 == 0 { 20_000 } else { 1 }], 0)));
    for (bytes, number) in all.clone() {
        raft.write(Command::Mark(bytes, number)).await.unwrap();
    }
    let checked = raft.read(move |tables| {
        let mut random = fastrand::Rng::with_seed(1);
        for forward_share in 0..=20 {
            let (mut rows, mut expected) = (tables.range(MARKS, ..).unwrap(), all.iter().cloned());
            for _ in 0..all.len() + 3 {
                let (row, key) = match random.u8(..20) < forward_share {
                    true => (rows.next(), expected.next()),
                    false => (rows.next_back(), expected.next_back()),
                };
                assert!(row.map(|it| it.unwrap().0) == key);
            }
        }
    });
    checked.await.unwrap();
    raft.node().shutdown().await;
}

#[tokio::test]
async fn a_backup_restores_rows_deadlines_and_queues_and_raises_counters() {
    let data = tempfile::tempdir().unwrap();
    let [old, new, file] = ["old", "new", "backup"].map(|name| data.path().join(name));
    let (raft, mut numbers) = (alone::<Shop>(&old).await.unwrap(), Vec::new());
    for name in ["pear", "apple", "apple", "apple", "apple"] {
        raft.write(add(name)).await.unwrap();
        numbers.push(raft.read(|tables| tables.last_event_number(COUNTS).unwrap()).await.unwrap());
    }
    for (text, fits) in [("a", true), ("b", true), ("c", false)] {
        assert_eq!(raft.write(Command::Mail(text.into())).await.unwrap() > 0, fits);
    }
    raft.write(Command::Expire("pear".into(), 500)).await.unwrap();
    back_up(&raft, &file).await;
    raft.node().shutdown().await;

    let raft = restored::<Shop>(&new, &file).await.unwrap();
    until(&raft, |tables| (count(tables, "apple"), count(tables, "pear")) == (4, 0)).await;
    raft.follow::<u64>(Some(numbers[0])).await.unwrap().next().await.unwrap_err();
    let mut reader = raft.follow::<u64>(Some(numbers[2])).await.unwrap();
    raft.write(add("apple")).await.unwrap();
    for apples in 3..=5 {
        assert_eq!(reader.next().await.unwrap().value, apples);
    }
    let (sender, received) = std::sync::mpsc::channel();
    raft.deliver("mail", Command::Delivered, move |event: FeedEvent<String>| {
        std::future::ready(sender.send(event.value).map_err(Into::into))
    });
    until(&raft, |tables| tables.room(MAIL).unwrap() == 2).await;
    raft.write(Command::Mail("d".into())).await.unwrap();
    until(&raft, |tables| tables.room(MAIL).unwrap() == 2).await;
    assert_eq!(Vec::from_iter(received.try_iter()), ["a", "b", "d"]);
    raft.node().shutdown().await;

    let raft = restored::<Shop>(&new, &file).await.unwrap();
    assert_eq!(raft.write(add("apple")).await.unwrap(), 6);
    assert!(raft.read(|tables| tables.get(FLOOR, &()).unwrap()).await.unwrap() > Some(numbers[4]));
    raft.node().shutdown().await;
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct NewItem {
    pub(super) count: u64,
    tags: HashSet<String>,
    #[serde(default)]
    pub(super) label: Option<String>,
}

pub(super) const NEW_ITEMS: Table<String, NewItem> = Table::new("items");
pub(super) const LABELS: Table<String, ()> = Table::new("labels");

/// A later release of the shop, in which `Tag` uses a new field and a new table.
struct NewShop;

impl Store for NewShop {
    type Command = Command;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&NEW_ITEMS, &COUNTS, &LABELS];

    fn apply(tables: &mut Transaction, _: Position, command: Command) -> StoreResult<u64> {
        let Command::Tag(name, label) = command else { panic!("the database contains the other commands") };
        let item = tables.get(NEW_ITEMS, &name)?.unwrap_or_default();
        tables.insert(LABELS, &label, &())?;
        let item = NewItem { label: Some(label).filter(|it| !it.is_empty()), ..item };
        tables.insert(NEW_ITEMS, &name, &item).map(|()| item.count)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test]
async fn a_release_adds_a_table_and_a_field_and_the_old_one_never_drops_their_data() {
    let data = tempfile::tempdir().unwrap();
    let [node, copy, file] = ["node", "copy", "backup"].map(|name| data.path().join(name));
    let old = alone::<Shop>(&node).await.unwrap();
    old.write(add("apple")).await.unwrap();
    old.node().shutdown().await;

    let new = alone::<NewShop>(&node).await.unwrap();
    assert_eq!(new.write(Command::Tag("apple".into(), String::new())).await.unwrap(), 1);
    new.write(Command::Tag("pear".into(), "new".into())).await.unwrap();
    back_up(&new, &file).await;
    new.node().shutdown().await;
    let old = restored::<Shop>(&copy, &file).await.unwrap();
    let warning = old.node().status().await.storage_warning.unwrap();
    assert!(warning.contains("`items`") && warning.contains("label"), "{warning}");
    old.node().shutdown().await;

    let old = alone::<Shop>(&node).await.unwrap();
    let error = old.read(|tables| tables.get(ITEMS, "pear")).await.unwrap().unwrap_err();
    assert_eq!(raft_service::Error::from(error).kind(), ErrorKind::Unavailable);
    let querying = old.node().clone();
    tokio::spawn(async move { querying.read(|it| it.answer("pear".into())).await }).await.unwrap_err();
    assert_eq!(old.write(add("apple")).await.unwrap(), 2);
    old.write(add("pear")).await.unwrap_err();
    assert!(old.node().status().await.recent_apply_failure.unwrap().contains("label"));
    assert_eq!(old.write(add("apple")).await.unwrap(), 3);
}

#[derive(PartialEq, Serialize, Deserialize)]
struct WithoutDefault {
    #[serde(skip_serializing_if = "String::is_empty")]
    text: String,
}

const TEXT: Table<(), WithoutDefault> = Table::new("text");

impl Store for WithoutDefault {
    type Command = String;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&TEXT];

    fn apply(tables: &mut Transaction, _: Position, text: String) -> StoreResult<()> {
        tables.insert(TEXT, &(), &WithoutDefault { text })
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test]
async fn a_command_fails_if_its_row_would_be_unreadable() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<WithoutDefault>(data.path()).await.unwrap();
    raft.write("readable".into()).await.unwrap();
    raft.write(String::new()).await.unwrap_err();
    let reason = raft.node().status().await.recent_apply_failure.unwrap();
    assert!(reason.contains("cannot read back") && reason.contains("has changed nothing"), "{reason}");
    let text = raft.read(|tables| tables.get(TEXT, &())).await.unwrap().unwrap().unwrap().text;
    assert_eq!(text, "readable");
    raft.write("later".into()).await.unwrap();
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Owned {
    #[serde(skip)]
    owner: u8,
}

const OWNED: Table<(), Owned> = Table::new("owned");

impl Store for Owned {
    type Command = u8;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&OWNED];

    fn apply(tables: &mut Transaction, _: Position, owner: u8) -> StoreResult<()> {
        tables.insert(OWNED, &(), &Owned { owner })
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test]
async fn a_command_fails_if_its_row_would_change() {
    let data = tempfile::tempdir().unwrap();
    let raft = alone::<Owned>(data.path()).await.unwrap();
    raft.write(0).await.unwrap();
    raft.write(1).await.unwrap_err();
    let reason = raft.node().status().await.recent_apply_failure.unwrap();
    assert!(reason.contains("`owned`") && reason.contains("`Transient`"), "{reason}");
    raft.write(0).await.unwrap();
}

#[tokio::test]
async fn the_first_command_after_a_restore_can_fail() {
    let data = tempfile::tempdir().unwrap();
    let [node, copy, file] = ["node", "copy", "backup"].map(|name| data.path().join(name));
    let raft = alone::<WithoutDefault>(&node).await.unwrap();
    raft.write("saved".into()).await.unwrap();
    back_up(&raft, &file).await;
    let raft = restored::<WithoutDefault>(&copy, &file).await.unwrap();
    raft.write(String::new()).await.unwrap_err();
    assert_eq!(raft.read(|tables| tables.get(TEXT, &())).await.unwrap().unwrap().unwrap().text, "saved");
}

#[tokio::test]
async fn without_skips_such_a_command_stops_the_node() {
    let data = tempfile::tempdir().unwrap();
    let settings =
        crate::support::settings(data.path(), &[("address", "127.0.0.1:7001"), ("skip_panics", "false")]);
    let raft = super::start::<WithoutDefault>(settings).await.unwrap();
    raft.write(String::new()).await.unwrap_err();
    let reason = raft.node().stopped().await.unwrap();
    assert!(reason.contains("cannot read back") && reason.contains("`skip_panics` is off"), "{reason}");
}

#[tokio::test]
async fn a_backup_of_format_1_stays_readable() {
    let data = tempfile::tempdir().unwrap();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/store/format-1.backup");
    let raft = restored::<Shop>(data.path(), &file).await.unwrap();
    until(&raft, |it| (count(it, "apple"), count(it, "pear"), it.room(MAIL).unwrap()) == (4, 0, 0)).await;
    raft.node().shutdown().await;
}

/// The file has no records, so it fits a new log.
#[tokio::test]
async fn a_database_of_format_1_stays_readable() {
    let data = tempfile::tempdir().unwrap();
    fs::create_dir(data.path().join("store")).unwrap();
    fs::write(
        data.path().join(super::DATABASE),
        fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/store/format-1.redb")).unwrap(),
    )
    .unwrap();
    let raft = alone::<Shop>(data.path()).await.unwrap();
    assert_eq!(raft.write(add("apple")).await.unwrap(), 5);
    raft.node().shutdown().await;
}

#[test]
fn an_incomplete_or_newer_snapshot_fails_its_check() {
    let check = |mut bytes: &[u8]| StoreMachine::<Shop>::check_snapshot(&mut bytes);
    let snapshot = b"\xC1store\xC1\x01\x07\0\0\0floor\0\0\x01\0\0\0\x05\0\0\0\0";
    check(snapshot).unwrap();
    assert!((0..snapshot.len()).all(|length| check(&snapshot[..length]).is_err()));
    check(&[&snapshot[..], b"x"].concat()).unwrap_err();
    assert!(check(b"\xC1store\xC1\x02").unwrap_err().to_string().contains("upgrade"));
}
