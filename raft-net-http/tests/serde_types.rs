//! Ordinary serde types reach a node in another process, and a node ignores no field of a request.

#[path = "../../raft-actor/tests/serde_types/shapes.rs"]
mod shapes;

use raft_actor::{ClientConfig, Node, Position, Queries, SerdeMachine, Sessions, StateMachine};
use raft_actor_client::connect;
use raft_actor_testkit::memory::MemoryLog;
use raft_net_http::{Api, Endpoint, HttpTransport};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::task::spawn_blocking;

use self::shapes::{Shelf, shapes};
use crate::{
    api::{JSON, parts, post},
    support::{CLUSTER, PATIENCE, Server, TWO},
};

async fn start<S: Queries + Default>() -> (Node<Sessions<S>>, Server) {
    let builder = Node::builder(TWO, Sessions::new(S::default())).members([(TWO, "127.0.0.1:1")]);
    let node =
        builder.storage(MemoryLog::new()).transport(HttpTransport::new(CLUSTER, TWO)).start().await.unwrap();
    let api = Api::new(&node, &Endpoint::new(CLUSTER, TWO, node.inbox()));
    (node, Server::start_at("127.0.0.1:0".parse().unwrap(), api.routes()))
}

#[tokio::test]
async fn the_remote_client_sends_and_receives_every_shape() {
    let (node, server) = start::<SerdeMachine<Shelf>>().await;
    let config = ClientConfig::default().with_deadline(PATIENCE);
    let client = connect::<SerdeMachine<Shelf>>([server.address.to_string()], config).await.unwrap();
    for (number, shape) in shapes(200).into_iter().enumerate() {
        assert_eq!(client.write((number, shape.clone())).await, Ok(shape.clone()));
        assert_eq!(client.query((number, shape.clone())).await, Ok((Some(shape.clone()), shape)));
    }
    node.shutdown().await;
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Command {
    Set {
        #[serde(alias = "name")]
        key: String,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
        #[serde(default, alias = "checks")]
        rules: Vec<Rule>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        steps: Vec<Step>,
        #[serde(default, skip_serializing_if = "Options::is_default")]
        options: Options,
        #[serde(default)]
        tags: std::collections::HashSet<u8>,
    },
}

#[derive(Serialize, Deserialize)]
struct Rule {
    value: Value,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Step {
    Scan {
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        all: bool,
    },
    Delete {
        prefix: String,
    },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Options {
    fast: bool,
}

impl Options {
    fn is_default(&self) -> bool {
        !self.fast
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Count(u64);

impl StateMachine for Count {
    type Command = Command;
    type Output = u64;

    fn apply(&mut self, _: Position, _: Command) -> u64 {
        self.0 += 1;
        self.0
    }
}

impl Queries for Count {
    type Query = Command;
    type Answer = u64;

    fn answer(&self, _: Command) -> u64 {
        self.0
    }
}

#[tokio::test]
async fn a_json_request_with_an_unknown_field_is_refused() {
    let (node, server) = start::<SerdeMachine<Count>>().await;
    node.read(|_| ()).await.unwrap();
    let requests = move || {
        for path in ["write", "query"] {
            for (body, field) in [
                (r#"{"type":"Set","key":"k","tags":[1,2,3,4,5,6,7,8],"owner":"ada"}"#, "/owner"),
                (r#"{"type":"Set","key":"k","rules":[{"value":1,"a/b":false}]}"#, "/rules/0/a~1b"),
                (r#"{"type":"Set","key":"k","checks":[{"value":1,"new":2}]}"#, "/checks/0/new"),
                (r#"{"type":"Set","key":"k","options":{"fast":false,"new":true}}"#, "/options/new"),
                (
                    r#"{"type":"Set","key":"k",
                        "steps":[{"type":"Scan","all":false},{"type":"Delete","prefix":"","all":true}]}"#,
                    "/steps/1/all",
                ),
            ] {
                let response = post(&server, path, JSON, body);
                assert!(parts(&response).0 == "400" && response.contains(field), "{response}");
            }
            let known = r#"{"type":"Set","name":"k","force":false,"owner":null,
                            "checks":[{"value":{"a":1}}],"options":{"fast":false}}"#;
            assert_eq!(parts(&post(&server, path, JSON, known)), ("200", "1\n"));
        }
    };
    spawn_blocking(requests).await.unwrap();
    node.shutdown().await;
}
