//! The log archive of one node, with missing, damaged and foreign files.

use std::process::ExitCode;

use raft_service::{raft_actor::node::AnyNode, store};
use serde_json::json;
use tokio::task::JoinHandle;

use super::{house::*, *};
use crate::support::{connect, eventually, exchange};

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/offline_tools/archive-1");

struct Running<S, M: BatchStateMachine> {
    raft: Service<S, M>,
    server: JoinHandle<ExitCode>,
}

impl<S: 'static, M: Auction> Running<S, M> {
    /// Saves entries only at a purge or a start, unless `flags` say otherwise.
    async fn start(
        folder: &Folder,
        builder: ServiceBuilder<S, M>,
        name: &str,
        flags: &[(&str, &str)],
    ) -> Self {
        let backups = folder.path("backups");
        let own = [("backup_to", &*backups), ("log_archive", "true"), ("archive_interval", "1h")];
        let raft = folder.start(builder, name, &[&own[..], flags].concat()).await;
        Running { server: tokio::spawn(raft.clone().serve(|_| {})), raft }
    }

    fn get(&self, path: &str) -> String {
        exchange(connect(&self.raft.settings().address), &format!("GET {path}"), &[], "").body
    }

    fn await_health(&self, holds: impl Fn(&Value) -> bool) {
        let health =
            || serde_json::from_str::<Value>(&self.get("/raft/v1/cluster")).unwrap()["health"].take();
        let minute = std::time::Duration::from_secs(60);
        let held = raft_harness::poll(minute, minute / 2000, || holds(&health()).then_some(()));
        assert!(held.is_some(), "{:#}", health());
    }

    fn await_chain(&self) {
        self.await_health(|it| it["archives"]["1"]["start_seconds"].is_u64());
    }

    /// Ends a file with these commands, and returns the last index.
    async fn file(&self, commands: impl IntoIterator<Item = Command>) -> u64 {
        for command in commands {
            let _ = self.raft.write(command).await;
        }
        self.raft.node().purge_log().await.unwrap().0
    }

    async fn stop(self) {
        self.raft.node().shutdown().await;
        _ = self.server.await.unwrap();
    }
}

/// Returns the files with this extension, in the order of their indexes.
fn named(directory: &str, extension: &str) -> Vec<PathBuf> {
    fs::create_dir_all(directory).unwrap();
    let mut paths = Vec::from_iter(files(Path::new(directory)).into_iter().map(|it| it.0));
    paths.retain(|path| path.extension().is_some_and(|it| it == extension));
    paths.sort_by_key(|path| last_index(path));
    paths
}

fn last_index(path: &Path) -> Option<u64> {
    path.to_str()?.rsplit("-index").next()?.split('-').next()?.parse().ok()
}

fn results(lines: &str) -> Value {
    let commands = values(lines).into_iter().filter(|line| line["digest"].is_null());
    commands.map(|line| line.get("output").unwrap_or(&line["skipped"]).clone()).collect()
}

