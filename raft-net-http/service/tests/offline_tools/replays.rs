//! The subcommand `replay`.

use raft_service::{ShardedService, store};
use serde_json::json;

use super::{house::*, *};

fn split(parts: u64) -> Command {
    Command::Split { lot: "vase".to_owned(), parts }
}

/// Writes the directory `data` and the backup `early`.
async fn record<S: 'static, M: Auction>(folder: &Folder, builder: ServiceBuilder<S, M>, compacts: bool) {
    let raft = folder.start(builder, "data", &[("trailing_entries", "6")]).await;
    for command in [open("clock", LONG), open("lamp", LONG), open("vase", LONG), bid("vase", "a", 100)] {
        raft.write(command).await.unwrap();
    }
    folder.save(&raft, "early").await;
    write_as(&raft, 1, bid("vase", "mistake", 900)).await;
    if compacts {
        raft.node().snapshot().await.unwrap();
    }
    raft.write(split(3)).await.unwrap();
    let _ = raft.write(split(0)).await;
    raft.write(split(9)).await.unwrap();
    raft.node().shutdown().await;
}

/// Receipts lie between the commands, so only the output shows their indexes.
fn index_of(lines: &str, position: usize) -> u64 {
    values(lines)[position]["index"].as_u64().unwrap()
}

fn outputs(lines: &str) -> Value {
    values(lines)
        .iter()
        .filter(|line| line["digest"].is_null())
        .map(|line| line.get("output").unwrap_or(&line["skipped"]).clone())
        .collect()
}

async fn finds_the_bug<S: 'static, M: Auction, P: Program>(
    good: fn() -> ServiceBuilder<S, M>,
    bad: fn() -> P,
    begins_at_snapshot: bool,
) {
    let folder = Folder::new();
    record(&folder, good(), false).await;
    let data = folder.path("data");
    let before = files(Path::new(&data));
    let lines = good().run(&["replay", &data]).unwrap();
    assert_eq!(outputs(&lines), json!([null, null, null, null, "a", "300", null, "100"]));
    let mistake = index_of(&lines, 4);
    assert_eq!(
        values(&lines)[4],
        json!({ "index": mistake, "command": bid("vase", "mistake", 900), "output": "a" })
    );

    let mut out = Vec::new();
    let failure = [
        &format!("index {}", index_of(&lines, 6)),
        r#"{"Split":{"lot":"vase","parts":0}}"#,
        "divide by zero",
    ];
    assert_refused(bad().run_with(&["replay", &data], &mut out), &failure);
    assert_eq!(values(str::from_utf8(&out).unwrap()), values(&lines)[..6]);

    let until = |index: u64| {
        good().run(&["replay", &data, "--until", &index.to_string(), "--out", &folder.path("undo")])
    };
    let refusal = until(mistake + 99).unwrap_err();
    let limit: u64 = refusal.split("at most ").nth(1).unwrap().split(',').next().unwrap().parse().unwrap();
    // The last receipt follows the last command, and the stop can log its time.
    assert!((2..=3).contains(&(limit - index_of(&lines, 7))), "{refusal}");
    assert_refused(until(limit + 1), &["at most"]);
    let earliest = if begins_at_snapshot { index_of(&lines, 0) } else { 2 };
    assert_refused(until(0), &[&format!("at least {earliest};")]);
    until(mistake).unwrap();
    assert!(files(Path::new(&data)) == before);
    let raft = folder.restore(good(), "undo").await;
    assert_eq!(raft.write(bid("vase", "b", 200)).await.unwrap(), Some("a".to_owned()));
    assert_refused(good().run(&["replay", &folder.path("from-undo")]), &["in use"]);
    raft.node().shutdown().await;
    let from = ["replay", &folder.path("from-undo"), "--from", &folder.path("early")];
    assert_refused(good().run(&from), &["another cluster"]);
    good().run(&["replay", &folder.path("undo")]).unwrap();
}

#[tokio::test]
async fn a_replay_names_the_first_failing_command_and_undoes_a_mistake() {
    finds_the_bug(house::<u64>, house::<Buggy>, true).await;
    // The last build could log rows, but must still run these commands.
    finds_the_bug(store::builder::<Disk<false, false>>, store::builder::<Disk<true>>, false).await;
}

