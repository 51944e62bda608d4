//! The offline tools change only what the user has changed, and name what they drop.

use std::collections::BTreeMap;

use raft_service::{
    Conversion, Outbox, Position,
    store::{self, AnyTable, OutboxTable, Store, StoreResult, Table, Transaction},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    exports::{Any, empty_backup},
    *,
};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Account {
    price: f64,
    profile: Value,
    readings: Vec<Value>,
}

const ACCOUNTS: Table<u8, Account> = Table::new("accounts");
const CHARGES: OutboxTable<u8> = OutboxTable::named("charges", 9);

struct Bank<const LISTS_OUTBOX: bool>;

impl<const LISTS_OUTBOX: bool> Store for Bank<LISTS_OUTBOX> {
    type Command = ();
    type Output = ();
    const TABLES: &[&dyn AnyTable] = if LISTS_OUTBOX { &[&ACCOUNTS, &CHARGES] } else { &[&ACCOUNTS] };

    fn apply(_: &mut Transaction, _: Position, (): ()) -> StoreResult<()> {
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test]
async fn a_tool_that_prints_whole_floats_as_integers_changes_nothing() {
    let folder = Folder::new();
    let empty = empty_backup(&folder).await;
    let account =
        Account { price: 2.0, profile: json!({ "zoom": 2.0 }), readings: vec![json!(-3.0), json!(4)] };
    let edit = |lines: Result<String, String>| {
        assert!(lines.as_ref().unwrap().contains(r#""price":2.0"#), "a typed float stays a number");
        lines.unwrap().replace(".0", "")
    };
    empty().into_memory(folder.path("memory"), Any(account.clone())).unwrap();
    let program = || Service::builder(Any(Account::default()));
    let again =
        folder.import(program(), edit(program().run(&["export", &folder.path("memory")])), "a").unwrap();
    assert_eq!(Conversion::from_memory(again, Any(Account::default())).unwrap().0.0, account);

    empty()
        .into_store::<Bank<true>>(folder.path("store"), |it, _| Ok(it.insert(ACCOUNTS, &1, &account)?))
        .unwrap();
    let program = store::builder::<Bank<true>>;
    let again =
        folder.import(program(), edit(program().run(&["export", &folder.path("store")])), "b").unwrap();
    assert_eq!(
        Conversion::from_store::<Bank<true>>(again).unwrap().0.get(ACCOUNTS, &1).unwrap(),
        Some(account)
    );
}

#[tokio::test]
async fn format_3_has_plain_floats_that_survive_such_a_tool() {
    let folder = Folder::new();
    let profile = json!({ "view": { "zoom": 2.0, "pages": 2 }, "both": [5, 5.0], "zero": -0.0 });
    let account = Account { price: 2.0, profile, readings: vec![json!(-3.0), json!(4)] };
    let empty = empty_backup(&folder).await;
    empty().into_memory(folder.path("memory"), Any(account.clone())).unwrap();
    let program = || Service::builder(Any(Account::default()));
    let lines = program().run(&["export", &folder.path("memory")]).unwrap();
    let fixture = include_str!("floats-3.jsonl");
    assert!(lines.lines().skip(1).eq(fixture.lines().skip(1)), "\n{lines}");
    let again = folder.import(program(), fixture.replace(".0", ""), "a").unwrap();
    assert_eq!(Conversion::from_memory(again, Any(Account::default())).unwrap().0.0, account);
}

#[tokio::test]
async fn a_whole_float_becomes_an_integer_only_where_the_type_needs_one() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "op")]
    enum Buffered {
        Row { count: i32, free: Value },
    }
    type Rows = BTreeMap<u8, (u64, Value, Option<Buffered>)>;
    let folder = Folder::new();
    let empty = empty_backup(&folder).await;
    let program = || Service::builder(Any(Rows::new()));
    for (name, buffered) in [("plain", None), ("tagged", Some(Buffered::Row { count: -7, free: json!(2.0) }))]
    {
        let rows = Rows::from_iter((1..=3).map(|key| (key, (7, json!(2.0), buffered.clone()))));
        empty().into_memory(folder.path(name), Any(rows.clone())).unwrap();
        let text = program().run(&["export", &folder.path(name)]).unwrap();
        let text =
            text.replace("[7,", "[7.0,").replace(":-7,", ":-7.0,").replace(r#""key":1"#, r#""key":1.0"#);
        let again = folder.import(program(), &text, &format!("{name}-again")).unwrap();
        assert_eq!(Conversion::from_memory(again, Any(Rows::new())).unwrap().0.0, rows);

        let last = r#""key":3,"value":[7.0"#;
        for number in ["1.5", "-1.0", "9007199254740993.0"] {
            let edited = text.replace(last, &last.replace("7.0", number));
            assert_refused(folder.import(program(), edited, "refused"), &["line 5:", "expected u64"]);
        }
        let (old, new, parts) = match buffered {
            None => (r#""key":3"#, r#""key":1"#, ["line 5:", "twice"]),
            Some(_) => (r#""free":2"#, r#""extra":1,"free":2"#, ["line 3:", "extra"]),
        };
        assert_refused(folder.import(program(), text.replace(old, new), "refused"), &parts);
    }
}

#[tokio::test]
async fn the_key_of_a_table_may_be_a_whole_float() {
    let folder = Folder::new();
    let (empty, stored) = (empty_backup(&folder).await, folder.path("store"));
    empty()
        .into_store::<Bank<true>>(&stored, |it, _| Ok(it.insert(ACCOUNTS, &1, &Account::default())?))
        .unwrap();
    let program = store::builder::<Bank<true>>;
    let text = program().run(&["export", &stored]).unwrap();
    let import =
        |key: &str| folder.import(program(), text.replace(r#""key":1"#, &format!(r#""key":{key}"#)), key);
    let (tables, _) = Conversion::from_store::<Bank<true>>(import("2.0").unwrap()).unwrap();
    assert_eq!(tables.get(ACCOUNTS, &2).unwrap(), Some(Account::default()));
    assert_refused(import("2.5"), &["in `key`"]);
}

#[test]
fn an_import_names_the_line_that_is_not_utf_8() {
    let folder = Folder::new();
    let text: &str = include_str!("memory-2.jsonl");
    let (before, after) = text.split_once("clock").unwrap();
    let line = format!("line {} is not UTF-8", before.lines().count());
    for word in [&b"S\xe4le"[..], b"caf\xe9", b"\x80"] {
        let edited = [before.as_bytes(), word, after.as_bytes()].concat();
        let imported = folder.import(house::house::<house::Price>(), edited, "out");
        assert_refused(imported, &[&line, "save the file as UTF-8"]);
    }
    let without_mark = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    assert_refused(
        folder.import(house::house::<house::Price>(), without_mark, "out"),
        &["line 1 is not UTF-8"],
    );
}

#[test]
fn an_import_reports_the_rows_of_each_collection() {
    let folder = Folder::new();
    let report = |text: &str, name| {
        let kept = text.lines().filter(|line| !line.contains(r#""key":"vase""#));
        fs::write(folder.path("edited"), String::from_iter(kept)).unwrap();
        let arguments = ["import", &folder.path("edited"), "--out", &folder.path(name)];
        house::house::<house::Price>().run_with(&arguments, &mut Vec::new()).unwrap()
    };
    let second = report(include_str!("memory-2.jsonl"), "second");
    assert!(second.contains("lots: 2 rows before, 1 after (-1)\n"), "{second}");
    assert!(second.contains("effects.feed.events: 2 rows before, 2 after\n"), "{second}");
    assert!(report(include_str!("memory-1.jsonl"), "first").contains("lots: 1 rows\n"));
}

#[tokio::test]
async fn no_tool_drops_an_outbox_that_the_type_does_not_list() {
    let folder = Folder::new();
    let (empty, stored) = (empty_backup(&folder).await, folder.path("store"));
    empty().into_store::<Bank<true>>(&stored, |it, at| Ok(it.enqueue(CHARGES, at, &1)?.map(drop)?)).unwrap();
    assert_refused(Conversion::from_store::<Bank<false>>(&stored), &["1 events wait in `charges`"]);
    let summary = store::builder::<Bank<false>>().run_with(&["export", &stored, "--lossy"], &mut Vec::new());
    assert!(summary.unwrap().contains("`charges` is not in `Store::TABLES`"));

    let mut outbox = Outbox::new(9);
    let numbers = [1, 2, 3].map(|event: u8| outbox.push(empty().at(), event).unwrap());
    outbox.acknowledge(numbers[0]);
    empty().into_memory(folder.path("memory"), Any(BTreeMap::from([(1, outbox)]))).unwrap();
    let old =
        || Conversion::from_memory(folder.path("memory"), Any(BTreeMap::<u8, Outbox<u8>>::new())).unwrap();
    assert_refused(old().1.into_memory(folder.path("new"), Any(())), &["2 events wait", "`OUTBOXES`"]);
    old().1.into_memory(folder.path("new"), old().0).unwrap();
}
