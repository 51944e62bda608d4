//! Scheduled backups with real processes, in a directory and in a bucket.

mod bucket;
mod links;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use raft_harness::wait_for;
use serde_json::json;

use crate::{
    PROGRAM,
    harness::{Cluster, load::Load, wait_until},
    sharded::{raftctl, repeat},
};

const TIMEOUT: Duration = Duration::from_secs(60);
const SAVED: &str = "saved and verified a backup";

/// A destination.
struct Place {
    /// The value of `backup_to`.
    to: String,
    /// The directory in which the files end up.
    files: PathBuf,
    variables: Vec<(&'static str, String)>,
}

impl Place {
    fn directory(files: PathBuf) -> Place {
        Place { to: files.display().to_string(), files, variables: Vec::new() }
    }

    /// Returns a cluster that saves a backup every second, once it is started.
    fn cluster(&self, subcommand: &'static str, nodes: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(PROGRAM, nodes);
        cluster.subcommand = subcommand;
        let sharding: &[&str] = if subcommand == "serve" { &[] } else { &["--groups=2", "--shards=8"] };
        let own = ["--backup-to", &self.to, "--backup-interval=1s", "--segment-bytes=2MiB"];
        cluster.flags = own.iter().chain(sharding).chain(flags).map(|flag| (*flag).to_owned()).collect();
        cluster.variables = cluster.nodes().map(|node| (node, self.variables.clone())).collect();
        cluster
    }

    fn start(&self, subcommand: &'static str, nodes: usize, flags: &[&str]) -> Cluster {
        let mut cluster = self.cluster(subcommand, nodes, flags);
        cluster.nodes().for_each(|node| cluster.start(node));
        repeat(&cluster, "health --ignore-warnings");
        cluster
    }

    /// Returns the sorted names that begin with `prefix`, except for the directory of the log archive.
    fn names(&self, prefix: &str) -> Vec<String> {
        let entries = fs::read_dir(&self.files).into_iter().flatten().flatten();
        let mut names = Vec::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
        names.retain(|name| name.starts_with(prefix) && name != "archive");
        names.sort();
        names
    }

