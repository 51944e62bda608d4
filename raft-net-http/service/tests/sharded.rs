//! Sharded services: routes, sessions, encodings and mixed clusters.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_actor_testkit::{MemoryGroupStorage, Network};
use raft_service::{
    ClientConfig, Done, Error, ErrorKind, Position, Queries, Service, Session, Settings, ShardClient,
    Sharded, ShardedService, StateMachine,
    axum::{Router, extract::State, routing},
    connect_sharded,
    raft_actor::{
        GroupId, NodeId, ShardId, ShardedNode, ShutdownOutcome, TokioRuntime,
        shards::{MapChange, shard_of},
        transport::Transport,
    },
    web,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::support::{Command, Counters, FRAMEWORKS, Framework, TIMEOUT, add, connect, exchange, settings};

impl Sharded for Counters {
    fn command_key(Command::Add { key, .. }: &Command) -> Option<impl AsRef<[u8]>> {
        Some(key)
    }

    fn query_key(key: &String) -> Option<impl AsRef<[u8]>> {
        Some(key)
    }
}

/// Keeps its commands. An output repeats the command, and an answer has all commands of the shard.
#[derive(PartialEq, Serialize, Deserialize)]
struct List<C>(Vec<C>);

trait Item: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn key(&self) -> &str {
        "key"
    }

    fn stored(&self) -> Self {
        self.clone()
    }
}

impl<C> Default for List<C> {
    fn default() -> List<C> {
        List(Vec::new())
    }
}

impl<C: Item> StateMachine for List<C> {
    type Command = C;
    type Output = C;

    fn apply(&mut self, _: Position, item: C) -> C {
        self.0.push(item.stored());
        item
    }
}

impl<C: Item> Queries for List<C> {
    type Query = Option<C>;
    type Answer = Vec<C>;

    fn answer(&self, _: Option<C>) -> Vec<C> {
        self.0.clone()
    }
}

impl<C: Item> Sharded for List<C> {
    fn command_key(item: &C) -> Option<impl AsRef<[u8]>> {
        Some(item.key())
    }

    fn query_key(item: &Option<C>) -> Option<impl AsRef<[u8]>> {
        item.as_ref().map(|item| item.key())
    }
}

/// Returns the settings of a cluster of two nodes.
fn pair(directory: &Path, flags: &[(&str, &str)]) -> [Settings; 2] {
    let addresses = [1, 2].map(|_| crate::ports::reserve().to_string());
    let members = format!("1={},2={}", addresses[0], addresses[1]);
    [("1", &addresses[0]), ("2", &addresses[1])].map(|(id, address)| {
        let own = [("node_id", id), ("address", address.as_str()), ("members", members.as_str())];
        settings(&directory.join(id), &[&own[..], flags].concat())
    })
}

/// Starts a node of a cluster with two shards in group 1.
async fn start<C: Item>(settings: &Settings) -> ShardedService<List<C>> {
    let builder = ShardedService::<List<C>>::builder().initial_groups(1).shards(2);
    let raft = builder.settings(settings.clone()).start().await.unwrap();
    tokio::spawn(raft.clone().with_client_routes().serve(|_| {}));
    raft
}

pub(crate) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, wait).await.expect("the condition becomes true");
}

/// Moves all shards from group `from` to the new group `from + 1`, which runs on one node.
pub(crate) async fn replace_group<M: Sharded>(node: &ShardedNode<M>, from: u32, member: u64) {
    let join = MapChange::Join { group: GroupId(from + 1), members: [NodeId(member)].into() };
    for change in [join, MapChange::Leave { group: GroupId(from) }] {
        until(async || node.change(change.clone()).await.is_ok()).await;
        until(async || node.map().await.is_ok_and(|map| map.is_settled())).await;
    }
}

