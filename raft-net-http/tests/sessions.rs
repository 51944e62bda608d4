//! The limits of sessions over HTTP, in a plain and in a sharded cluster.

use std::{io, time::Duration};

use raft_actor::{
    Groups, Node, Position, Queries, Sessions, Sharded, ShardedNode, SnapshotView, StateMachine,
    StateMachineError, TokioRuntime, sessions::SessionLimits, shards::shard_of,
};
use raft_actor_testkit::{MemoryGroupStorage, MemoryLog};
use raft_net_http::{Api, Endpoint, HttpTransport, ShardApi};
use serde_json::{Value, json};

use crate::{
    api::{JSON, parts, post},
    support::{CLUSTER, Server, TWO},
};

const SHARDS: u32 = 4;

/// Counts its commands. The output is the count, and as many bytes as the command requests.
#[derive(Default)]
struct Padded(u64);

impl StateMachine for Padded {
    type Command = usize;
    type Output = (u64, String);

    fn apply(&mut self, _: Position, bytes: usize) -> (u64, String) {
        self.0 += 1;
        (self.0, "x".repeat(bytes))
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let count = self.0;
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &count)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

impl Queries for Padded {
    type Query = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.0
    }
}

impl Sharded for Padded {
    fn command_key(_: &usize) -> Option<impl AsRef<[u8]>> {
        Some("key")
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("key")
    }
}

/// Runs a test with a plain and with a sharded node. It also receives the number of shards.
async fn in_both_clusters(limits_max: Option<SessionLimits>, test: impl Fn(&Server, u32)) {
    let (address, members) = ("127.0.0.1:0".parse().unwrap(), [(TWO, "127.0.0.1:1")]);
    let node =
        Node::builder(TWO, Sessions::new(Padded::default())).members(members).storage(MemoryLog::new());
    let node = node.transport(HttpTransport::new(CLUSTER, TWO)).start().await.unwrap();
    let api = Api::new(&node, &Endpoint::new(CLUSTER, TWO, node.inbox()));
    let api = limits_max.into_iter().fold(api, Api::with_session_limits_max);
    test(&Server::start_at(address, api.routes()), 1);
    node.shutdown().await;

    let groups = Groups::new(TWO, members, HttpTransport::new(CLUSTER, TWO), TokioRuntime::current());
    let node = ShardedNode::<Padded>::builder(&groups, MemoryGroupStorage::new()).shards(SHARDS);
    let api = ShardApi::new(&node.start().await.unwrap(), &Endpoint::new(CLUSTER, TWO, groups.inbox()));
    let api = limits_max.into_iter().fold(api, ShardApi::with_session_limits_max);
    test(&Server::start_at(address, api.routes()), SHARDS);
    groups.shutdown().await;
}

/// Returns the body of the response, which can be an error.
fn send(server: &Server, path: &str, headers: &str, body: Value) -> Value {
    let headers = format!("{JSON}raft-shard: {}\r\n{headers}", shard_of(b"key", SHARDS));
    serde_json::from_str(parts(&post(server, path, &headers, &body.to_string())).1).unwrap()
}

fn open(server: &Server, request: Value) -> u64 {
    let opened = send(server, "session", "", request);
    opened["session"].as_u64().unwrap_or_else(|| panic!("{opened}"))
}

