//! Ordinary serde types reach a node in another process, and a node ignores no field of a request.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering},
};

use futures_util::FutureExt;
use raft_actor::{ClientConfig, Node, Position, Queries, SerdeMachine, Sessions, StateMachine};
use raft_actor_client::connect;
use raft_actor_testkit::memory::MemoryLog;
use raft_harness::shapes::{Shelf, shapes};
use raft_net_http::{Api, Endpoint, HttpTransport, api::Failure, internal::JsonRules};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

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

#[derive(PartialEq, Serialize, Deserialize)]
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

#[derive(PartialEq, Serialize, Deserialize)]
struct Rule {
    value: Value,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Step {
    Scan {
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        all: bool,
    },
    Delete {
        prefix: String,
    },
    Clear {},
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Options {
    fast: bool,
}

impl Options {
    fn is_default(&self) -> bool {
        !self.fast
    }
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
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

#[test]
fn the_error_for_a_wrong_value_names_its_field_in_a_tagged_command() {
    let error = |body: &str| from_json::<Command>(body.as_bytes()).err().unwrap().to_string();
    for value in [r#""3""#, r#""a: \"b\"\n""#, "256", "-1", "2.5", "1e99", "true", "null", "{}"] {
        let error = error(&format!(r#"{{"key":"33","tags":[2,{value},25],"type":"Set"}}"#));
        assert!(error.ends_with(r#"expected u8; check the value at "/tags/1""#), "{error}");
    }
    for (fields, end) in [
        (r#""key":[]"#, r#"value at "/key""#),
        (r#""key":"k","steps":[{"type":"Scan","all":1}]"#, r#"value at "/steps/0/all""#),
        (r#""key":"yes","force":"yes""#, r#"value at "/force" and "/key""#),
        (r#""key":"k","tags":[-1,-1,-1,-1,-1,-1]"#, r#""/tags/2" and "/tags/3" and elsewhere"#),
        (r#""force":true"#, "missing field `key`"),
    ] {
        let error = error(&format!(r#"{{"type":"Set",{fields}}}"#));
        assert!(error.ends_with(end), "{error}");
    }
}

/// Returns the error for a body, which must be valid apart from an unknown field.
fn refusal<T: Serialize + DeserializeOwned>(body: &str) -> Option<String> {
    serde_json::from_str::<T>(body).unwrap();
    from_json::<T>(body.as_bytes()).err().map(|failure| failure.to_string())
}

#[test]
fn no_ordinary_type_hides_an_unknown_json_field_or_makes_one_up() {
    fn hex<'de, D: serde::Deserializer<'de>>(input: D) -> Result<String, D::Error> {
        <&str>::deserialize(input).map(str::to_lowercase)
    }
    fn unique() -> usize {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed)
    }
    #[derive(Serialize, Deserialize)]
    struct Page {
        limit: u32,
    }
    #[derive(Serialize, Deserialize)]
    struct Search {
        #[serde(flatten)]
        page: Option<Page>,
    }
    #[derive(Serialize, Deserialize)]
    struct Order {
        #[serde(default = "unique")]
        number: usize,
        #[serde(deserialize_with = "hex")]
        id: String,
        amount: u128,
        items: BTreeMap<String, Step>,
        #[serde(alias = "search")]
        query: Search,
    }
    let items =
        Value::from_iter((0..100).map(|key| (key.to_string(), json!({"type": "Scan", "all": false}))));
    let start = format!(
        r#" {{ "id" : "FF", "amount": 20000000000000000000, "items": {items:#}, "search": {{"limit": 5}}"#
    );
    assert_eq!(refusal::<Order>(&format!("{start}}}")), None);
    assert!(refusal::<Order>(&format!(r#"{start}, "own\u0065r": 7}}"#)).unwrap().contains("/owner"));
    let steps = r#"[{"type":"Scan","all":false}, {"type":"Clear","all":true}]"#;
    assert!(refusal::<Vec<Step>>(steps).unwrap().contains("/1/all"));
}

#[test]
fn known_json_fields_that_look_alike_hide_no_unknown_one() {
    #[derive(Serialize, Deserialize)]
    enum External {
        Scan {
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            all: bool,
        },
        Clear {},
    }
    #[derive(Serialize, Deserialize)]
    struct Routes {
        hosts: BTreeMap<std::net::Ipv6Addr, u8>,
    }
    let scans = r#"{"Scan":{"all":false}},"#.repeat(2000);
    let steps = format!(r#"[{scans}{{"Clear":{{"all":true}}}}]"#);
    assert!(refusal::<Vec<External>>(&steps).unwrap().contains("/2000/Clear/all"));
    // These keys come back in lower case.
    let hosts = Value::from_iter((0..500).map(|number| (format!("FD00::{number}"), 1)));
    assert!(refusal::<Routes>(&json!({"hosts": hosts, "owner": 7}).to_string()).unwrap().contains("/owner"));
    let scan = |key: u8| json!({"type": "Scan", "all": false, "prefix": key.to_string()});
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Keyed {
        Scan {
            prefix: String,
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            all: bool,
        },
        Clear {
            prefix: String,
        },
    }
    let steps = (0..20).map(scan).chain([json!({"type": "Clear", "all": true, "prefix": ""})]);
    assert!(refusal::<Vec<Keyed>>(&Value::from_iter(steps).to_string()).unwrap().contains("/20/all"));
}

#[test]
fn many_omitted_json_fields_hide_no_unknown_one() {
    let mut steps =
        Value::from_iter((0..200).map(|n| (format!("k{n:03}"), json!({"type": "Scan", "all": false}))));
    steps["z"] = json!({"type": "Clear", "all": true});
    assert!(refusal::<BTreeMap<String, Step>>(&steps.to_string()).unwrap().contains("/z/all"));

    #[derive(Serialize, Deserialize)]
    struct Item {
        name: String,
        #[serde(flatten, skip_serializing)]
        _flags: BTreeMap<String, bool>,
    }
    #[derive(Serialize, Deserialize)]
    struct Order {
        items: Vec<Item>,
        #[serde(alias = "search")]
        query: Options,
    }
    let items = Value::from_iter((0..8).map(|item| {
        let mut flags = Value::from_iter((0..16).map(|flag| (format!("flag{flag}"), false)));
        flags["name"] = item.to_string().into();
        flags
    }));
    let order = json!({"items": items, "search": {"fast": true, "owner": 7}});
    assert!(refusal::<Order>(&order.to_string()).unwrap().contains("/search/owner"));
}

fn from_json<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    JsonRules::default().read(body, None).now_or_never().expect("no upload waits for memory")
}