fn serve_counters(framework: Framework, raft: ShardedService<Counters>) {
    async fn count(raft: ShardedService<Counters>, session: Session, key: String) -> Result<String, Error> {
        Ok(raft.write_in(session, add(&key, 1)).await?.to_string())
    }
    match framework {
        Framework::Actix => tokio::spawn(raft.serve(|app| {
            app.route("/add", web::post().to(count)).route("/{all:.*}", web::to(async || "fallback"));
        })),
        Framework::Axum => {
            let count = async |State(raft), session, key| count(raft, session, key).await;
            let router = Router::new().route("/add", routing::post(count)).fallback(async || "fallback");
            tokio::spawn(raft.clone().serve_axum(router.with_state(raft)))
        }
    };
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_of_a_sharded_service_applies_a_retry_once_although_the_shard_moves() {
    for framework in FRAMEWORKS {
        let directory = tempfile::tempdir().unwrap();
        let builder = ShardedService::<Counters>::builder().initial_groups(1).shards(2);
        let raft = builder.settings(settings(directory.path(), &[])).start().await.unwrap();
        serve_counters(framework, raft.clone().with_client_routes());
        let send = |request: &str, headers: &[&str], body: &str| {
            exchange(connect(&raft.settings().address), request, headers, body)
        };
        assert_eq!(send("POST /add", &[], "a").parts(), (200, "1"));

        let ShardId(own) = shard_of(b"a", 2);
        let [shard, other] = [own, 1 - own].map(|shard| format!("raft-shard: {shard}"));
        let opened = send("POST /raft/v1/session", &[&shard, "content-type: application/json"], "{}").json();
        let session = format!("raft-session: {}", opened["session"]);
        let retry = |header: &str| send("POST /add", &[&session, "raft-sequence: 1", header], "a");
        assert_eq!(retry(&shard).parts(), (200, "2"));
        replace_group(raft.node(), 1, 1).await;
        assert_eq!(retry(&shard).parts(), (200, "2"));
        for (header, cause) in
            [("a: b", "raft-shard"), ("raft-shard: x", "raft-shard"), (&*other, "belongs to")]
        {
            let refused = retry(header).json();
            assert!(refused["done"] == "no" && refused["message"].to_string().contains(cause), "{refused}");
        }
        assert_eq!(raft.query("a".to_owned()).await.unwrap(), Some(2));

        for (path, part) in [("/raft/", "<html"), ("/metrics", "raft_"), ("/raft/v1/shards", "generation")] {
            assert!(send(&format!("GET {path}"), &[], "").body.contains(part), "{path}");
        }
        assert_eq!(send("GET /raft/unknown", &[], "").status, 404);
        assert_eq!(send("GET /unknown", &[], "").parts(), (200, "fallback"));
        assert_eq!(raft.groups().shutdown().await, ShutdownOutcome::Clean);
    }
}

#[test]
fn a_sharded_service_has_256_shards_in_4_groups_under_actix_and_keeps_them() {
    actix_web::rt::System::new().block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let builder = || ShardedService::<Counters>::builder().settings(settings(directory.path(), &[]));
        for (count, builder) in [(1, builder()), (2, builder().initial_groups(1).shards(3))] {
            let raft = builder.start().await.unwrap();
            assert_eq!(raft.write(add("a", 1)).await.unwrap(), count);
            let map = raft.node().map().await.unwrap();
            assert_eq!((map.shard_count(), map.groups.len()), (256, 4));
            until(async || raft.groups().nodes().len() == 5).await;
            assert_eq!(raft.groups().shutdown().await, ShutdownOutcome::Clean);
        }
    });
}

#[tokio::test]
async fn a_sharded_service_uses_another_storage_transport_and_runtime() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Arc::new(TokioRuntime::current());
    let network = Network::new(runtime.clone(), 1);
    let mut nodes = Vec::new();
    for mut settings in pair(directory.path(), &[]) {
        let id = settings.node_id;
        settings.members = [1, 2].map(|id| (NodeId(id), Network::address(NodeId(id)))).into();
        let builder = ShardedService::<Counters>::builder().settings(settings).runtime(runtime.clone());
        let builder = builder.storage(MemoryGroupStorage::new()).transport(network.transport(id));
        let raft = builder.start().await.unwrap();
        network.attach(id, raft.groups().inbox());
        nodes.push(raft);
    }
    assert_eq!(nodes[0].write(add("a", 5)).await.unwrap(), 5);
    assert_eq!(nodes[1].query("a".to_owned()).await.unwrap(), Some(5));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Shape {
    Json { value: Value },
    Floats { values: Vec<f64> },
    Grid { cells: BTreeMap<(u8, i8), String> },
}