/// Returns the count in the output, or the kind of the error.
fn write(server: &Server, session: u64, sequence: u64, more_headers: &str, bytes: usize) -> Value {
    let headers = format!("raft-session: {session}\r\nraft-sequence: {sequence}\r\n{more_headers}");
    let response = send(server, "write", &headers, json!(bytes));
    response.get(0).unwrap_or(&response["error"]).clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_without_the_optional_header_continues_after_large_outputs() {
    in_both_clusters(None, |server, _| {
        let few_outputs = SessionLimits::default().with_answers_max(8);
        let mut count = 0;
        for (request, writes, bytes, first) in [
            (json!({}), 300, 4096, "forgotten"),
            (json!({}), 5, 1_000_000, "forgotten"),
            (json!({ "limits": few_outputs }), 30, 1, "forgotten"),
            (json!({ "name": "producer" }), 30, 100_000, "answer_gone"),
        ] {
            let session = open(server, request.clone());
            for sequence in 1..=writes {
                count += 1;
                assert_eq!(write(server, session, sequence, "", bytes), count, "{request}: {sequence}");
            }
            assert_eq!(write(server, session, writes, "", bytes), count, "{request}");
            assert_eq!(write(server, session, 1, "", bytes), first, "{request}");
        }
        assert_eq!(send(server, "query", "", json!(null)), count, "no write was applied twice");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_keeps_the_outputs_that_the_header_awaits() {
    in_both_clusters(None, |server, _| {
        let (session, awaited) = (open(server, json!({})), "raft-lowest-awaited: 1\r\n");
        let results = [1, 2, 3, 1].map(|sequence| write(server, session, sequence, awaited, 600_000));
        assert_eq!(json!(results), json!([1, 2, "overloaded", 1]));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_table_evicts_old_sessions_and_not_new_ones() {
    in_both_clusters(Some(SessionLimits::default().with_sessions_max(16)), |server, _| {
        let oldest = open(server, json!({}));
        assert_eq!(write(server, oldest, 1, "", 0), 1);
        for count in (2..80).step_by(2) {
            let pair = [open(server, json!({})), open(server, json!({}))];
            assert_eq!(pair.map(|session| write(server, session, 1, "", 0)), [count, count + 1]);
        }
        assert_eq!(write(server, oldest, 2, "", 0), "session_expired");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_cannot_evict_others_with_a_low_limit() {
    in_both_clusters(None, |server, _| {
        let busy = open(server, json!({}));
        assert_eq!(write(server, busy, 1, "", 0), 1);
        open(server, json!({ "limits": SessionLimits::default().with_sessions_max(1) }));
        assert_eq!(write(server, busy, 2, "", 0), 2);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_lowers_the_limits_of_a_client() {
    let limits = |number| SessionLimits::default().with_answers_max(number).with_answer_bytes_max(number);
    in_both_clusters(Some(limits(4000).with_answers_max(2)), |server, shards| {
        let session = open(server, json!({ "limits": limits(u64::MAX).with_idle_max(Duration::MAX) }));
        let (share, awaited) = (4000 / shards as usize, "raft-lowest-awaited: 1\r\n");
        let writes = [(1, share), (1, share), (2, share - 10), (2, share - 10), (3, 0)];
        let results = writes.map(|(sequence, bytes)| write(server, session, sequence, awaited, bytes));
        assert_eq!(json!(results), json!([1, "answer_gone", 2, 2, "overloaded"]));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_session_remembers_as_many_writes_as_its_client_asks_for() {
    in_both_clusters(Some(SessionLimits::default().with_answers_max(2)), |server, _| {
        let session = open(server, json!({ "name": "outbox" }));
        let results = [1, 2, 3, 4, 1].map(|sequence| {
            write(server, session, sequence, &format!("raft-lowest-awaited: {sequence}\r\n"), 0)
        });
        assert_eq!(json!(results), json!([1, 2, 3, 4, 1]));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_name_is_rejected() {
    in_both_clusters(None, |server, _| {
        open(server, json!({ "name": "n".repeat(1024) }));
        let error = send(server, "session", "", json!({ "name": "n".repeat(1025) }));
        assert_eq!((&error["error"], &error["done"]), (&json!("invalid"), &json!("no")));
        assert!(error["message"].as_str().unwrap().contains("at most 1024"), "{error}");
    })
    .await;
}

/// Postcard can encode its output, but not decode it.
struct Echo;

impl StateMachine for Echo {
    type Command = u64;
    type Output = Value;

    fn apply(&mut self, _: Position, number: u64) -> Value {
        json!([number])
    }
}

impl Queries for Echo {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_learns_why_its_output_cannot_be_decoded() {
    let node =
        Node::builder(TWO, Sessions::new(Echo)).members([(TWO, "127.0.0.1:1")]).storage(MemoryLog::new());
    let node = node.transport(HttpTransport::new(CLUSTER, TWO)).start().await.unwrap();
    let api = Api::new(&node, &Endpoint::new(CLUSTER, TWO, node.inbox()));
    let server = Server::start_at("127.0.0.1:0".parse().unwrap(), api.routes());
    let headers = format!("raft-session: {}\r\nraft-sequence: 1\r\n", open(&server, json!({})));
    assert_eq!(send(&server, "write", &headers, json!(7)), json!([7]));
    let error = send(&server, "write", &headers, json!(7));
    assert_eq!((&error["error"], &error["done"]), (&json!("answer_gone"), &json!("yes")));
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("cannot decode the output") && message.contains("MessagePack"), "{message}");
    assert!(!message.contains("memory"), "{message}");
    node.shutdown().await;
}
