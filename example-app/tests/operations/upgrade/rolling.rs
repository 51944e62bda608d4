//! Rolling upgrades from the baseline, under load.

use std::{fs, process::Command, time::Duration};

use raft_actor::{Role, shards::shard_of};
use raft_actor_client::{NodeStatus, Operator};
use raft_harness::{mock, wait_for};
use raft_net_http::run::EXIT_WITH_PARENT;
use serde_json::{Value, json};

use super::{
    BASELINE, Release, TIMEOUT,
    load::{COUNTERS, Load, increment},
};
use crate::{
    PROGRAM,
    harness::{self, Cluster, wait_until},
    sharded::{raftctl, repeat},
};

/// With the default election timeouts, a busy machine causes elections.
const FLAGS: &str = "--trailing-entries=0 --snapshot-chunk-bytes=4096 --idempotency-key-lifetime=1h \
    --archive-interval=1s --election-timeout-min-ms=1500 --election-timeout-max-ms=2500";

/// The counter of the session.
const COUNTER: &str = "session";

/// The number of shards in the test application.
const SHARDS: u32 = 4;

/// `Store::VERSION` of the test application.
const STORE_VERSION: u32 = 2;

/// What each node logs at the switch of a store.
const SWITCHED: &str = "the store logs rows";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Form {
    Plain,
    Stored,
    Sharded,
}

/// Three nodes of the torture's `test-app`, and a session that stays open during the whole upgrade.
struct Upgrade<'a> {
    cluster: Cluster,
    load: &'a Load,
    form: Form,
    /// The receiver of the outboxes.
    webhook: String,
    /// The release that each node runs.
    releases: [Release; 3],
    /// For each Raft group that runs on all nodes, the option of `raftctl` that selects it.
    groups: &'static [&'static str],
    next_group: u32,
    /// The headers that name the session.
    session: Vec<(&'static str, String)>,
    session_writes: usize,
    /// The setting of the nodes that start next.
    version_max: Option<u32>,
    /// The last scheduled backup before the switch of a store.
    backup_before_switch: Option<String>,
}

