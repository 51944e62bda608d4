//! The subcommands for a store that logs rows.

use raft_service::{
    ClusterTime, Position,
    raft_actor::backup::BackupReader,
    store::{self, AnyTable, Store, StoreResult, Table, Transaction, View},
};
use serde_json::json;

use super::{house::*, *};

/// Returns the lines of a replay, and its summary.
fn replay(program: impl Program, arguments: &[&str]) -> (Vec<Value>, Result<String, String>) {
    let mut out = Vec::new();
    let result = program.run_with(&[&["replay"], arguments].concat(), &mut out);
    (values(str::from_utf8(&out).unwrap()), result)
}

fn split(parts: u64) -> Command {
    Command::Split { lot: "vase".to_owned(), parts }
}

/// It has no feed and no outbox, and its lots have the type `V`.
struct Stranger<V>(V);

impl<V: PartialEq + serde::Serialize + serde::de::DeserializeOwned + 'static> Store for Stranger<V> {
    type Command = ();
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&Table::<String, V>::new("lots")];
    const VERSION: u32 = 3;

    fn apply(_: &mut Transaction, _: Position, (): ()) -> StoreResult<()> {
        panic!("this build runs no command")
    }

    fn is_refusal((): &()) -> bool {
        false
    }
}

#[tokio::test]
async fn a_replay_lists_each_command_and_each_fire_with_its_rows_in_any_build() {
    let folder = Folder::new();
    let raft = folder.start(store::builder::<Disk<true>>(), "data", &[]).await;
    for command in [open("vase", LONG), bid("vase", "a", 100)] {
        raft.write(command).await.unwrap();
    }
    for _retry in 0..2 {
        write_as(&raft, 1, bid("vase", "b", 200)).await;
    }
    raft.write(split(0)).await.unwrap_err();
    raft.write(open("clock", 1)).await.unwrap();
    raft.wait_for(|tables| lots(tables).unwrap()["clock"].closes.is_none().then_some(())).await.unwrap();
    raft.node().shutdown().await;

    let data = folder.path("data");
    let (lines, summary) = replay(store::builder::<Disk>(), &[&data]);
    assert!(summary.unwrap().starts_with("applied 5 commands"));
    let [_, _, outbid, failed, _, fire, _digest] = &lines[..] else { panic!("{lines:?}") };
    let event =
        |table: &str| json!({"table": table, "key": outbid["index"], "value": {"Outbid": {"user": "a"}}});
    let [change, effect, lot] = &outbid["rows"].as_array().unwrap()[..] else { panic!("{outbid}") };
    assert_eq!([change, effect], [&event("changes"), &event("effects")]);
    assert_eq!(
        [&outbid["output"], &lot["table"], &lot["key"], &lot["value"]["bidder"]],
        ["a", "lots", "vase", "b"]
    );
    assert_eq!(failed, &json!({"index": failed["index"], "command": split(0), "failed": true, "rows": []}));
    assert!(
        fire["fire"] == true && fire.get("command").is_none() && fire["rows"][0]["key"] == "clock",
        "{fire}"
    );

    let (theirs, summary) = replay(store::builder::<Stranger<Lot<Price>>>(), &[&data]);
    assert!(summary.unwrap().starts_with("applied 5 commands"));
    let rows = theirs[2]["rows"].as_array().unwrap();
    let is_event = |row: &&Value| row["value"] == change["value"] && row["key"]["$bytes"].is_string();
    assert!(rows.iter().filter(is_event).count() == 2 && rows.last() == Some(lot), "{rows:?}");

    let (undecodable, summary) = replay(store::builder::<Stranger<bool>>(), &[&data]);
    assert_eq!(undecodable, theirs[..6]);
    let summary = summary.unwrap();
    assert!(summary.starts_with("warning: ") && summary.contains("`lots`"), "{summary}");
}

const TOTAL: Table<(), u64> = Table::new("total");

/// Adds `FACTOR` times the command, and panics for the factor 0. The command 0 erases its own output.
struct Adder<const FACTOR: u64>;

