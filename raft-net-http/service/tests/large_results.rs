//! A small batch with large results does not exhaust the memory.

use std::{
    io::{Read, Write},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use raft_actor::{
    GroupId, NodeId,
    membership::{ChangeError, MembershipChange},
};
use raft_service::{Position, Queries, Service, Sharded, ShardedService, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::sync::Mutex;

use crate::support::{connect, eventually, head, settings};

static ALIVE: AtomicUsize = AtomicUsize::new(0);
static MOST_ALIVE: AtomicUsize = AtomicUsize::new(0);

struct Blob(String);

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        assert!(!self.0.is_empty(), "an empty blob has no encoding");
        self.0.serialize(serializer)
    }
}

impl Blob {
    fn new(bytes: usize) -> Blob {
        MOST_ALIVE.fetch_max(ALIVE.fetch_add(bytes, Relaxed) + bytes, Relaxed);
        Blob("x".repeat(bytes))
    }
}

impl Drop for Blob {
    fn drop(&mut self) {
        ALIVE.fetch_sub(self.0.len(), Relaxed);
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
        Ok(Blob::new(String::deserialize(deserializer)?.len()))
    }
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Blobs;

impl StateMachine for Blobs {
    type Command = usize;
    type Output = Blob;

    fn apply(&mut self, _: Position, bytes: usize) -> Blob {
        Blob::new(bytes)
    }
}

impl Queries for Blobs {
    type Query = usize;
    type Answer = Blob;

    fn answer(&self, bytes: usize) -> Blob {
        Blob::new(bytes)
    }
}

impl Sharded for Blobs {
    fn command_key(_: &usize) -> Option<impl AsRef<[u8]>> {
        Some("")
    }

    fn query_key(_: &usize) -> Option<impl AsRef<[u8]>> {
        Some("")
    }
}

/// Requests results of these sizes in one batch.
fn send(address: &str, route: &str, sizes: &[usize]) -> String {
    let body = String::from_iter(sizes.iter().map(|size| format!("{{\"body\":{size}}}\n")));
    let headers = ["content-type: application/x-ndjson", &format!("content-length: {}", body.len())];
    let (mut stream, mut response) = (connect(address), String::new());
    stream.write_all((head(&format!("POST /raft/v1/{route}"), &headers) + &body).as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// The tests share the counters.
static TURN: Mutex<()> = Mutex::const_new(());

#[tokio::test(flavor = "multi_thread")]
async fn the_results_of_a_batch_count_when_they_are_produced() {
    let _turn = TURN.lock().await;
    for is_sharded in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(directory.path(), &[("request_timeout_ms", "60000")]);
        let address = settings.address.clone();
        if is_sharded {
            let builder = ShardedService::<Blobs>::builder().shards(1).settings(settings);
            tokio::spawn(builder.start().await.unwrap().with_client_routes().serve(|_| {}));
        } else {
            let raft = Service::builder(Blobs).settings(settings).start().await.unwrap();
            tokio::spawn(raft.with_queries().with_client_routes().serve(|_| {}));
        }
        let sizes = [vec![4 << 20; 40], vec![3]].concat();
        for (route, error, errors) in [("write", "exceed 32 MiB", 32), ("query", "too_large", 39)] {
            let response = send(&address, route, &sizes);
            assert_eq!(response.matches(error).count(), errors, "{route}");
            assert!(response.contains(r#""result":"xxx"}"#), "a small result still arrives");
            assert!(MOST_ALIVE.load(Relaxed) <= 41 << 20, "{route}: {MOST_ALIVE:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_results_of_shards_on_another_node_count_on_both_nodes() {
    let _turn = TURN.lock().await;
    let directory = tempfile::tempdir().unwrap();
    let flags = [("pending_write_bytes_max", "16MiB")];
    let owner = settings(&directory.path().join("1"), &flags);
    let members = format!("1={}", owner.address);
    // Unoptimized, the JSON of the results can occupy an HTTP worker for longer than a link may be silent.
    let peers = crate::ports::reserve().to_string();
    let router = [("node_id", "2"), ("members", &members), ("join", "true"), ("peer_address", &peers)];
    let router = settings(&directory.path().join("2"), &[&flags[..], &router].concat());
    let address = router.address.clone();
    let start = async |settings| {
        let raft = ShardedService::<Blobs>::builder().shards(1).settings(settings).start().await.unwrap();
        tokio::spawn(raft.clone().with_client_routes().serve(|_| {}));
        raft
    };
    let (owner, router) = (start(owner).await, start(router).await);
    let map = owner.groups().nodes()[&GroupId(0)].clone();
    while let Err(error) = map.change_membership(MembershipChange::new().add_learner(NodeId(2), &peers)).await
    {
        assert!(matches!(
            error,
            ChangeError::NotLeader { .. } | ChangeError::NotReady | ChangeError::InProgress
        ));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let succeeds = |route, size| send(&address, route, &[size]).contains(r#""result":"xxx"#).then_some(());
    // The owner ignores a request until it has noticed the new member.
    while !matches!(tokio::time::timeout(Duration::from_secs(1), router.write(3)).await, Ok(Ok(_))) {}
    for (route, error) in [("write", "answer_gone"), ("query", "an empty blob has no encoding")] {
        let response = send(&address, route, &[0]);
        assert!(response.contains(error), "{response}");
        let response = send(&address, route, &[vec![2 << 20; 60], vec![3]].concat());
        let small = response.lines().find(|line| line.contains(r#""index":60"#)).unwrap();
        assert!(small.contains(r#""result":"xxx""#), "{route}: {small}");
        assert!(response.len() < 35 << 20 && MOST_ALIVE.load(Relaxed) <= 41 << 20, "{route}: {MOST_ALIVE:?}");
        eventually(|| succeeds(route, 1 << 20));
    }
}