async fn begins_at_the_oldest_state<S: 'static, M: Auction>(good: fn() -> ServiceBuilder<S, M>, left: usize) {
    let folder = Folder::new();
    record(&folder, good(), true).await;
    let (data, mut out) = (folder.path("data"), Vec::new());
    let result = good().run_with(&["replay", &data], &mut out);
    assert_eq!(result.is_ok(), left > 0, "a replay without a command must not pass");
    let (Ok(summary) | Err(summary)) = result;
    assert!(summary.contains(&format!("applied {left} commands")) && summary.contains("--from"), "{summary}");
    let lines = good().run(&["replay", &data, "--from", &folder.path("early")]).unwrap();
    let until = ["replay", &data, "--until", &index_of(&lines, 0).to_string(), "--out", &folder.path("undo")];
    assert_refused(good().run(&until), &["at least", "--from"]);
    assert_eq!(outputs(&lines), json!(["a", "300", null, "100"]));
    assert_eq!(values(&lines).last(), values(str::from_utf8(&out).unwrap()).last(), "the digests are equal");
    good().run(&[&until[..], &["--from", &folder.path("early")]].concat()).unwrap();
    assert!(!good().run(&["export", &folder.path("undo")]).unwrap().contains("mistake"));
}

#[tokio::test]
async fn after_a_compaction_a_replay_begins_with_the_snapshot_the_database_or_a_backup() {
    begins_at_the_oldest_state(house::<Price>, 3).await;
    begins_at_the_oldest_state(store::builder::<Disk>, 0).await;
}

#[tokio::test]
async fn a_replay_of_a_directory_finds_a_receipt_after_its_last_entry() {
    let folder = Folder::new();
    record(&folder, house::<u64>(), false).await;
    let (data, out) = (folder.path("data"), folder.path("out"));
    let changed = index_of(&house::<u64>().run(&["replay", &data]).unwrap(), 5);
    let until =
        |index: u64| house::<Fee>().run(&["replay", &data, "--until", &index.to_string(), "--out", &out]);
    assert_refused(until(changed + 1), &[&format!("index {changed}, "), "another result than build"]);
    until(changed).unwrap();
}

#[tokio::test]
async fn a_replay_skips_what_the_cluster_has_skipped() {
    let folder = Folder::new();
    record(&folder, house::<Buggy>(), false).await;
    let lines = house::<Buggy>().run(&["replay", &folder.path("data")]).unwrap();
    assert_eq!(outputs(&lines), json!([null, null, null, null, "a", "300", true, "100"]));
    assert_refused(house::<u64>().run(&["replay", &folder.path("data")]), &["needs version 2"]);
    assert_refused(store::builder::<Disk>().run(&["replay", &folder.path("data")]), &["not a store"]);
}

/// Its output shows the version in force, but not what `STEP` does to the second field.
#[derive(PartialEq, serde::Serialize, serde::Deserialize)]
struct Versioned<const STEP: u8>(u32, u8);

impl<const STEP: u8> raft_service::StateMachine for Versioned<STEP> {
    type Command = std::collections::HashMap<u8, u8>;
    type Output = u32;

    fn apply(&mut self, at: raft_service::Position, _: Self::Command) -> u32 {
        self.1 += STEP;
        at.version
    }

    fn version(&self) -> u32 {
        self.0
    }
}

/// It can read the snapshots of [`Versioned`].
#[derive(PartialEq, serde::Serialize, serde::Deserialize)]
struct OtherCommands(u32, u8);

impl raft_service::StateMachine for OtherCommands {
    type Command = bool;
    type Output = ();

    fn apply(&mut self, _: raft_service::Position, _: bool) {}
}