impl<const FACTOR: u64> Store for Adder<FACTOR> {
    type Command = u64;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&TOTAL];

    fn apply(tables: &mut Transaction, _: Position, number: u64) -> StoreResult<u64> {
        assert!(FACTOR > 0, "the factor is 0");
        let total = tables.get(TOTAL, &())?.unwrap_or(0) + if number > 1 { FACTOR * number } else { number };
        tables.insert(TOTAL, &(), &total).map(|()| total)
    }

    fn is_refusal(_: &u64) -> bool {
        false
    }

    fn erased_outputs(number: &u64) -> Option<impl Fn(&u64) -> bool> {
        (*number == 0).then_some(|_: &u64| true)
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        Ok(tables.get(TOTAL, &())?.filter(|total| *total == 1).map(|_| ClusterTime(0)))
    }

    fn fire(tables: &mut Transaction, _: Position) -> StoreResult<()> {
        tables.insert(TOTAL, &(), &100)
    }
}

#[tokio::test]
async fn a_rehearsal_runs_the_commands_again() {
    let folder = Folder::new();
    let raft = folder.start(store::builder::<Adder<1>>(), "data", &[]).await;
    raft.write(1).await.unwrap();
    raft.wait_for(|tables| tables.get(TOTAL, &()).unwrap().filter(|it| *it == 100)).await.unwrap();
    assert_eq!([raft.write(5).await.unwrap(), raft.write(0).await.unwrap()], [105, 105]);
    raft.node().shutdown().await;
    let (data, file) = (folder.path("data"), folder.path("old.jsonl"));
    let old = store::builder::<Adder<0>>().run(&["replay", &data]).unwrap();
    assert_eq!([&values(&old)[1]["fire"], &values(&old)[3]["gone"]], [true, true]);
    fs::write(&file, &old).unwrap();

    let against = [&*data, "--against", &file];
    let (lines, summary) = replay(store::builder::<Adder<1>>(), &against);
    let summary = summary.unwrap();
    assert!(lines.is_empty() && summary.ends_with("all 3 commands have the same results"), "{summary}");
    // The last command runs on the logged total, so it does not differ.
    let rows = |total: u64| json!([{"table": "total", "key": [], "value": total}]);
    let (index, before) = (&values(&old)[2]["index"], json!({"output": 105, "rows": rows(105)}));
    for arguments in [&against[..], &[&data, "--against"]] {
        let (lines, result) = replay(store::builder::<Adder<2>>(), arguments);
        assert_refused(result, &["1 of 3 commands"]);
        assert_eq!(
            lines,
            [json!({"index": index, "command": 5, "output": 110, "rows": rows(110), "before": before})]
        );
    }
    assert_eq!(replay(store::builder::<Adder<2>>(), &[&data, "--new-version"]).0[2]["output"], 110);
    let result = replay(store::builder::<Adder<0>>(), &[&data, "--new-version"]).1;
    assert_refused(result, &[", 1, fails", "the factor is 0"]);
    let (lines, result) = replay(store::builder::<Adder<0>>(), &against);
    assert_refused(result, &["3 of 3 commands"]);
    assert!(
        lines[0]["failed"] == true && lines[0]["cause"].to_string().contains("the factor is 0"),
        "{lines:?}"
    );

    let (lines, result) = replay(store::builder::<Silent>(), &[&data, "--against"]);
    assert_refused(result, &["1 of 3 commands and 1 due keys or calls of `fire`"]);
    let totals = |line: &Value| [&line["rows"], &line["before"]["rows"]].map(|it| it[0]["value"].clone());
    assert_eq!(Vec::from_iter(lines.iter().map(totals)), [[7, 100], [8, 105]]);
}

/// Has the outputs of `Adder<1>`, but stores other totals in `fire` and for the command 5.
struct Silent;