/// Writes three files, and returns their last indexes.
async fn record<S: 'static, M: Auction>(
    folder: &Folder,
    builder: ServiceBuilder<S, M>,
    name: &str,
) -> [u64; 3] {
    let node = Running::start(folder, builder, name, &[]).await;
    node.await_chain();
    let split = |parts| Command::Split { lot: "vase".to_owned(), parts };
    let ends = [
        node.file([open("vase", LONG), bid("vase", name, 100)]).await,
        node.file([split(0), split(4)]).await,
        node.file([bid("vase", "b", 200)]).await,
    ];
    node.stop().await;
    // A file also contains the receipt of its last command.
    let files = named(&folder.path("backups"), "log");
    ends.map(|end| files.iter().filter_map(|it| last_index(it)).find(|it| *it >= end).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fixed_build_skips_a_command_also_if_the_replay_stops_before_the_decision() {
    let folder = Folder::new();
    let ([first, ..], backups) =
        (record(&folder, store::builder::<Disk<true, false>>(), "a").await, folder.path("backups"));
    let replay = |flags: &[&str]| store::builder::<Disk>().run(&[&["replay", &backups], flags].concat());
    assert_eq!(results(&replay(&[]).unwrap()), json!([null, null, true, "25", "a"]));
    let skipped = values(&replay(&[]).unwrap())[2]["index"].as_u64().unwrap();
    assert!(skipped > first);
    assert_eq!(
        results(&replay(&["--until", &(skipped + 1).to_string()]).unwrap()),
        json!([null, null, true])
    );
    assert_refused(house::<Buggy>().run(&["replay", &backups]), &["has a store"]);
    assert_refused(ShardedService::<House<Price>>::builder().run(&["replay", &backups]), &["shards have no"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_passes_no_missing_or_damaged_file() {
    let folder = Folder::new();
    let ([first, second, last], backups) =
        (record(&folder, house::<Price>(), "a").await, folder.path("backups"));
    let replay = |flags: &[&str]| house::<Price>().run(&[&["replay", &backups], flags].concat());
    assert_refused(replay(&["--until", &(last + 9).to_string()]), &["at most"]);
    assert_refused(replay(&["--until-time", "2099-01-01T00:00:00Z"]), &["the archive ends at"]);
    assert_refused(replay(&["--until-time", "2001-01-01T00:00:00Z"]), &["begin at"]);
    assert_refused(replay(&["--until-time", "2001-01-01T00:00:00,123456789+00:00"]), &["begin at"]);
    assert_refused(replay(&["--until-time", "2099-01-01T00:00:00"]), &["offset"]);
    let file = named(&backups, "log")
        .into_iter()
        .find(|it| it.to_str().unwrap().contains(&format!("index{second}-")));
    let (file, gap) = (file.unwrap(), format!("entries from {} to {second}", first + 1));
    let (intact, out) = (fs::read(&file).unwrap(), folder.path("out"));
    assert_refused(house::<Price>().run(&["export", file.to_str().unwrap()]), &["no state"]);
    for offset in [30, 4200, intact.len() - 1] {
        let mut damaged = intact.clone();
        damaged[offset] ^= 1;
        fs::write(&file, damaged).unwrap();
        assert_refused(replay(&["--out", &out]), &[&gap, "cannot read archive/cluster1-"]);
    }
    fs::remove_file(&file).unwrap();
    assert_refused(replay(&["--out", &out]), &[&gap, &format!("--until {}", first + 1)]);
    assert!(!Path::new(&out).exists());
    assert_eq!(results(&replay(&["--until", &(first + 1).to_string()]).unwrap()), json!([null, null]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_start_and_two_restores_with_one_id_are_four_histories() {
    let (folder, address) = (Folder::new(), crate::ports::reserve().to_string());
    let (backups, members) = (folder.path("backups"), format!("1={address}"));
    let mut starts: Vec<String> = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let known = named(&backups, "backup");
        let restore = starts.first().filter(|_| name > "b").map(|it| ("restore", it.as_str()));
        let flags =
            Vec::from_iter([("address", &*address), ("members", &members)].into_iter().chain(restore));
        // The names of two backups differ only by their dates.
        std::thread::sleep(std::time::Duration::from_secs(1));
        let node = Running::start(&folder, house::<Price>(), name, &flags).await;
        node.await_chain();
        node.file([open("vase", LONG), bid("vase", name, 100), bid("vase", "last", 200)]).await;
        node.stop().await;
        starts.push(
            named(&backups, "backup").iter().find(|it| !known.contains(it)).unwrap().display().to_string(),
        );
    }
    assert_refused(house::<Price>().run(&["replay", &backups]), &["several histories"]);
    for (name, start) in ["a", "b", "c", "d"].iter().zip(&starts) {
        let lines = house::<Price>().run(&["replay", &backups, "--from", start]).unwrap();
        assert_eq!(results(&lines), json!([null, null, name]));
        let summary =
            house::<Price>().run_with(&["replay", &backups, "--from", start], &mut Vec::new()).unwrap();
        let names_last = summary.contains(&format!("pass --from {}", starts[3].rsplit('/').next().unwrap()));
        assert_eq!(
            (summary.contains("a later history"), names_last),
            (*name != "d", *name != "d"),
            "{summary}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_copies_of_the_disks_mix_no_histories() {
    let folder = Folder::new();
    let node = Running::start(&folder, house::<Price>(), "data", &[]).await;
    node.await_chain();
    node.file([open("vase", LONG)]).await;
    node.stop().await;
    let copied =
        std::process::Command::new("cp").args(["-r", &folder.path("data"), &folder.path("copy")]).status();
    assert!(copied.unwrap().success());
    for (name, bids) in [("data", 2), ("copy", 4)] {
        let node = Running::start(&folder, house::<Price>(), name, &[]).await;
        node.await_chain();
        // Entries with the same index, term and time count as equal.
        std::thread::sleep(std::time::Duration::from_millis(300 * bids));
        node.file((1..=bids).map(|cents| bid("vase", name, cents))).await;
        node.stop().await;
    }
    let replay = ["replay", &folder.path("backups"), "--out", &folder.path("out")];
    assert_refused(house::<Price>().run(&replay), &["two histories"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn turning_it_on_saves_a_backup_and_its_files_expire_with_the_setting_off() {
    let (folder, off) = (Folder::new(), ("log_archive", "false"));
    let count = |extension| named(&folder.path("backups"), extension).len();
    let node = Running::start(&folder, house::<Price>(), "data", &[off, ("backup_interval", "9000d")]).await;
    node.raft.write(open("vase", LONG)).await.unwrap();
    eventually(|| (count("backup") == 1).then_some(()));
    node.stop().await;
    std::thread::sleep(std::time::Duration::from_secs(1));
    let node = Running::start(&folder, house::<Price>(), "data", &[("backup_interval", "9000d")]).await;
    eventually(|| (count("backup") == 2).then_some(()));
    node.file([bid("vase", "a", 100)]).await;
    node.raft.write(bid("vase", "b", 200)).await.unwrap();
    // The bid and its receipt are unsaved, and perhaps the receipt of the first bid.
    let is_unsaved =
        |count: u8| node.get("/metrics").contains(&format!("raft_archive_unsaved_entries {count}"));
    eventually(|| (is_unsaved(2) || is_unsaved(3)).then_some(()));
    node.stop().await;
    assert!(count("log") >= 2);
    let flags = [off, ("backup_interval", "1s"), ("backup_keep", "1")];
    let node = Running::start(&folder, house::<Price>(), "data", &flags).await;
    eventually(|| (count("log") == 0).then_some(()));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_destination_delays_no_write_and_fails_health_only_after_a_gap() {
    let folder = Folder::new();
    let flags = [
        ("archive_interval", "1s"),
        ("snapshot_entries", "5"),
        ("trailing_entries", "0"),
        ("request_timeout_ms", "2000"),
    ];
    let node = Running::start(&folder, house::<Price>(), "data", &flags).await;
    deliver(&node.raft, &Received::default());
    node.await_chain();
    let (backups, away) = (folder.path("backups"), folder.path("away"));
    fs::rename(&backups, &away).unwrap();
    fs::write(&backups, "").unwrap();
    node.raft.write(open("vase", LONG)).await.unwrap();
    for cents in 1..30 {
        node.raft.write(bid("vase", "a", cents)).await.unwrap();
    }
    let has = |health: &Value, name: &str| health["problems"].to_string().contains(name);
    node.await_health(|it| has(it, "archive_is_behind") && it["is_healthy"] == true);
    node.stop().await;
    // The hold begins before the archive has responded. The interval limits the backoff of the repair.
    let flags = [&flags[..], &[("backup_interval", "10s")]].concat();
    let node = Running::start(&folder, house::<Price>(), "data", &flags).await;
    deliver(&node.raft, &Received::default());
    node.raft.write(bid("vase", "a", 50)).await.unwrap();
    node.raft.node().snapshot().await.unwrap();
    assert!(node.raft.node().status().await.first_index.0 < 10);

    node.raft.node().purge_log().await.unwrap();
    node.await_health(|it| has(it, "archive_broken") && it["is_healthy"] == false);
    fs::remove_file(&backups).unwrap();
    fs::rename(&away, &backups).unwrap();
    node.await_health(|it| has(it, "archive_has_gaps") && it["is_healthy"] == true);
    node.stop().await;
}

/// `UPDATE=1` writes a fixture that does not exist yet.
#[tokio::test(flavor = "multi_thread")]
async fn format_1_is_replayed_and_another_build_needs_consent() {
    let folder = Folder::new();
    if std::env::var_os("UPDATE").is_some() && !Path::new(FIXTURE).exists() {
        record(&folder, house::<Buggy>(), "a").await;
        fs::create_dir_all(format!("{FIXTURE}/archive")).unwrap();
        for (path, bytes) in files(Path::new(&folder.path("backups"))) {
            fs::write(Path::new(FIXTURE).join(path.strip_prefix(folder.path("backups")).unwrap()), bytes)
                .unwrap();
        }
        return;
    }
    let lines = house::<Buggy>().run(&["replay", FIXTURE]).unwrap();
    assert_eq!(results(&lines), json!([null, null, true, "25", "a"]));
    let time = values(&lines)[4]["time"].as_str().unwrap().to_owned();
    let undo = ["replay", FIXTURE, "--until-time", &time, "--out", &folder.path("undo")];
    assert_refused(house::<Buggy>().run(&undo), &["--other-build"]);
    house::<Buggy>().run(&[&undo[..], &["--other-build"]].concat()).unwrap();
    let raft = folder.restore(house::<Buggy>(), "undo").await;
    assert_eq!(raft.write(bid("vase", "c", 150)).await.unwrap(), Some("a".to_owned()));
    raft.node().shutdown().await;
}

#[test]
fn a_replay_says_which_earlier_entries_it_may_lack() {
    let replay = |flags: &[&str]| {
        house::<Buggy>().run_with(&[&["replay", FIXTURE], flags].concat(), &mut Vec::new()).unwrap()
    };
    assert!(replay(&[]).contains("add later entries within `archive_interval`"));
    let lines = values(&house::<Buggy>().run(&["replay", FIXTURE]).unwrap());
    let noted = lines[4]["time"].as_str().unwrap();
    let between = format!("{}{:03}Z", &noted[..20], noted[20..23].parse::<u32>().unwrap() + 1);
    assert!(!replay(&["--until-time", noted]).contains("--until is exact"));
    assert!(replay(&["--until-time", &between]).contains("--until is exact"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_avoids_a_backup_with_a_command_that_an_operator_has_skipped() {
    let folder = Folder::new();
    let (backups, split) = (folder.path("backups"), Command::Split { lot: "vase".to_owned(), parts: 0 });
    let node = Running::start(&folder, house::<Price>(), "data", &[]).await;
    node.await_chain();
    node.raft.write(open("vase", LONG)).await.unwrap();
    node.raft.write(split).await.unwrap();
    let later = folder.save(&node.raft, "later").await;
    node.stop().await;
    crate::support::undo_last_snapshots(Path::new(&folder.path("data")));
    let accepted = [("accept_build", &*raft_actor::internal::build_id())];
    let node = Running::start(&folder, house::<Buggy>(), "data", &accepted).await;
    node.await_health(|it| it["problems"].to_string().contains("divide by zero"));
    let failed = node.raft.node().status().await.applied_index.next();
    let skip = || tokio::runtime::Handle::current().block_on(node.raft.node().skip_command(failed)).ok();
    tokio::task::block_in_place(|| eventually(skip));
    node.file([bid("vase", "a", 100)]).await;
    node.stop().await;
    let mut out = Vec::new();
    let summary = house::<Buggy>().run_with(&["replay", &backups, "--from", &later], &mut out).unwrap();
    assert!(summary.contains("an operator has skipped"), "{summary}");
    assert_eq!(results(str::from_utf8(&out).unwrap()), json!([null, true, null]));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_setting_something_else_may_have_the_name_of_the_archive() {
    let folder = Folder::new();
    fs::create_dir(folder.path("backups")).unwrap();
    fs::write(folder.path("backups/archive"), "").unwrap();
    let node = Running::start(&folder, house::<Price>(), "data", &[("log_archive", "false")]).await;
    eventually(|| node.get("/metrics").contains("\nraft_backup_timestamp_seconds ").then_some(()));
    assert!(!node.get("/raft/v1/cluster").contains("backups_not_deleted"));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_right_after_a_start_waits_for_the_archive() {
    // The first survey comes up to a tick after the first applied entry.
    for _ in 0..5 {
        let folder = Folder::new();
        let node = Running::start(&folder, house::<Price>(), "data", &[]).await;
        node.await_health(|_| true);
        node.file([open("vase", LONG)]).await;
        assert!(!named(&folder.path("backups/archive"), "log").is_empty());
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_named_build_writes_a_backup_with_a_changed_result() {
    let folder = Folder::new();
    record(&folder, house::<Buggy>(), "a").await;
    let (backups, old, out) = (folder.path("backups"), folder.path("old.jsonl"), folder.path("out"));
    let lines = house::<Buggy>().run(&["replay", &backups]).unwrap();
    fs::write(&old, &lines).unwrap();
    let changed = values(&lines)[3]["index"].as_u64().unwrap();
    let replay = |flags: &[&str]| house::<Fee>().run(&[&["replay", &backups], flags].concat());
    // The receipt follows the last entry of the replay.
    let until = (changed + 1).to_string();
    let undo = |flags: &[&str]| replay(&[&["--until", &until, "--out", &out], flags].concat());
    for flags in [&[][..], &["--other-build"]] {
        assert_refused(undo(flags), &[&format!("index {changed}, "), "another result than build"]);
    }
    assert_refused(undo(&["--accept-build", "previous"]), &["names another build"]);
    undo(&["--accept-build", &raft_actor::internal::build_id()]).unwrap();
    assert_refused(replay(&["--against", &old]), &["1 of 5 commands"]);
    assert_eq!(results(&replay(&["--new-version"]).unwrap()), json!([null, null, true, "22", "a"]));
}

/// Returns the words of the command that a refusal advises for a purpose.
fn advised(refusal: &str, purpose: &str) -> Vec<String> {
    let line = refusal.lines().find(|line| line.contains(purpose)).expect(refusal);
    line.split('`').nth(1).expect(refusal).split(' ').map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_begins_with_its_reason_and_its_command_works() {
    let folder = Folder::new();
    let ([_, second, _], backups) = (record(&folder, house::<Price>(), "a").await, folder.path("backups"));
    let file = named(&backups, "log").into_iter().find(|it| last_index(it) == Some(second)).unwrap();
    fs::create_dir(folder.path("empty")).unwrap();
    fs::write(&file, "").unwrap();
    for (number, (source, flags, reason, purpose)) in [
        (&backups, &[][..], "cannot read archive/", Some("before that gap")),
        (
            &backups,
            &["--until-time", "2001-01-01 00:00:00 UTC"],
            "the times in the archive",
            Some("the oldest state"),
        ),
        (&folder.path("empty"), &["--until-time", "20010101T000000Z"], &*folder.path("empty"), None),
        (&folder.path("absent"), &["--until-time", "20010101T000000Z"], "cannot read", None),
    ]
    .into_iter()
    .enumerate()
    {
        let out = folder.path(&format!("out{number}"));
        let refusal = house::<Price>().run(&[&["replay", source, "--out", &out], flags].concat());
        let refusal = refusal.unwrap_err().to_string();
        assert!(refusal.starts_with(reason), "{refusal}");
        if let Some(words) = purpose.map(|purpose| advised(&refusal, purpose)) {
            house::<Price>().run(&Vec::from_iter(words.iter().map(String::as_str))).unwrap();
            assert!(Path::new(&out).exists());
        }
    }
}

/// `UPDATE=1` writes a fixture that does not exist yet.
#[tokio::test(flavor = "multi_thread")]
async fn format_2_dates_a_quiet_period() {
    let (folder, fixture) = (Folder::new(), FIXTURE.replace("archive-1", "archive-2"));
    if std::env::var_os("UPDATE").is_some() && !Path::new(&fixture).exists() {
        let node = Running::start(&folder, house::<Price>(), "data", &[("archive_interval", "1s")]).await;
        node.await_chain();
        // An open lot has a deadline, for which the leader keeps adding entries.
        node.file([bid("no lot", "a", 100)]).await;
        std::thread::sleep(std::time::Duration::from_secs(8));
        let copy = std::process::Command::new("cp").args(["-r", &folder.path("backups"), &fixture]).status();
        assert!(copy.unwrap().success());
        node.stop().await;
    }
    let marks = named(&fixture, "marks").pop().unwrap();
    let end = marks.file_name().unwrap().to_str().unwrap().split('-').nth(1).unwrap();
    let lines = values(&house::<Price>().run(&["replay", &fixture, "--until-time", end]).unwrap());
    assert_eq!(lines.iter().filter(|line| line["command"].is_object()).count(), 1);
}