impl Item for Shape {}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_serde_types_survive_forwarding_moves_snapshots_and_the_remote_client() {
    let shapes = [
        Shape::Json { value: json!({ "a": [1, -2, 0.1, null, { "b": "c" }] }) },
        Shape::Floats { values: vec![0.1 + 0.2, f64::INFINITY, f64::MIN_POSITIVE] },
        Shape::Grid { cells: [((1, -1), "x".to_owned())].into() },
    ];
    let directory = tempfile::tempdir().unwrap();
    let settings = pair(directory.path(), &[("trailing_entries", "0")]);
    let (one, two) = (start::<Shape>(&settings[0]).await, start::<Shape>(&settings[1]).await);
    let mut expected = Vec::new();
    // Node 1 forwards everything to group 2, and fetches the shards from there for group 3.
    for (group, member) in [(1, 2), (2, 1)] {
        for shape in &shapes {
            assert_eq!(&one.write(shape.clone()).await.unwrap(), shape);
            expected.push(shape.clone());
        }
        replace_group(one.node(), group, member).await;
        for shape in &shapes {
            assert_eq!(one.query(Some(shape.clone())).await.unwrap(), expected);
        }
    }
    let client: ShardClient<List<Shape>> =
        connect_sharded([&settings[1].address], ClientConfig::default()).await.unwrap();
    for shape in &shapes {
        assert_eq!(&client.write(shape.clone()).await.unwrap(), shape);
        expected.push(shape.clone());
        assert_eq!(client.query(Some(shape.clone())).await.unwrap(), expected);
    }
    let all = two.query_all(None).await.unwrap();
    assert_eq!((all.len(), all.concat()), (2, expected.clone()));
    assert_eq!(two.query_all(Some(shapes[0].clone())).await.unwrap(), [expected]);
    assert_eq!(two.query(None).await.unwrap_err().kind(), ErrorKind::Invalid);
    // A snapshot succeeds only if the node can read it back.
    one.groups().nodes()[&GroupId(3)].snapshot().await.unwrap();
    one.groups().shutdown().await;
    two.groups().shutdown().await;
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Old {
    Note { text: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum New {
    Note {
        text: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        color: Option<String>,
    },
}

impl Item for Old {}
impl Item for New {}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_node_never_drops_a_field_that_was_added_to_a_command() {
    let note = |color: Option<&str>| New::Note { text: "a".to_owned(), color: color.map(str::to_owned) };
    let directory = tempfile::tempdir().unwrap();
    let settings = pair(directory.path(), &[]);
    let (new, old) = (start::<New>(&settings[0]).await, start::<Old>(&settings[1]).await);
    // The old node is first one of two replicas, and then the only one.
    for count in [1, 2] {
        new.write(note(None)).await.unwrap();
        let error = new.write(note(Some("red"))).await.unwrap_err();
        assert_eq!(error.done(), Done::No, "{error}");
        assert!(error.to_string().contains("color") && error.to_string().contains("upgrade"), "{error}");
        assert_eq!(new.query(Some(note(None))).await.unwrap(), vec![note(None); count]);
        if count == 1 {
            replace_group(new.node(), 1, 2).await;
        }
    }
    new.groups().shutdown().await;
    old.groups().shutdown().await;
}

/// Each replica stores another number.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Unstable(u64);

impl Item for Unstable {
    fn stored(&self) -> Unstable {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Unstable(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replicas_of_a_shard_report_different_digests_if_they_diverge() {
    let directory = tempfile::tempdir().unwrap();
    let settings = pair(directory.path(), &[("digest_interval_ms", "100")]);
    let (one, two) = (start::<Unstable>(&settings[0]).await, start::<Unstable>(&settings[1]).await);
    until(async || {
        one.write(Unstable(0)).await.unwrap();
        let ours = one.groups().status().await.remove(&GroupId(1)).map(|it| it.digests).unwrap_or_default();
        let theirs = two.groups().status().await.remove(&GroupId(1)).map(|it| it.digests).unwrap_or_default();
        let mut pairs = ours.iter().flat_map(|a| theirs.iter().map(move |b| (a, b)));
        pairs.any(|(a, b)| {
            a.last == b.last && a.value.schema == b.value.schema && a.value.hash != b.value.hash
        })
    })
    .await;
    one.groups().shutdown().await;
    two.groups().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_node_and_a_node_with_one_group_reject_each_other() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second] = pair(directory.path(), &[]);
    let single = Service::builder(Counters::default()).settings(first.clone()).start().await.unwrap();
    tokio::spawn(single.clone().serve(|_| {}));
    let sharded = start::<Old>(&second).await;
    for (from, to, is_sharded) in [(&first, &second, false), (&second, &first, true)] {
        drop(connect(&to.address));
        let link = from.transport().with_sharding(is_sharded).connect(to.node_id, &to.address).await;
        let error = link.err().expect("the link is rejected").to_string();
        assert!(error.contains("node 2 is sharded, but node 1 is not"), "{error}");
    }
    // Both nodes listen, so they would elect a leader in this time if either accepted the other.
    sleep(first.raft.election_timeout_max * 2).await;
    until(async || {
        let statuses =
            [single.node().status().await, sharded.groups().status().await.remove(&GroupId(0)).unwrap()];
        assert!(statuses.iter().all(|status| status.leader.is_none() && status.last_log_id.index.0 == 1));
        statuses.iter().all(|status| status.unreachable.len() == 1)
    })
    .await;
    single.node().shutdown().await;
    sharded.groups().shutdown().await;
}

#[tokio::test]
async fn the_check_of_the_configuration_refuses_what_a_sharded_node_refuses() {
    let directory = tempfile::tempdir().unwrap();
    let trace = directory.path().join("trace").display().to_string();
    let cases: [&[(&str, &str)]; 4] = [
        &[("trace", &trace)],
        &[("witness", "true"), ("join", "true")],
        &[("witnesses", "2")],
        &[("priorities", "1=2")],
    ];
    for flags in cases {
        let own = [("members", "1=127.0.0.1:1,2=127.0.0.1:2,3=127.0.0.1:3")];
        let settings = settings(&directory.path().join("data"), &[&own[..], flags].concat());
        let problems = settings.check_sharded(true).unwrap_err().problems;
        let error = ShardedService::<Counters>::builder().settings(settings).start().await.unwrap_err();
        assert_eq!(problems, [error.to_string()]);
        assert!(problems[0].contains(flags[0].0), "{problems:?}");
    }
    assert!(settings(directory.path(), &[]).check_sharded(true).is_ok());
    assert!(settings(directory.path(), &[("restore", &trace)]).check_sharded(true).is_err());
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}
