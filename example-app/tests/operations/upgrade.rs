//! Rolling upgrades under load. `.ci/run slow_tests` builds the baseline release, and sets `RELEASES` to a
//! directory with its programs. `COUNTER` is the README's `Service`, built from this source.

mod older_releases;

use std::{env, fs, path::PathBuf, process::Command, thread, time::Duration};

use actix_web::rt::{System, time::sleep};
use example_app::sharded::{Query, Store};
use futures_util::future::join_all;
use raft_actor::{ClientConfig, FRAMEWORK_VERSION, Position, Role, StateMachine, shards::shard_of};
use raft_actor_client::{NodeStatus, connect_sharded};
use raft_harness::wait_for;
use serde_json::{Value, json};

use super::self_repair::{await_health, lose_disk};
use crate::{
    PROGRAM,
    harness::{Cluster, load::Load, wait_until},
    sharded::{addresses, raftctl, repeat, use_store},
};

const TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between two requests of a writer.
const PAUSE: Duration = Duration::from_millis(5);
const SHARDS: u32 = 4;
/// The key that the session writes. It is also valid base64, which the plain store needs.
const KEY: &str = "a2V5";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Release {
    Old(&'static str),
    New,
}

const V0_1_1: Release = Release::Old("0.1.1");
const V0_1_2: Release = Release::Old("0.1.2");
const V0_1_3: Release = Release::Old("0.1.3");
const V0_1_4: Release = Release::Old("0.1.4");
const BASELINE: Release = Release::Old("0.1.5");

impl Release {
    /// Returns the version that the nodes of this release report.
    fn reported(self) -> Option<&'static str> {
        match self {
            V0_1_1 | V0_1_2 => None,
            Release::Old(version) => Some(version),
            Release::New => Some(FRAMEWORK_VERSION),
        }
    }

    fn program(self) -> PathBuf {
        self.path("example-app")
    }

    fn path(self, program: &str) -> PathBuf {
        let variable = |name| PathBuf::from(env::var_os(name).unwrap_or_else(|| panic!("{name} is not set")));
        match (self, program) {
            (Release::Old(version), _) => variable("RELEASES").join(version).join(program),
            (Release::New, "counter") => variable("COUNTER"),
            (Release::New, _) => PROGRAM.into(),
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Application {
    Store,
    ShardedStore,
    Counter,
}

impl Application {
    fn program(self, release: Release) -> PathBuf {
        if self == Application::Counter { release.path("counter") } else { release.program() }
    }
}

/// Three nodes, and a session that stays open during the whole upgrade.
struct Upgrade {
    cluster: Cluster,
    application: Application,
    old: Release,
    /// The release that each node runs.
    releases: [Release; 3],
    /// The shard of [`KEY`], if the cluster is sharded.
    shard: Option<u32>,
    /// For each Raft group that runs on all nodes, the option of `raftctl` that selects it.
    groups: &'static [&'static str],
    next_group: u32,
    /// Whether the counter starts with its recommended defaults.
    has_call: bool,
    session: String,
    /// The revision that each write of the session has returned, or the value of the counter.
    revisions: Vec<Value>,
}

impl Upgrade {
    fn start(old: Release, application: Application) -> Upgrade {
        let binary = |release| fs::read(application.program(release)).expect("the binary exists");
        assert!(binary(old) != binary(Release::New), "the old release is another build");
        let mut cluster = Cluster::new(application.program(old), 3);
        let mut flags = "--trailing-entries 0 --snapshot-chunk-bytes 4096".to_owned();
        match application {
            Application::Store => flags += " --segment-bytes 65536",
            Application::ShardedStore => {
                cluster.subcommand = "serve-sharded";
                flags += &format!(" --segment-bytes 65536 --groups 2 --shards {SHARDS}");
            }
            Application::Counter => cluster.subcommand = "",
        }
        let is_sharded = application == Application::ShardedStore;
        cluster.flags = flags.split(' ').map(str::to_owned).collect();
        cluster.nodes().for_each(|node| cluster.start(node));
        let mut upgrade = Upgrade {
            cluster,
            application,
            old,
            releases: [old; 3],
            shard: is_sharded.then(|| shard_of(KEY.as_bytes(), SHARDS).0),
            groups: if is_sharded { &[" --group 0", " --group 1", " --group 2"] } else { &[""] },
            next_group: 3,
            has_call: false,
            session: String::new(),
            revisions: Vec::new(),
        };
        upgrade.wait_until_healthy();
        let path = if application == Application::Store { "/raft/session" } else { "/raft/v1/session" };
        let opened = upgrade.post(1, path, &[], &json!({}));
        upgrade.session = opened["session"].to_string().replace('"', "");
        upgrade
    }

    /// Upgrades all nodes, and downgrades one of them on the way.
    fn run(&mut self) {
        self.write_with_leader(1);
        // The other two nodes run the old release, so the snapshots come from it.
        self.restart_behind(3, Release::New);
        self.use_mixed_cluster(1, 3);
        self.restart(2, "KILL", Release::New);
        // Here, they come from the new release.
        self.restart_behind(1, self.old);
        self.use_mixed_cluster(1, 2);
        // The old release opens a log and snapshots that the new one has written.
        self.restart(3, "TERM", self.old);
        self.use_mixed_cluster(3, 2);
        for node in [1, 3] {
            self.restart(node, "TERM", Release::New);
            self.write_with_leader(node);
        }
        self.cluster.restart();
        self.wait_until_healthy();
        self.write_with_leader(2);
        self.check_session();
    }

    /// Upgrades all nodes with `self_repair`. In the middle, each release repairs a lost disk of the other.
    fn run_with_lost_disks(&mut self) {
        self.cluster.flags.push("--self-repair".to_owned());
        self.cluster.restart();
        await_health(&self.cluster);
        self.restart(1, "TERM", Release::New);
        for (leader, lost) in [(3, 1), (1, 2)] {
            self.write_with_leader(leader);
            self.cluster.program = self.application.program(self.releases[lost - 1]);
            lose_disk(&mut self.cluster, lost);
            await_health(&self.cluster);
            self.cluster.wait_for_log(lost, "self-repair: this node joins the cluster");
        }
        [2, 3].into_iter().for_each(|node| self.restart(node, "TERM", Release::New));
        self.write_with_leader(2);
        self.check_session();
    }

    /// Adds the recommended defaults in a second rolling restart. The cluster then replaces a lost disk.
    fn change_over(&mut self) {
        self.has_call = true;
        for node in self.cluster.nodes() {
            self.restart(node, "TERM", Release::New);
            self.write_through_each_node();
        }
        assert_eq!(repeat(&self.cluster, "init"), "the cluster already exists\n");
        lose_disk(&mut self.cluster, 1);
        await_health(&self.cluster);
        self.write_with_leader(1);
    }

    fn check_session(&self) {
        for (sequence, revision) in (1..).zip(&self.revisions) {
            assert_eq!(self.write(sequence % 3 + 1, sequence), *revision, "write {sequence} is remembered");
        }
    }

    fn use_mixed_cluster(&mut self, old: usize, new: usize) {
        self.write_with_leader(old);
        self.write_with_leader(new);
        self.check_tools(old, new);
        let Some(shard) = self.shard else { return };
        // Each of these groups runs on one node. So the shard crosses from one release to the other, and the
        // other nodes must route its requests over the network.
        let (on_old, on_new) = (self.next_group, self.next_group + 1);
        self.next_group += 2;
        repeat(&self.cluster, &format!("shard join {on_old} --members {old}"));
        repeat(&self.cluster, &format!("shard join {on_new} --members {new}"));
        for group in [on_old, on_new, on_old] {
            repeat(&self.cluster, &format!("shard move {shard} {group}"));
            let found = repeat(&self.cluster, &format!("shard find {KEY}"));
            assert!(found.ends_with(&format!("in group {group}.\n")), "{found}");
            self.write_through_each_node();
        }
        repeat(&self.cluster, &format!("shard leave {on_old}"));
        // Both releases lead a change of the shard map.
        self.lead(old);
        repeat(&self.cluster, &format!("shard leave {on_new}"));
    }

    /// The tools of both releases work with the nodes of both, and show no wrong version.
    fn check_tools(&self, old: usize, new: usize) {
        let path = if self.shard.is_some() { "/raft/v1/groups" } else { "/raft/v1/cluster" };
        let mut response =
            self.cluster.agent.get(format!("http://{}{path}", self.cluster.address(old))).call();
        let report: Value = response.as_mut().unwrap().body_mut().read_json().unwrap();
        // The upgrade page tells the old releases apart in this way.
        assert_eq!(report["health"].is_object(), self.old != V0_1_1, "{report}");
        assert_eq!(report["health"].get("framework_versions").is_some(), self.old.reported().is_some());

        let versions = |node: usize| {
            let (line, mut out) =
                (format!("raftctl --node {} status", self.cluster.address(node)), Vec::new());
            raftctl::commands::run(line.split(' ').map(Into::into), &mut out).ok()?;
            let rows = str::from_utf8(&out).unwrap().split("\n\n").nth(1)?.lines().skip(1);
            Some(Vec::from_iter(rows.map(|row| row.rsplit(' ').next().unwrap().to_owned())))
        };
        // A busy node can miss the timeout of a survey.
        let complete = |node| versions(node).filter(|versions| versions.iter().all(|it| it != "-"));
        let expected = self.releases.map(|it| it.reported().unwrap_or("<0.1.3"));
        assert_eq!(wait_for(TIMEOUT, "the version of each node", || complete(new)), expected);
        match self.old.reported() {
            Some(_) => assert_eq!(wait_for(TIMEOUT, "the old node's status", || complete(old)), expected),
            None => assert_eq!(wait_for(TIMEOUT, "the old node's status", || versions(old)), ["-"; 3]),
        }

        wait_until(TIMEOUT, "the old raftctl to find the cluster healthy", || {
            let mut health = Command::new(self.old.path("raftctl"));
            health.args(["--node", &self.cluster.address(new), "health"]).output().unwrap().status.success()
        });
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

    fn start_node(&mut self, node: usize, release: Release) {
        println!("node {node} starts: {release:?}");
        self.cluster.program = self.application.program(release);
        self.releases[node - 1] = release;
        if self.application == Application::Counter {
            // An upgrade comes before the recommended defaults, so these variables undo the program's call.
            let undone = ["RAFT_JOIN", "RAFT_SELF_REPAIR", "RAFT_VOTERS_RETURN"];
            let variables = self.cluster.variables.entry(node).or_default();
            variables.retain(|(name, _)| *name != "RAFT_CLIENT_ROUTES" && !undone.contains(name));
            if release == Release::New {
                variables.push(("RAFT_CLIENT_ROUTES", "true".to_owned()));
                variables
                    .extend(undone.iter().filter(|_| !self.has_call).map(|it| (*it, "false".to_owned())));
            }
        }
        self.cluster.start(node);
        self.wait_until_healthy();
    }

    fn wait_until_healthy(&self) {
        for group in self.groups {
            repeat(&self.cluster, &format!("health{group}"));
        }
    }

    fn status(&self, node: usize, group: &str) -> NodeStatus {
        let mut status = Value::Null;
        wait_until(TIMEOUT, &format!("the status of node {node}"), || {
            let report = repeat(&self.cluster, &format!("status --json{group}"));
            let mut report: Value = serde_json::from_str(&report).expect("the output is JSON");
            status = report["nodes"][node.to_string()]["status"].take();
            !status.is_null()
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

    /// Each node gets a retry of the last write, and then a new write.
    fn write_through_each_node(&mut self) {
        for node in self.cluster.nodes() {
            let last = self.revisions.len();
            if let Some(revision) = self.revisions.last() {
                assert_eq!(self.write(node, last), *revision, "node {node} recognizes write {last}");
            }
            self.revisions.push(self.write(node, last + 1));
        }
    }

    /// Writes [`KEY`] in the session, and returns the revision. For the counter, adds 1 and returns the sum.
    fn write(&self, node: usize, sequence: usize) -> Value {
        let headers = [("raft-session", self.session.clone()), ("raft-sequence", sequence.to_string())];
        let put = json!({ "key": KEY, "value": KEY });
        let (path, body, revision) = match self.application {
            Application::Counter => ("/raft/v1/write", json!(1), ""),
            Application::ShardedStore => ("/raft/v1/write", json!({ "put": put }), "/revision"),
            Application::Store => ("/v3/kv/put", put, "/header/revision"),
        };
        let response = self.post(node, path, &headers, &body);
        response.pointer(revision).unwrap_or_else(|| panic!("no revision in {response}")).clone()
    }

    /// Sends an idempotent request to one node, and retries while the node is unavailable.
    fn post(&self, node: usize, path: &str, headers: &[(&str, String)], body: &Value) -> Value {
        let shard = self.shard.map(|shard| ("raft-shard", shard.to_string()));
        let mut text = String::new();
        wait_until(TIMEOUT, &format!("node {node} to serve {path}"), || {
            let mut request = self.cluster.agent.post(format!("http://{}{path}", self.cluster.address(node)));
            for (name, value) in headers.iter().chain(&shard) {
                request = request.header(*name, value);
            }
            let Ok(mut response) = request.send_json(body) else { return false };
            text = response.body_mut().read_to_string().expect("the response is text");
            assert!(matches!(response.status().as_u16(), 200 | 503 | 504), "node {node}: {text}");
            response.status() == 200
        });
        serde_json::from_str(&text).expect("the response is JSON")
    }
}

fn upgrade_the_store(old: Release) {
    upgrade_the_store_with(old, Upgrade::run);
}

fn upgrade_the_store_with(old: Release, run: fn(&mut Upgrade)) {
    let mut upgrade = Upgrade::start(old, Application::Store);
    let load = Load::start(&addresses(&upgrade.cluster), 6, PAUSE);
    load.wait_for_writes(200);
    run(&mut upgrade);
    load.wait_for_writes(200);
    let (record, cluster) = (load.stop(), &upgrade.cluster);
    println!("{} writes acknowledged, {} unknown", record.acknowledged.len(), record.unknown.len());
    for node in cluster.nodes() {
        let audit = cluster.audit(node, &record);
        assert_eq!((&audit.lost, &audit.twice, &audit.invented), (&vec![], &vec![], &vec![]), "node {node}");
        let (_, version, _) = cluster.contents(node, None)["key"];
        assert_eq!(version, upgrade.revisions.len() as i64, "each write of the session was applied once");
    }
    assert_eq!(record.stale_reads, Vec::<String>::new());
    assert!(cluster.are_identical().1, "all nodes have the same data");
}

fn upgrade_the_shards(upgrade: &mut Upgrade, run: fn(&mut Upgrade)) {
    let system = System::new();
    let connect = |nodes| {
        let config = ClientConfig::default().with_deadline(TIMEOUT);
        system.block_on(connect_sharded::<Store>(nodes, config)).expect("the client connects")
    };
    let client = connect(addresses(&upgrade.cluster));
    let (puts, applied) = thread::scope(|scope| {
        let operator = scope.spawn(|| run(upgrade));
        system.block_on(use_store(client, PAUSE, || operator.is_finished()))
    });
    assert_eq!(applied, puts + upgrade.revisions.len() as u64, "each put was applied exactly once");
    let [first, second, third] = [1, 2, 3].map(|node| {
        let client = connect(vec![upgrade.cluster.address(node)]);
        let all = client.query_all(Query::Range { prefix: "".into(), after: None });
        system.block_on(all).expect("the node serves reads")
    });
    assert!(first == second && first == third, "all nodes have the same data");
}

/// The types of the README's program, for its client.
#[derive(serde::Serialize, serde::Deserialize)]
struct Counter;

impl StateMachine for Counter {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, _: u64) -> u64 {
        unreachable!("a client applies no command")
    }
}

fn upgrade_the_service(old: Release) {
    let (mut upgrade, system) = (Upgrade::start(old, Application::Counter), System::new());
    let config = ClientConfig::default().with_deadline(TIMEOUT);
    let client =
        system.block_on(raft_service::connect::<Counter>(addresses(&upgrade.cluster), config)).unwrap();
    let mut sums: Vec<u64> = thread::scope(|scope| {
        let operator = scope.spawn(|| {
            upgrade.run();
            upgrade.change_over();
        });
        let writers = (0..6).map(async |_| {
            let mut sums = Vec::new();
            while !operator.is_finished() {
                sums.push(client.write(1).await.unwrap());
                sleep(PAUSE).await;
            }
            sums
        });
        system.block_on(join_all(writers)).concat()
    });
    assert!(!sums.is_empty(), "the client has written");
    sums.extend(upgrade.revisions.iter().map(|sum| sum.as_u64().unwrap()));
    sums.sort_unstable();
    // After a lost write, a sum repeats. After a write that was applied twice, one is missing.
    assert_eq!((1..).zip(&sums).find(|(expected, sum)| expected != *sum), None);
    for node in upgrade.cluster.nodes() {
        upgrade.lead(node);
        assert_eq!(upgrade.post(node, "/raft/v1/write", &[], &json!(0)), sums.len(), "node {node}");
    }
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run load_tests`"]
fn a_rolling_upgrade_loses_no_write_and_applies_none_twice() {
    upgrade_the_store(BASELINE);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run load_tests`"]
fn a_sharded_rolling_upgrade_loses_no_write_and_applies_none_twice() {
    upgrade_the_shards(&mut Upgrade::start(BASELINE, Application::ShardedStore), Upgrade::run);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run slow_tests`"]
fn a_rolling_upgrade_of_a_service_loses_no_write_and_applies_none_twice() {
    upgrade_the_service(BASELINE);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run slow_tests`"]
fn lost_disks_heal_during_a_rolling_upgrade() {
    upgrade_the_store_with(BASELINE, Upgrade::run_with_lost_disks);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run load_tests`"]
fn lost_disks_heal_during_a_sharded_rolling_upgrade() {
    upgrade_the_shards(
        &mut Upgrade::start(BASELINE, Application::ShardedStore),
        Upgrade::run_with_lost_disks,
    );
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run slow_tests`"]
fn a_key_protects_its_write_throughout_a_rolling_upgrade() {
    upgrade_with_keys(BASELINE);
}

fn upgrade_with_keys(old: Release) {
    let mut upgrade = Upgrade::start(old, Application::Counter);
    upgrade.cluster.flags.push("--idempotency-key-lifetime=1h".to_owned());
    upgrade.cluster.restart();
    for upgraded in 0..=3 {
        if upgraded > 0 {
            upgrade.restart(upgraded, "TERM", Release::New);
        }
        if upgraded == 2 {
            // The last old node must be able to read what was written while it was down.
            assert!(upgrade.cluster.signal(3, "TERM").success());
            let key = [("idempotency-key", "3".to_owned())];
            assert_eq!(upgrade.post(1, "/raft/v1/write", &key, &json!(1)), 3);
            upgrade.start_node(3, old);
        }
        // Each round repeats the earlier keys, and adds one.
        for (sum, node) in (1..=upgraded + 1).flat_map(|sum| [1, 2, 3].map(|node| (sum, node))) {
            let key = [("idempotency-key", sum.to_string())];
            assert_eq!(upgrade.post(node, "/raft/v1/write", &key, &json!(1)), sum);
        }
    }
}