    /// Returns the output of `check-config` for the first node of a new cluster, as an error if it fails.
    fn check(&self, restore: &str) -> Result<String, String> {
        let mut check = Command::new(PROGRAM);
        check.args(["check-config", "--node-id=1", "--members=1=127.0.0.1:1", "--backup-to", &self.to]);
        check
            .args(["--trust-loopback", "--join=false", "--restore", restore, "--data"])
            .arg(self.files.with_extension("data"));
        let output = check.envs(self.variables.clone()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Finds the newest backup as an operator does.
    fn newest(&self) -> String {
        let refusal = self.check(&self.to).unwrap_err();
        let listed = refusal.split_once("the newest of each history is:").expect(&refusal).1;
        let newest = listed[listed.find(&self.to).expect(listed)..].split(" (").next().unwrap();
        self.check(newest).unwrap();
        newest.to_owned()
    }
}

fn logs(cluster: &Cluster) -> String {
    cluster.nodes().map(|node| cluster.log(node)).collect()
}

/// Waits for a backup that begins after this call. Each node may have one in progress.
fn wait_for_new_backup(cluster: &Cluster) {
    // Within a second, an earlier backup can have the later name.
    std::thread::sleep(Duration::from_secs(1));
    let saved = |node| cluster.log(node).matches(SAVED).count();
    let before = Vec::from_iter(cluster.nodes().map(|node| (node, saved(node))));
    wait_until(TIMEOUT, "a new backup", || before.iter().any(|(node, count)| saved(*node) >= count + 2));
}

fn metrics(cluster: &Cluster) -> String {
    let response = cluster.agent.get(format!("http://{}/metrics", cluster.address(1))).call();
    response.ok().and_then(|mut response| response.body_mut().read_to_string().ok()).unwrap_or_default()
}

/// Returns the output of `raftctl status`.
fn wait_for_alarm(cluster: &Cluster, cause: &str) -> String {
    let is_overdue = |status: &String| status.contains("backup is overdue") && status.contains(cause);
    let status = wait_for(TIMEOUT, cause, || raftctl(cluster, "status").ok().filter(is_overdue));
    assert!(raftctl(cluster, "health").is_err());
    assert!(metrics(cluster).contains("raft_alarm{alarm=\"backup_overdue\"} 1"));
    status
}

fn wait_for_no_alarm(cluster: &Cluster) {
    wait_until(TIMEOUT, "the end of the alarm", || {
        let metrics = metrics(cluster);
        metrics.contains("\nraft_backup_timestamp_seconds ") && !metrics.contains("alarm=\"backup_overdue\"")
    });
}

fn a_deleted_cluster_returns(place: &Place) {
    let old = place.start("serve", 3, &[]);
    let load = Load::start(&old.addresses(), 2, Duration::from_millis(5));
    load.wait_for_writes(50);
    let before = load.record();
    wait_for_new_backup(&old);
    load.stop();
    drop(old);

    let (newest, saved) = (place.newest(), place.names("cluster1-"));
    let mut new = place.start("serve", 3, &["--restore", &newest, "--cluster-id=2", "--backup-keep=1"]);
    let audit = new.audit(new.wait_for_leader(TIMEOUT), &before);
    assert!(audit.lost.is_empty() && audit.found >= 40, "{:?} of {}", audit.lost, audit.found);
    wait_until(TIMEOUT, "a deletion", || {
        logs(&new).contains("file=\"cluster2-") && logs(&new).contains("deleted")
    });
    assert_eq!(place.names("cluster1-"), saved, "the new cluster leaves the backups of the old one alone");

    // The setting can stay, even if the backup is gone.
    fs::remove_file(place.files.join(Path::new(&newest).file_name().unwrap())).unwrap();
    let is_copy = |file: &PathBuf| file.to_string_lossy().contains(".restore-");
    let files = fs::read_dir(new.data(2)).unwrap().map(|entry| entry.unwrap().path());
    files.filter(is_copy).for_each(|copy| fs::remove_file(copy).unwrap());
    new.restart();
    repeat(&new, "health --ignore-warnings");
    assert!(!logs(&new).contains("without a new download"), "a node with data needs no backup");
    new.flags = vec!["--cluster-id=2".to_owned()];
    new.restart();
    let mut files = fs::read_dir(new.data(1)).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(files.find(|name| name.to_string_lossy().contains("restore")), None);
}

fn a_deleted_sharded_cluster_returns(place: &Place) {
    let old = place.start("serve-sharded", 3, &[]);
    for key in 0..12 {
        repeat(&old, &format!("write {}", json!({ "put": { "key": format!("k{key}"), "value": "saved" } })));
    }
    wait_for_new_backup(&old);
    drop(old);

    let new = place.start("serve-sharded", 2, &["--restore", &place.newest(), "--cluster-id=2"]);
    for key in 0..12 {
        let answer = repeat(&new, &format!("query {}", json!({ "get": { "key": format!("k{key}") } })));
        assert!(answer.contains("saved"), "{answer}");
    }
}

fn only_the_old_backups_of_this_cluster_are_deleted(place: &Place) {
    let foreign = ["notes.txt", "cluster1-old.backup", "cluster1-20200101T000000Z-index1-node1.backup"];
    fs::create_dir_all(&place.files).unwrap();
    foreign.iter().for_each(|name| fs::write(place.files.join(name), "foreign").unwrap());
    let mut cluster = place.start("serve", 1, &["--backup-keep=2"]);
    let deletions = |cluster: &Cluster| cluster.log(1).matches("reason=\"backup_keep newer").count();
    wait_until(TIMEOUT, "two deletions", || deletions(&cluster) >= 2);
    wait_until(TIMEOUT, "two backups", || place.names("").len() == foreign.len() + 2);
    cluster.kill(1);

    // The node loses its disk, and forms an empty cluster with the same id.
    let (before, deleted) = (place.names("cluster"), deletions(&cluster));
    fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.start(1);
    wait_until(TIMEOUT, "another deletion", || deletions(&cluster) > deleted);
    let after = place.names("cluster");
    assert!(before.iter().all(|name| after.contains(name)), "{before:?} {after:?}");
    foreign.iter().for_each(|name| assert_eq!(fs::read(place.files.join(name)).unwrap(), b"foreign"));
    cluster.kill(1);
    let advice = place.check(&place.to).unwrap_err();
    assert!(advice.matches("* cluster 1 from ").count() == 2, "{advice}");
}

fn in_directory(test: impl FnOnce(&Place)) {
    test(&Place::directory(tempfile::tempdir().unwrap().path().join("backups")));
}

#[test]
fn a_deleted_cluster_returns_from_a_directory() {
    in_directory(a_deleted_cluster_returns);
}

#[test]
fn a_deleted_sharded_cluster_returns_from_a_directory() {
    in_directory(a_deleted_sharded_cluster_returns);
}

#[test]
fn a_directory_loses_only_the_old_backups_of_this_cluster() {
    in_directory(only_the_old_backups_of_this_cluster_are_deleted);
}

#[test]
fn an_unusable_directory_raises_an_alarm_until_it_works() {
    in_directory(|place| {
        fs::write(&place.files, "a file").unwrap();
        assert!(place.check("").unwrap_err().contains("is not a directory"));
        let cluster = place.start("serve", 1, &[]);
        wait_for_alarm(&cluster, "Not a directory");
        assert_eq!(cluster.put(1, "key", "value").0, 200);
        fs::remove_file(&place.files).unwrap();
        wait_for_no_alarm(&cluster);
    });
}

const ON_DATA_DISK: &str = "are on the same file system as the data";

#[test]
fn the_log_and_the_status_name_backups_on_the_disk_of_the_data() {
    in_directory(|place| {
        let cluster = place.start("serve", 1, &[]);
        wait_for_new_backup(&cluster);
        assert_eq!(cluster.log(1).matches(ON_DATA_DISK).count(), 1);
        for command in ["status", "health"] {
            assert!(repeat(&cluster, command).contains(ON_DATA_DISK), "{command}");
        }
    });
}

/// Each call can block for as long as a share is down.
#[test]
#[ignore = "needs strace"]
fn only_the_threads_of_the_schedule_and_the_archive_touch_the_destination() {
    for subcommand in ["serve", "serve-sharded"] {
        in_directory(|place| {
            let mut cluster = place.cluster(subcommand, 1, &[]);
            let file = cluster.path("calls").display().to_string();
            let strace = ["strace", "-D", "-f", "-Y", "-s", "500", "-e", "trace=%file", "-o", &file];
            cluster.under.insert(1, strace.map(str::to_owned).into());
            cluster.start(1);
            wait_for_new_backup(&cluster);
            repeat(&cluster, "health --ignore-warnings");
            let calls = fs::read_to_string(file).unwrap();
            let calls = calls.lines().filter(|call| call.contains(&place.to) && !call.contains("execve"));
            let (own, others): (Vec<_>, Vec<_>) = calls.partition(|call| call.contains("<raft-backups>"));
            assert!(!own.is_empty() && others.is_empty(), "{others:#?}");
        });
    }
}

#[test]
fn a_backup_stays_until_it_has_expired_for_every_member() {
    in_directory(|place| {
        let mut cluster = place.cluster("serve", 2, &["--backup-keep=4"]);
        cluster.start(2);
        // Node 1 has the first turn, so it saves most backups.
        *cluster.flags.last_mut().unwrap() = "--backup-keep=1".to_owned();
        cluster.start(1);
        wait_until(TIMEOUT, "a deletion", || cluster.log(1).contains("deleted a backup"));
        cluster.nodes().for_each(|node| cluster.kill(node));
        assert!(place.names("cluster1").len() >= 4, "{:?}", place.names("cluster1"));
    });
}

#[test]
fn neither_a_witness_nor_a_node_without_a_quorum_saves_a_backup() {
    in_directory(|place| {
        let mut cluster = place.cluster("serve", 3, &["--request-timeout-ms=2500"]);
        cluster.witness = Some(3);
        cluster.nodes().for_each(|node| cluster.start(node));
        wait_for_new_backup(&cluster);
        assert!(!cluster.log(3).contains("backups:"), "{}", cluster.log(3));
        [2, 3].into_iter().for_each(|node| cluster.kill(node));
        let failures = || cluster.log(1).matches("cannot save a backup").count();
        let fail_again = || {
            let before = failures();
            wait_until(TIMEOUT, "a failed attempt", || failures() > before);
            place.names("")
        };
        assert_eq!(fail_again(), fail_again());
    });
}

mod as_root {
    use raft_harness::small_disk::SmallDisk;

    use super::*;

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn a_share_that_is_mounted_late_gets_a_backup_at_once() {
        in_directory(|place| {
            let cluster = place.start("serve", 1, &["--backup-interval=1d"]);
            cluster.wait_for_log(1, SAVED);
            let _share = SmallDisk::new(place.files.clone(), 10).unwrap();
            wait_until(TIMEOUT, "a backup on the share", || !place.names("cluster").is_empty());
            assert!(!repeat(&cluster, "status").contains("The backups in"));
        });
    }

    #[test]
    #[ignore = "needs root, to mount a tmpfs"]
    fn a_backup_neither_fills_a_disk_nor_makes_room_on_it() {
        in_directory(|place| {
            let _disk = SmallDisk::new(place.files.clone(), 10).unwrap();
            let cluster = place.start("serve", 1, &["--backup-keep=2"]);
            wait_for_new_backup(&cluster);
            assert!(!cluster.log(1).contains(ON_DATA_DISK));
            // This leaves less than a tenth free.
            fs::write(place.files.join("ballast"), vec![7; 9 << 20]).unwrap();
            wait_for_alarm(&cluster, "1 MiB of it must stay free");
            assert_eq!(place.names("cluster").len(), 2);
            fs::remove_file(place.files.join("ballast")).unwrap();
            wait_for_no_alarm(&cluster);
            // Such a backup fits, but a snapshot would not fit beside it.
            let value = "v".repeat(1 << 20);
            (0..5).for_each(|key| assert_eq!(cluster.put(1, &key.to_string(), &value).0, 200));
            wait_for_alarm(&cluster, "and room for a snapshot");
        });
    }
}

#[test]
fn saved_and_deleted_backups_are_events() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Place::directory(directory.path().join("backups")).start("serve", 1, &["--backup-keep=1"]);
    let events = raft_actor_client::Operator::new([cluster.address(1)], TIMEOUT).events().unwrap();
    let mut texts = events.map(|event| format!("{event:?}"));
    for action in ["saves the backup cluster1-", "deletes the backup cluster1-"] {
        assert!(texts.by_ref().take(50).any(|text| text.contains(action) && text.contains(", because ")));
    }
}