impl Upgrade<'_> {
    fn start(cluster: Cluster, load: &Load, form: Form) -> Upgrade<'_> {
        let mut upgrade = Upgrade {
            cluster,
            load,
            form,
            webhook: mock::always("200 OK", ""),
            releases: [BASELINE; 3],
            groups: if form == Form::Sharded { &[" --group 0", " --group 1", " --group 2"] } else { &[""] },
            next_group: 3,
            session: Vec::new(),
            session_writes: 0,
            version_max: None,
            backup_before_switch: None,
        };
        (1..=3).for_each(|node| upgrade.spawn(node, BASELINE));
        repeat(&upgrade.cluster, "init");
        upgrade.wait_until_healthy();
        if form == Form::Sharded {
            upgrade.session.push(("raft-shard", shard_of(COUNTER.as_bytes(), SHARDS).0.to_string()));
        }
        let opened = load.post(1, "session", &upgrade.session, &json!({}));
        upgrade.session.push(("raft-session", opened["session"].to_string().replace('"', "")));
        upgrade
    }

    /// Upgrades all nodes, and downgrades one of them on the way.
    fn run(&mut self) {
        self.write_with_leader(1);
        self.load.wait_for_writes(100);
        // The logs then have neither their first entry, nor the entries after the first scheduled backup.
        repeat(&self.cluster, "purge");
        self.restart(3, "TERM", Release::New);
        // The other two nodes run the old release, so the snapshots come from it.
        self.restart_behind(3, Release::New);
        self.use_mixed_cluster(1, 3);
        self.restart(2, "KILL", Release::New);
        // Here, they come from the new release.
        self.restart_behind(1, BASELINE);
        // Each release repairs a lost disk of the other.
        self.lose_disk(3, 1);
        self.lose_disk(1, 2);
        // The old release opens the log, the snapshots and the database of the new one.
        self.restart(3, "TERM", BASELINE);
        self.use_mixed_cluster(3, 2);
        self.restart(1, "TERM", Release::New);
        self.write_with_leader(1);
        if self.form == Form::Stored {
            self.switch_with(3);
        } else {
            self.restart(3, "TERM", Release::New);
        }
        self.write_with_leader(3);
        (1..=3).for_each(|node| self.cluster.kill(node));
        (1..=3).for_each(|node| self.spawn(node, Release::New));
        self.wait_until_healthy();
        assert_eq!(repeat(&self.cluster, "init"), "the cluster already exists\n");
        self.lose_disk(2, 1);
        (1..=self.session_writes).for_each(|sequence| self.write(sequence % 3 + 1, sequence));
        assert_eq!(self.load.post(1, "query", &[], &json!(COUNTER)), self.session_writes);
    }

    /// Upgrades the last node of a store. It first delays the switch to logging rows, and then allows it.
    fn switch_with(&mut self, last: usize) {
        self.assert_logs_commands();
        self.version_max = Some(STORE_VERSION);
        self.restart(last, "TERM", Release::New);
        // A leader must heed both its own setting and that of a follower.
        for leader in [last, last % 3 + 1] {
            self.write_with_leader(leader);
            self.load.wait_for_writes(20);
            self.assert_logs_commands();
        }
        self.backup_before_switch = Some(self.latest_backup().1);

        self.version_max = None;
        self.restart(last, "TERM", Release::New);
        for node in 1..=3 {
            wait_until(TIMEOUT, "the switch", || self.cluster.log(node).contains(SWITCHED));
        }
        wait_until(TIMEOUT, "the end of the notice", || !self.has_notice_of_commands());
        let operator = Operator::new(self.cluster.addresses(), TIMEOUT);
        // The switch is the latest membership.
        let switch: u64 = wait_for(TIMEOUT, "the members", || operator.cluster().ok()).members.log_id.index.0;
        wait_until(TIMEOUT, "a backup after the switch", || self.latest_backup().0 >= switch);
        self.load.wait_for_writes(100);
    }

    fn assert_logs_commands(&self) {
        wait_until(TIMEOUT, "the notice about commands", || self.has_notice_of_commands());
        (1..=3).for_each(|node| assert!(!self.cluster.log(node).contains(SWITCHED), "node {node}"));
    }

    fn has_notice_of_commands(&self) -> bool {
        repeat(&self.cluster, "status --json").contains("commands_are_logged")
    }

    /// Returns the last entry and the name of the scheduled backup that reaches furthest.
    fn latest_backup(&self) -> (u64, String) {
        let backup = |name: String| -> Option<(u64, String)> {
            let (_, rest) = name.strip_suffix(".backup")?.split_once("-index")?;
            Some((rest.split('-').next()?.parse().ok()?, name))
        };
        let files = fs::read_dir(self.cluster.path("backups")).unwrap();
        let backups = files.filter_map(|file| backup(file.unwrap().file_name().into_string().unwrap()));
        backups.max().expect("the cluster has saved a backup")
    }

    fn use_mixed_cluster(&mut self, old: usize, new: usize) {
        self.write_with_leader(old);
        self.write_with_leader(new);
        self.check_tools(old, new);
        if self.form != Form::Sharded {
            return;
        }
        // Each of these groups runs on one node. So the shard crosses from one release to the other, and the
        // other nodes must route its requests over the network.
        let (on_old, on_new) = (self.next_group, self.next_group + 1);
        self.next_group += 2;
        repeat(&self.cluster, &format!("shard join {on_old} --members {old}"));
        repeat(&self.cluster, &format!("shard join {on_new} --members {new}"));
        for group in [on_old, on_new, on_old] {
            repeat(&self.cluster, &format!("shard move {} {group}", shard_of(COUNTER.as_bytes(), SHARDS).0));
            self.write_through_each_node();
        }
        repeat(&self.cluster, &format!("shard leave {on_old}"));
        // Both releases lead a change of the shard map.
        self.lead(old);
        repeat(&self.cluster, &format!("shard leave {on_new}"));
    }

    /// The tools of both releases work with the nodes of both, and show no wrong version.
    fn check_tools(&self, old: usize, new: usize) {
        let versions = |node: usize| {
            let status = raft_harness::any_program::raftctl(&self.cluster.address(node), &["status"]).ok()?;
            let rows = status.split("\n\n").nth(1)?.lines().skip(1);
            let versions = Vec::from_iter(rows.map(|row| row.rsplit(' ').next().unwrap().to_owned()));
            // A busy node can miss the timeout of a survey.
            versions.iter().all(|it| it != "-").then_some(versions)
        };
        for node in [old, new] {
            let found = wait_for(TIMEOUT, "the version of each node", || versions(node));
            assert_eq!(found, self.releases.map(Release::version));
        }
        wait_until(TIMEOUT, "the old raftctl to find the cluster healthy", || {
            let mut health = Command::new(BASELINE.program("raftctl"));
            health.args(["--node", &self.cluster.address(new), "health"]).output().unwrap().status.success()
        });
    }

    /// The log archive has every write, even if it begins in the middle of a purged log.
    fn check_archive(&mut self) {
        // A node completes its archive at a clean stop.
        (1..=3).for_each(|node| assert!(self.cluster.signal(node, "TERM").success()));
        let run = |arguments: &[&str]| {
            let mut command = self.command(Release::New);
            let output = command.current_dir(self.cluster.path("")).args(arguments).output().unwrap();
            let [out, error] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
            assert!(output.status.success(), "{arguments:?}: {error}");
            (out, error)
        };
        // After the switch, the replay runs no command, so the build does not matter.
        let consent: &[&str] = if self.form == Form::Stored { &[] } else { &["--other-build"] };
        run(&[&["replay", "backups", "--out", "replayed"], consent].concat());
        let (export, _) = run(&["export", "replayed"]);
        for counter in COUNTERS {
            let row = format!(r#":"counts","key":"{counter}","value":{}}}"#, self.load.count(counter));
            assert!(export.contains(&row), "{row} is not in {export}");
        }
        let Some(early) = &self.backup_before_switch else { return };
        let (out, error) = run(&["replay", "backups", "--from", early, "--other-build", "--out", "across"]);
        let summary: String = out + &error;
        let applied = summary.lines().find(|line| line.starts_with("applied "));
        assert!(applied.is_some_and(|line| line.contains(early)), "{summary}");
        assert_eq!(run(&["export", "across"]).0, export, "the replay across the switch has another state");
    }

    fn restart(&mut self, node: usize, signal: &str, release: Release) {
        let status = self.cluster.signal(node, signal);
        assert_eq!(status.success(), signal == "TERM", "node {node}: {status}");
        self.start_node(node, release);
    }

    /// Restarts a node after the others have compacted their logs, so that it needs a snapshot of each group.
    fn restart_behind(&mut self, node: usize, release: Release) {
        assert!(self.cluster.signal(node, "TERM").success());
        let others = [node % 3 + 1, (node + 1) % 3 + 1];
        // A new leader appends an entry, so the node falls behind in idle groups, too.
        others.iter().for_each(|other| self.lead(*other));
        for group in self.groups {
            let missed = self.status(others[1], group).last_index;
            wait_until(TIMEOUT, "log compaction", || {
                // The command reports an error for the stopped node.
                let _ = raftctl(&self.cluster, &format!("snapshot{group}"));
                others.iter().all(|other| self.status(*other, group).first_index > missed)
            });
        }
        let received = |cluster: &Cluster| cluster.log(node).matches("snapshot received").count();
        let expected = received(&self.cluster) + self.groups.len();
        self.start_node(node, release);
        wait_until(TIMEOUT, "a snapshot of each group", || received(&self.cluster) >= expected);
    }

    fn lose_disk(&mut self, node: usize, leader: usize) {
        self.write_with_leader(leader);
        self.cluster.kill(node);
        fs::remove_dir_all(self.cluster.data(node)).unwrap();
        self.start_node(node, self.releases[node - 1]);
    }

    /// Starts a node, and repeats earlier writes through it.
    fn start_node(&mut self, node: usize, release: Release) {
        self.spawn(node, release);
        self.wait_until_healthy();
        self.load.retry_through(node);
        self.write(node, self.session_writes);
    }

    fn spawn(&mut self, node: usize, release: Release) {
        println!("node {node} starts: {release:?}");
        self.releases[node - 1] = release;
        let (mut command, cluster) = (self.command(release), &mut self.cluster);
        command.env("TEST_APP_WEBHOOK", &self.webhook).env(EXIT_WITH_PARENT, "1");
        // The node runs with its own default for `join`, which the harness would replace.
        command.args(["--node-id", &node.to_string(), "--address", &cluster.address(node)]);
        command.args(["--members", &cluster.members(3), "--data"]).arg(cluster.data(node));
        command.args((release == Release::New).then_some("--trust-loopback"));
        command.arg("--backup-to").arg(cluster.path("backups")).args(FLAGS.split(' '));
        command.args(self.version_max.map(|version| format!("--version-max={version}")));
        cluster.spawn(node, command).expect("the program starts");
    }

    fn command(&self, release: Release) -> Command {
        let mut command = Command::new(release.program("test-app"));
        command.env("TEST_APP_FORM", format!("{:?}", self.form));
        command
    }

    fn wait_until_healthy(&self) {
        repeat(&self.cluster, "health --all-members --wait 60s");
    }

    fn status(&self, node: usize, group: &str) -> NodeStatus {
        let status = wait_for(TIMEOUT, &format!("the status of node {node}"), || {
            let report = repeat(&self.cluster, &format!("status --json{group}"));
            let mut report: Value = serde_json::from_str(&report).expect("the output is JSON");
            Some(report["nodes"][node.to_string()]["status"].take()).filter(|it| !it.is_null())
        });
        serde_json::from_value(status).expect("the status is valid")
    }

    /// Makes a node the leader of all groups.
    fn lead(&self, node: usize) {
        for group in self.groups {
            wait_until(TIMEOUT, &format!("node {node} to lead"), || {
                // The command fails if the node leads already, or during an election.
                let _ = raftctl(&self.cluster, &format!("leader move {node}{group}"));
                self.status(node, group).role == Role::Leader
            });
        }
    }

    /// Makes both followers forward a write to `leader`. Starts again if an election interferes.
    fn write_with_leader(&mut self, leader: usize) {
        let terms = |upgrade: &Upgrade| -> Option<Vec<_>> {
            let statuses = upgrade.groups.iter().map(|group| upgrade.status(leader, group));
            statuses.map(|status| (status.role == Role::Leader).then_some(status.term)).collect()
        };
        wait_until(TIMEOUT, &format!("writes while node {leader} leads"), || {
            self.lead(leader);
            let before = terms(self);
            self.write_through_each_node();
            before.is_some() && before == terms(self)
        });
    }

    /// Each node gets a new write of the session, and the next node its retry.
    fn write_through_each_node(&mut self) {
        for node in 1..=3 {
            self.session_writes += 1;
            self.write(node, self.session_writes);
            self.write(node % 3 + 1, self.session_writes);
        }
    }

    fn write(&self, node: usize, sequence: usize) {
        let headers = [&self.session[..], &[("raft-sequence", sequence.to_string())]].concat();
        assert_eq!(self.load.post(node, "write", &headers, &increment(COUNTER)), sequence, "node {node}");
    }
}

