//! `raftctl init` with real processes, whose settings never change.

use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, SystemTime},
};

use raft_harness::any_program::raftctl as run_on;
use serde_json::json;

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
    health::{fails_with, get},
    sharded::{raftctl, repeat},
};

const TIMEOUT: Duration = Duration::from_secs(60);
const CREATED: &str = "created the cluster\n";
const EXISTS: &str = "the cluster already exists\n";

/// Returns nodes that have not started yet.
fn waiting(subcommand: &'static str, nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(PROGRAM, nodes);
    cluster.subcommand = subcommand;
    let sharding: &[&str] = if subcommand == "serve" { &[] } else { &["--groups=2", "--shards=8"] };
    let flags = ["--join", "--segment-bytes=2MiB"].iter().chain(sharding);
    cluster.flags = flags.map(|flag| (*flag).to_owned()).collect();
    cluster
}

fn wipe(cluster: &mut Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster.kill(*node);
        fs::remove_dir_all(cluster.data(*node)).unwrap();
    }
    nodes.iter().for_each(|node| cluster.start(*node));
    wait_until(TIMEOUT, "the nodes to listen", || {
        nodes.iter().all(|node| std::net::TcpStream::connect(cluster.address(*node)).is_ok())
    });
}

fn put(cluster: &Cluster, value: &str) {
    match cluster.subcommand {
        "serve" => wait_until(TIMEOUT, "a write", || cluster.put(1, "key", value).0 == 200),
        _ => drop(repeat(cluster, &format!("write {}", json!({ "put": { "key": "key", "value": value } })))),
    }
}