impl Store for Silent {
    type Command = u64;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&TOTAL];

    fn apply(tables: &mut Transaction, at: Position, number: u64) -> StoreResult<u64> {
        let total = Adder::<1>::apply(tables, at, number)?;
        tables.insert(TOTAL, &(), if number == 5 { &8 } else { &total }).map(|()| total)
    }

    fn is_refusal(_: &u64) -> bool {
        false
    }

    fn next_deadline(tables: &View) -> StoreResult<Option<ClusterTime>> {
        Adder::<1>::next_deadline(tables)
    }

    fn fire(tables: &mut Transaction, _: Position) -> StoreResult<()> {
        tables.insert(TOTAL, &(), &7)
    }
}

const NAMES: Table<u8, String> = Table::new("names");

/// Build 1 edits the index, build 2 adds a unique one, and build 3 has dropped the first one long ago.
struct Names<const BUILD: u8>;

impl<const BUILD: u8> Store for Names<BUILD> {
    type Command = (u8, String);
    type Output = ();
    const VERSION: u32 = if BUILD >= 2 { 2 } else { 1 };
    const TABLES: &[&dyn AnyTable] = match BUILD {
        0 => &[&NAMES, &NAMES.index("by_name", |_, name| name.clone())],
        1 => &[&NAMES, &NAMES.index("by_name", |_, name| name.to_lowercase())],
        2 => &[
            &NAMES,
            &NAMES.index("by_name", |_, name| name.clone()),
            &NAMES.index("length", |_, name| name.len() as u8).unique().since(2),
        ],
        _ => &[&NAMES],
    };

    fn apply(tables: &mut Transaction, _: Position, (id, name): (u8, String)) -> StoreResult<()> {
        tables.insert(NAMES, &id, &name)
    }

    fn is_refusal((): &()) -> bool {
        false
    }
}

#[tokio::test]
async fn a_rehearsal_and_the_check_of_a_backup_find_an_edited_index_and_new_duplicates() {
    let folder = Folder::new();
    let raft = folder.start(store::builder::<Names<0>>(), "data", &[]).await;
    for (id, name) in [(1, "Ada"), (2, "Bob")] {
        raft.write((id, name.to_owned())).await.unwrap();
    }
    let (data, backup) = (folder.path("data"), folder.path("backup"));
    let saved = raft.node().backup(Consistency::Linearizable).await.unwrap();
    saved.write_to(ClusterId(1), &mut File::create(&backup).unwrap()).unwrap();
    raft.node().shutdown().await;
    for has_database in [true, false] {
        if !has_database {
            fs::remove_file(format!("{data}/store/state.redb")).unwrap();
        }
        for arguments in [&[&*data, "--against"][..], &[&backup]] {
            replay(store::builder::<Names<0>>(), arguments).1.unwrap();
            assert_refused(
                replay(store::builder::<Names<1>>(), arguments).1,
                &["`by_name` gives other keys"],
            );
            assert_refused(
                replay(store::builder::<Names<2>>(), arguments).1,
                &["`length` would have duplicates: 1"],
            );
        }
        let (lines, summary) = replay(store::builder::<Names<3>>(), &[&data]);
        assert!(
            lines[1]["rows"][0]["value"] == "Bob" && summary.unwrap().starts_with("warning: "),
            "{lines:?}"
        );
    }
}

/// The next release of `Adder<1>`. It has a new index, and gives the command 7 a conflict.
struct Indexed;

impl Store for Indexed {
    type Command = u64;
    type Output = u64;
    const TABLES: &[&dyn AnyTable] = &[&TOTAL, &TOTAL.index("totals", |(), total| *total).since(2)];
    const VERSION: u32 = 2;

    fn apply(tables: &mut Transaction, at: Position, number: u64) -> StoreResult<u64> {
        if number == 7 {
            tables.create(TOTAL, &(), &0)?;
        }
        Adder::<1>::apply(tables, at, number)
    }

    fn is_refusal(_: &u64) -> bool {
        false
    }
}