fn upgrade(form: Form) {
    let cluster = Cluster::new(BASELINE.program("test-app"), 3);
    let load = Load::new(cluster.addresses());
    let mut upgrade = Upgrade::start(cluster, &load, form);
    load.run_during(|| upgrade.run());
    // Shards have no log archive.
    if form != Form::Sharded {
        upgrade.check_archive();
    }
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run upgrade`"]
fn a_plain_state_upgrades_under_load() {
    upgrade(Form::Plain);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run slow_tests`"]
fn a_store_upgrades_under_load() {
    upgrade(Form::Stored);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run upgrade`"]
fn shards_upgrade_under_load() {
    upgrade(Form::Sharded);
}

/// Unlike the test application, the example composes its node, and encodes its commands with postcard.
#[test]
#[ignore = "needs earlier releases; run `.ci/run upgrade`"]
fn the_example_upgrades_and_downgrades() {
    let old = BASELINE.program("example-app");
    let mut cluster = Cluster::started(&old, 3);
    let load = harness::load::Load::start(&cluster.addresses(), 6, Duration::from_millis(5));
    let new = || PROGRAM.into();
    for (node, program) in [(3, new()), (2, new()), (3, old), (1, new()), (3, new())] {
        assert!(cluster.signal(node, "TERM").success());
        cluster.program = program;
        cluster.start(node);
        repeat(&cluster, "health --wait 60s");
        wait_until(TIMEOUT, &format!("node {node} to lead"), || {
            // The command fails if the node leads already, or during an election.
            let _ = raftctl(&cluster, &format!("leader move {node}"));
            cluster.leader() == Some(node)
        });
        load.wait_for_writes(200);
    }
    let record = load.stop();
    for node in cluster.nodes() {
        let audit = cluster.audit(node, &record);
        assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]), "node {node}");
    }
    assert_eq!(record.stale_reads, Vec::<String>::new());
    assert!(cluster.are_identical().1, "all nodes have the same data");
}