#[track_caller]
fn assert_has(cluster: &Cluster, value: &str) {
    let found = match cluster.subcommand {
        "serve" => cluster.get(1, "key").unwrap_or_default(),
        _ => repeat(cluster, r#"query {"get":{"key":"key"}}"#),
    };
    assert!(found.contains(value), "{found:?}");
}

#[track_caller]
fn refusal(cluster: &Cluster, command: &str, words: &str) -> String {
    let error = raftctl(cluster, command).unwrap_err();
    assert!(error.contains(words), "{command}: {error}");
    error
}

fn no_second_cluster_forms(subcommand: &'static str) {
    let mut cluster = waiting(subcommand, 3);
    [1, 2].into_iter().for_each(|node| cluster.start(node));
    cluster.wait_for_log(1, "create it with `raftctl init`");
    refusal(&cluster, "init", "all initial members must respond");
    cluster.start(3);
    cluster.wait_for_log(3, "is ready at");
    assert_eq!(get(&cluster, 3, "/readyz").0, 503);
    fails_with(&cluster, 3, "raftctl init");
    let init = |node| crate::health::raftctl(&cluster, node, "init");
    let mut both =
        thread::scope(|scope| [2, 3].map(|it| scope.spawn(move || init(it))).map(|it| it.join().unwrap()));
    both.sort();
    assert_eq!(both, [(0, CREATED.to_owned()), (0, EXISTS.to_owned())]);
    put(&cluster, "kept");
    repeat(&cluster, "health --ignore-warnings");

    wipe(&mut cluster, &[1]);
    assert_eq!(raftctl(&cluster, "init").unwrap(), EXISTS);
    repeat(&cluster, "health --ignore-warnings --wait 50s");
    assert_has(&cluster, "kept");
    wipe(&mut cluster, &[1, 2]);
    refusal(&cluster, "init", "the cluster exists, but accepts no writes");
    wipe(&mut cluster, &[3]);
    assert_eq!(crate::health::raftctl(&cluster, 3, "health").0, 10);
    // Node 3 has rejected the other two, but that no longer counts.
    assert_eq!(raftctl(&cluster, "init").unwrap(), CREATED);
}

#[test]
fn a_later_member_with_the_data_prevents_a_second_cluster() {
    // A single initial member finds a leader. Three of them find only a spare.
    for (initial, nodes, words) in [(1, 3, "exists"), (3, 4, "node 4 has the data of an earlier cluster")] {
        let mut cluster = waiting("serve", nodes);
        cluster.first_members = initial;
        let init =
            |cluster: &Cluster| run_on(&cluster.address(1), &["init"]).unwrap_or_else(|it| it.to_string());
        cluster.nodes().for_each(|node| cluster.start(node));
        assert_eq!(init(&cluster), CREATED);
        for node in initial + 1..=nodes {
            let role = if initial == 1 { "" } else { " --learner" };
            repeat(&cluster, &format!("member add {node} {}{role}", cluster.address(node)));
            cluster.wait_until_caught_up(node, TIMEOUT);
        }
        // The others have noticed the outage, so no message of theirs is under way.
        (1..=initial).for_each(|node| cluster.kill(node));
        thread::sleep(Duration::from_secs(4));
        wipe(&mut cluster, &Vec::from_iter(1..=initial));
        let output = init(&cluster);
        assert!(output.contains(words) || output.contains("an earlier cluster"), "{output}");
    }
}

#[test]
fn one_group_is_created_once() {
    no_second_cluster_forms("serve");
}

#[test]
fn shards_are_created_once() {
    no_second_cluster_forms("serve-sharded");
}

/// Returns the backup with the latest state, and gives its file the oldest date, as a copy can.
fn backdate_the_latest(share: &Path) -> String {
    let names = fs::read_dir(share).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap());
    let index = |name: &str| name.split_once("-index")?.1.split_once('-')?.0.parse::<u64>().ok();
    let backups = names.filter(|it| it.starts_with("cluster") && it.ends_with(".backup"));
    let latest = backups.max_by_key(|it| (index(it), it.clone())).unwrap();
    fs::File::open(share.join(&latest)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    latest
}

fn a_restore_needs_consent_to_lose_data(subcommand: &'static str) {
    let mut cluster = waiting(subcommand, 3);
    let (share, early) = (cluster.path("zürich"), cluster.path("früh.backup").display().to_string());
    cluster.flags.extend([format!("--backup-to={}", share.display()), "--backup-interval=2s".into()]);
    cluster.nodes().for_each(|node| cluster.start(node));
    let await_backup = |cluster: &Cluster| {
        let saved = || cluster.logs().matches("saved and verified a backup").count();
        let before = saved();
        wait_until(TIMEOUT, "a new backup", || saved() > before + 3);
    };
    assert_eq!(repeat(&cluster, "init"), CREATED);
    put(&cluster, "early");
    repeat(&cluster, &format!("backup save {early}"));
    put(&cluster, "late");
    await_backup(&cluster);
    refusal(&cluster, &format!("init --restore {early}"), "has not begun with this backup");

    wipe(&mut cluster, &[1, 2, 3]);
    let last_word = |text: String| text.rsplit(' ').next().unwrap().trim_end_matches('`').to_owned();
    let last = backdate_the_latest(&share);
    assert_eq!(last_word(refusal(&cluster, "init", "directories:\n* cluster 1 from ")), last);
    assert_eq!(last_word(refusal(&cluster, &format!("init --restore {early}"), "a later state")), last);
    refusal(&cluster, &format!("init --restore {early}.missing"), "No such file");
    let damaged = cluster.path("damaged");
    let bytes = fs::read(share.join(&last)).unwrap();
    fs::write(&damaged, &bytes[..bytes.len() - 9]).unwrap();
    refusal(&cluster, &format!("init --restore {}", damaged.display()), "use another backup");
    for expected in [CREATED, EXISTS] {
        assert_eq!(raftctl(&cluster, &format!("init --restore {last}")).unwrap(), expected);
    }
    assert_has(&cluster, "late");
    await_backup(&cluster);

    // The same commands in a script can't lose the data of the restored cluster.
    wipe(&mut cluster, &[1, 2, 3]);
    refusal(&cluster, &format!("init --despite {last}"), "backups of an earlier cluster");
    let last = last_word(refusal(&cluster, &format!("init --restore {last}"), "a later state"));
    assert_eq!(raftctl(&cluster, &format!("init --restore {early} --despite {last}")).unwrap(), CREATED);
    cluster.restart();
    repeat(&cluster, "health --ignore-warnings");
    assert_has(&cluster, "early");
}

#[test]
fn one_group_returns_from_its_backups() {
    a_restore_needs_consent_to_lose_data("serve");
}

#[test]
fn shards_return_from_their_backups() {
    a_restore_needs_consent_to_lose_data("serve-sharded");
}

#[test]
fn settings_that_contradict_the_command_create_nothing() {
    let mut cluster = waiting("serve", 3);
    cluster.witness = Some(1);
    [1, 2].into_iter().for_each(|node| cluster.start(node));
    for (flag, words) in [
        ("--priorities=3=5", "differ in `members`"),
        ("--restore=old", "the setting `restore`"),
        ("--witness", "the setting `witness`"),
    ] {
        cluster.flags.push(flag.to_owned());
        cluster.start(3);
        refusal(&cluster, "init", words);
        cluster.kill(3);
        cluster.flags.pop();
    }
    cluster.start(3);
    // The witness can't found the cluster.
    assert_eq!(repeat(&cluster, "init"), CREATED);
    repeat(&cluster, "health --ignore-warnings");
}

#[test]
fn health_names_each_setting_that_differs() {
    let mut cluster = Cluster::new(PROGRAM, 3);
    cluster.flags.push(format!("--backup-to={}", cluster.path("share").display()));
    [2, 3].into_iter().for_each(|node| cluster.start(node));
    cluster.flags.extend(["--lease-reads", "--skip-panics=false", "--backup-keep=1"].map(String::from));
    cluster.start(1);
    let health = repeat(&cluster, "health --ignore-warnings");
    for words in
        ["`lease_reads` is true, but false on node 2", "`skip_panics` is false", "`backup_keep` is 1, but 7"]
    {
        assert_eq!(health.matches(words).count(), 1, "{health}");
    }
}
