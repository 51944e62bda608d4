//! A small batch with large results does not exhaust the memory.

use std::{
    io::{Read, Write},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use raft_service::{Position, Queries, Service, Sharded, ShardedService, StateMachine};
use serde::{Deserialize, Deserializer, Serialize};

use crate::support::{connect, head, settings};

static ALIVE: AtomicUsize = AtomicUsize::new(0);
static MOST_ALIVE: AtomicUsize = AtomicUsize::new(0);

#[derive(Serialize)]
struct Blob(String);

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

#[derive(Default, Serialize, Deserialize)]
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

#[tokio::test(flavor = "multi_thread")]
async fn the_results_of_a_batch_count_when_they_are_produced() {
    for is_sharded in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(directory.path(), &[("request_timeout_ms", "60000")]);
        let address = settings.address.clone();
        if is_sharded {
            let builder = ShardedService::<Blobs>::builder().shards(1).settings(settings);
            tokio::spawn(builder.start().await.unwrap().serve(|_| {}));
        } else {
            let raft = Service::builder(Blobs).settings(settings).start().await.unwrap();
            tokio::spawn(raft.with_queries().serve(|_| {}));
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