#[tokio::test]
async fn a_rehearsal_fills_a_new_index_and_lists_a_new_conflict() {
    let folder = Folder::new();
    let raft = folder.start(store::builder::<Adder<1>>(), "data", &[]).await;
    for number in [5, 6, 7] {
        raft.write(number).await.unwrap();
    }
    raft.node().shutdown().await;
    let (data, file) = (folder.path("data"), folder.path("old.jsonl"));
    fs::write(&file, store::builder::<Adder<1>>().run(&["replay", &data]).unwrap()).unwrap();

    let (lines, result) = replay(store::builder::<Indexed>(), &[&data, "--against", &file]);
    assert_refused(result, &["1 of 3 commands"]);
    assert!(matches!(&lines[..], [line] if line["command"] == 7 && line["conflict"] == true), "{lines:?}");
}

#[tokio::test]
async fn a_backup_from_either_side_of_the_switch_restores() {
    let (folder, address) = (Folder::new(), crate::ports::reserve().to_string());
    let flags = [("address", &*address), ("members", &format!("1={address}"))];
    let logs_rows = |name: &str| {
        BackupReader::new(File::open(folder.path(name)).unwrap())
            .unwrap()
            .header()
            .snapshot
            .membership
            .logs_rows()
    };
    let old = folder.start(store::builder::<Disk<false, false>>(), "data", &flags).await;
    for command in [open("vase", LONG), bid("vase", "a", 100), bid("vase", "b", 200)] {
        old.write(command).await.unwrap();
    }
    old.node().shutdown().await;
    drop(old);
    let new = folder.start(store::builder::<Disk>(), "data", &flags).await;
    while !new.node().membership().await.logs_rows() {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    for command in [bid("vase", "c", 300), bid("vase", "d", 400)] {
        new.write(command).await.unwrap();
    }
    new.node().shutdown().await;

    let data = folder.path("data");
    let lines = replay(store::builder::<Disk>(), &[&data]).0;
    assert_eq!(
        Vec::from_iter(lines[..5].iter().map(|it| it["rows"].is_array())),
        [false, false, false, true, true]
    );
    let index = |line: usize| lines[line]["index"].as_u64().unwrap();
    // These include the entries around the switch, and the first tick.
    for until in index(2)..=index(4) {
        let name = format!("until-{until}");
        let arguments = [&*data, "--until", &until.to_string(), "--out", &folder.path(&name)];
        replay(store::builder::<Disk>(), &arguments).1.unwrap();
        let bidder = ["a", "b", "c"][[index(2), index(3)].iter().filter(|it| **it < until).count()];
        let raft = folder.restore(store::builder::<Disk>(), &name).await;
        assert_eq!(raft.write(bid("vase", "e", 500)).await.unwrap().as_deref(), Some(bidder));
        assert!(raft.node().membership().await.logs_rows());
        raft.node().shutdown().await;
    }
    assert_eq!([index(2), index(4)].map(|until| logs_rows(&format!("until-{until}"))), [false, true]);
}

#[tokio::test]
async fn an_export_has_format_5_for_a_store_and_for_a_conflict() {
    let (folder, text, program) = (Folder::new(), include_str!("store-5.jsonl"), store::builder::<Disk>);
    let again = |text: &str, name| program().run(&["export", &folder.import(program(), text, name).unwrap()]);
    assert_eq!(again(text, "conflict").unwrap(), text);
    let skipped = text.replace(r#""conflict""#, r#""skipped""#);
    assert_eq!(again(&skipped, "skipped").unwrap(), skipped);

    let conversion = raft_service::Conversion::from_store::<Disk>(folder.path("conflict")).unwrap();
    let effects = conversion.0.outbox(EFFECTS).unwrap();
    conversion.1.into_memory(folder.path("memory"), House::<Price> { effects, ..House::default() }).unwrap();
    let export = house::<Price>().run(&["export", &folder.path("memory")]).unwrap();
    assert!(
        export.contains(r#""format":5"#) && export.contains(r#""sequence":1,"conflict":true"#),
        "{export}"
    );
}