#[tokio::test]
async fn a_replay_can_use_the_new_version_and_sorts_maps() {
    let folder = Folder::new();
    let raft = folder.start(Service::builder(Versioned::<1>(1, 0)), "data", &[]).await;
    raft.write((0..10).map(|key| (key, 0)).collect()).await.unwrap();
    raft.node().shutdown().await;
    let replay = |flags: &[&str]| {
        Service::builder(Versioned::<1>(2, 0)).run(&[&["replay", &folder.path("data")], flags].concat())
    };
    let line = &values(&replay(&["--new-version"]).unwrap())[0];
    assert_eq!(
        (&line["command"]["$map"], &line["output"]),
        (&(0..10).map(|key| json!([key, 0])).collect(), &json!(2))
    );
    let old = replay(&[]).unwrap();
    assert_eq!(outputs(&old), json!([1]));
    let other = Service::builder(Versioned::<2>(2, 0)).run(&["replay", &folder.path("data")]).unwrap();
    assert!(outputs(&other) == json!([1]) && other != old, "the digest shows another state");
    let data = ["replay", &folder.path("data")];
    assert_refused(house::<u64>().run(&data), &["can't read the snapshot"]);
    assert_refused(Service::builder(OtherCommands(1, 0)).run(&data), &["can't decode it"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_replay_applies_each_group_and_decodes_all_data() {
    let (folder, good) = (Folder::new(), ShardedService::<House<Price>>::builder);
    let raft = folder.start_sharded(good(), "data", &[]).await;
    for command in [open("vase", LONG), bid("vase", "a", 100), split(0)] {
        raft.write(command).await.unwrap();
    }
    // The last bid has the new form.
    while !good().run(&["export", &folder.save_shards(&raft, "backup").await]).unwrap().contains("EUR") {
        raft.write(bid("vase", "a", 100)).await.unwrap();
    }
    raft.groups().shutdown().await;
    let (data, backup, bad) =
        (folder.path("data"), folder.path("backup"), ShardedService::<House<Buggy>>::builder);
    let before = files(Path::new(&data));
    let mut lines = values(&crate::support::eventually(|| good().run(&["replay", &data]).ok()));
    // A write can arrive before its shard.
    lines.retain(|line| line["refused"].is_null() && line["digest"].is_null());
    assert!(lines[0]["group"].is_u64() && lines[2]["command"] == json!(split(0)), "{lines:?}");
    assert_refused(bad().run(&["replay", &data]), &["group ", "divide by zero"]);
    good().run(&["replay", &backup]).unwrap();
    assert_refused(bad().run(&["replay", &backup]), &["shard ", "at `lots.vase.price`"]);
    assert_refused(
        good().run(&["replay", &data, "--until", "3", "--out", &folder.path("undo")]),
        &["one Raft group"],
    );
    assert_refused(house::<Price>().run(&["replay", &data]), &["has shards"]);
    assert!(files(Path::new(&data)) == before);
}

#[tokio::test]
async fn the_backup_of_a_cluster_with_the_same_settings_is_refused() {
    let (folder, address) = (Folder::new(), crate::ports::reserve().to_string());
    let flags = [("address", &*address), ("members", &format!("1={address}"))];
    for name in ["first", "second"] {
        let raft = folder.start(house::<Price>(), name, &flags).await;
        // Until a cluster has recorded a disk, in its first milliseconds, nothing tells it from its twin.
        while raft.node().status().await.membership.incarnation(raft.node().id()) == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        raft.write(open(name, LONG)).await.unwrap();
        folder.save(&raft, &format!("{name}.backup")).await;
        raft.write(bid(name, "a", 1)).await.unwrap();
        raft.node().shutdown().await;
    }
    let replay =
        |from| house::<Price>().run(&["replay", &folder.path("second"), "--from", &folder.path(from)]);
    replay("second.backup").unwrap();
    assert_refused(replay("first.backup"), &["another cluster"]);
}

#[tokio::test]
async fn a_young_store_is_replayed_without_its_first_entry() {
    let folder = Folder::new();
    let raft = folder.start(store::builder::<Disk>(), "data", &[]).await;
    for command in [open("vase", LONG), bid("vase", "a", 100), bid("vase", "b", 200)] {
        raft.write(command).await.unwrap();
    }
    raft.node().snapshot().await.unwrap();
    assert_eq!(raft.node().status().await.first_index.0, 2);
    raft.node().shutdown().await;
    let lines = store::builder::<Disk>().run(&["replay", &folder.path("data")]).unwrap();
    assert_eq!(outputs(&lines), json!([null, null, "a"]));
}

/// Returns its command as a list and as a set. Build 2 has added fields, and build 3 reverses the list.
#[derive(PartialEq, serde::Serialize, serde::Deserialize)]
struct Echo<O, const BUILD: u8>(std::marker::PhantomData<O>);

type Sets = (Vec<u8>, std::collections::HashSet<u8>, f64);

#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Before {
    items: Sets,
}

#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct After {
    items: Sets,
    title: Option<String>,
    #[serde(default)]
    count: u64,
}

impl<O, const BUILD: u8> raft_service::StateMachine for Echo<O, BUILD>
where
    O: serde::Serialize + serde::de::DeserializeOwned + Send + Sync + 'static,
{
    type Command = Vec<u8>;
    type Output = O;

    fn apply(&mut self, _: raft_service::Position, mut list: Vec<u8>) -> O {
        if BUILD == 3 {
            list.reverse();
        }
        serde_json::from_value(json!({ "items": [list, list, 2.0] })).unwrap()
    }
}

#[tokio::test]
async fn a_rehearsal_shows_only_real_differences() {
    let (folder, old) = (Folder::new(), || Service::builder(Echo::<Before, 1>(Default::default())));
    let (data, file) = (folder.path("data"), folder.path("old.jsonl"));
    let raft = folder.start(old(), "data", &[]).await;
    for list in [vec![7], (0..30).collect()] {
        raft.write(list).await.unwrap();
    }
    raft.node().shutdown().await;
    fs::write(&file, old().run(&["replay", &data]).unwrap()).unwrap();
    let (against, mut out) = (["replay", &data, "--against", &file], Vec::new());
    let summary =
        Service::builder(Echo::<After, 2>(Default::default())).run_with(&against, &mut out).unwrap();
    assert!(out.is_empty() && summary.contains("all 2 commands have the same results"), "{summary}");
    let result = Service::builder(Echo::<After, 3>(Default::default())).run_with(&against, &mut out);
    assert_refused(result, &["1 of 2 commands"]);
    let [line] = &values(str::from_utf8(&out).unwrap())[..] else { panic!("{out:?}") };
    assert_eq!([&line["output"]["items"][0][0], &line["before"]["output"]["items"][0][0]], [29, 0]);
    let earlier = fs::read_to_string(&file).unwrap();
    assert!(earlier.contains(r#""digest_version":2"#), "{earlier}");
    for (version, expected) in [(r#","digest_version":2"#, "states differ"), ("", "were not compared")] {
        fs::write(&file, format!("{earlier}{{\"digest\":\"0\"{version}}}\n")).unwrap();
        let summary = old().run_with(&against, &mut Vec::new()).unwrap();
        assert!(summary.contains(expected), "{summary}");
    }
    fs::write(&file, "").unwrap();
    assert_refused(old().run(&against), &["no command in common"]);
    fs::write(&file, earlier.repeat(2)).unwrap();
    assert_refused(old().run(&against), &["line 4: the indexes do not ascend"]);
    assert_refused(old().run(&against[..3]), &["only the log of a store has results"]);
}

const NOTES: store::Table<u64, ()> = store::Table::new("notes");

/// Version 2 writes a table.
struct Notes<const VERSION: u32, const IS_LISTED: bool, const LOGS_ROWS: bool = true>;

impl<const VERSION: u32, const IS_LISTED: bool, const LOGS_ROWS: bool> store::Store
    for Notes<VERSION, IS_LISTED, LOGS_ROWS>
{
    const LOGS_ROWS: bool = LOGS_ROWS;
    type Command = u64;
    type Output = u32;
    const TABLES: &[&dyn store::AnyTable] = if IS_LISTED { &[&NOTES] } else { &[] };
    const VERSION: u32 = VERSION;

    fn apply(
        tables: &mut store::Transaction,
        at: raft_service::Position,
        id: u64,
    ) -> store::StoreResult<u32> {
        if at.version >= 2 {
            tables.insert(NOTES, &id, &())?;
        }
        Ok(at.version)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test]
async fn a_rehearsal_of_plain_entries_fails_at_a_table_that_the_new_version_has_not_listed() {
    let (folder, old) = (Folder::new(), store::builder::<Notes<1, false, false>>);
    let (data, file) = (folder.path("data"), folder.path("old.jsonl"));
    let raft = folder.start(old(), "data", &[]).await;
    raft.write(7).await.unwrap();
    raft.node().shutdown().await;
    drop(raft);
    fs::write(&file, old().run(&["replay", &data]).unwrap()).unwrap();
    let (against, mut out) = (["replay", &data, "--against", &file], Vec::new());
    let summary = store::builder::<Notes<2, true>>().run_with(&against, &mut out).unwrap();
    assert!(out.is_empty() && summary.contains("all 1 commands have the same results"), "{summary}");
    let forgetful = store::builder::<Notes<2, false>>().run(&against);
    assert_refused(forgetful, &["in version 2, the command at index", "the table `notes` is unknown"]);
}

/// Has an index from the version `SINCE` on.
struct Indexed<const SINCE: u32>;

impl<const SINCE: u32> store::Store for Indexed<SINCE> {
    type Command = u64;
    type Output = u32;
    const TABLES: &[&dyn store::AnyTable] = &[&NOTES, &NOTES.index("by_id", |id, ()| *id).since(SINCE)];
    const VERSION: u32 = 2;

    fn apply(_: &mut store::Transaction, at: raft_service::Position, _: u64) -> store::StoreResult<u32> {
        Ok(at.version)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[tokio::test]
async fn the_check_of_a_backup_fails_at_a_new_index_without_its_version() {
    let folder = Folder::new();
    let raft = folder.start(store::builder::<Notes<1, true>>(), "data", &[]).await;
    // A change of the members may raise the version, so the backup must not end with one.
    let mut members = None;
    while members != Some(raft.node().membership().await) {
        members = Some(raft.node().membership().await);
        raft.write(7).await.unwrap();
        folder.save(&raft, "today").await;
    }
    let check = ["replay", &folder.path("today")];
    store::builder::<Indexed<2>>().run(&check).unwrap();
    assert_refused(store::builder::<Indexed<1>>().run(&check), &["lacks the index `by_id`", ".since(2)"]);
}
