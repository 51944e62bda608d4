//! The OpenAPI document and the application's metrics. The package `docs` runs generators on a document.

use std::{collections::BTreeMap, marker::PhantomData};

use raft_service::{Position, Service, StateMachine};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::support::{Framework, Single, add, connect, exchange, settings};

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
struct Order {
    count: u32,
    #[serde(default)]
    note: String,
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "op")]
enum Tagged {
    Order(Order),
    Nested(Plain),
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
enum Plain {
    Order(Order),
    Sizes(BTreeMap<u8, Value>),
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
enum Unit {
    /// A comment makes it a constant.
    First,
    Empty {},
    Tagged(Tagged),
    Plain(Plain),
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Echo<T>(PhantomData<T>);

impl<T: PartialEq + Serialize + DeserializeOwned + Send + 'static> StateMachine for Echo<T> {
    type Command = T;
    type Output = T;

    fn apply(&mut self, _: Position, command: T) -> T {
        command
    }
}

async fn send<T: JsonSchema + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static>(
    flags: &[(&str, &str)],
    request: &str,
    body: &str,
) -> Value {
    let directory = tempfile::tempdir().unwrap();
    let raft = Service::builder(Echo::<T>(PhantomData))
        .settings(settings(directory.path(), flags))
        .start()
        .await
        .unwrap();
    let server = tokio::spawn(raft.clone().with_openapi_for_writes().with_client_routes().serve(|_| {}));
    let response =
        exchange(connect(&raft.settings().address), request, &["content-type: application/json"], body);
    raft.node().shutdown().await;
    _ = server.await.unwrap();
    response.json()
}

async fn document(flags: &[(&str, &str)]) -> Value {
    send::<Order>(flags, "GET /raft/v1/openapi.json", "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_float_is_an_integer_as_in_json_schema() {
    let write = |body| send::<Order>(&[], "POST /raft/v1/write", body);
    let echo = write(r#"{"note": "\"1.0\\", "count": 20.00}"#).await;
    assert_eq!(echo, json!({ "count": 20, "note": "\"1.0\\" }));
    for body in [r#"{"count": 2.01}"#, r#"{"count": 2.}"#, r#"{"count": 2.0e-1}"#] {
        assert_eq!(write(body).await["error"], "invalid", "{body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_document_describes_what_the_node_really_accepts_and_returns() {
    let with_keys = document(&[("idempotency_key_lifetime", "2h")]).await;
    let (paths, schemas) = (with_keys["paths"].as_object().unwrap(), &with_keys["components"]["schemas"]);
    assert_eq!(Vec::from_iter(paths.keys()), ["/raft/v1/write"]);
    let write = &paths["/raft/v1/write"]["post"];
    assert_eq!(write["parameters"][0]["name"], "Idempotency-Key");
    assert_eq!(write["responses"]["422"]["description"], "The error `key_reused`.");
    assert_eq!(schemas["Order"]["required"], json!(["count"]));
    assert_eq!(schemas["Order"]["additionalProperties"], false);
    assert_eq!(schemas["Order"]["properties"]["count"]["maximum"], u32::MAX);
    assert_eq!(schemas["OrderResponse"]["required"], json!(["count", "note"]));
    assert_eq!(schemas["OrderResponse"].get("additionalProperties"), None, "a release can add a field");

    assert_eq!(
        document(&[]).await["paths"]["/raft/v1/write"]["post"]["parameters"][0]["name"],
        "Idempotency-Key"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_variant_has_a_schema_with_all_its_fields() {
    let document = send::<Unit>(&[], "GET /raft/v1/openapi.json", "").await;
    let schemas = &document["components"]["schemas"];
    let fields = |name: &str| {
        assert_eq!(schemas[name]["additionalProperties"], false, "{name}: {schemas}");
        Vec::from_iter(schemas[name]["properties"].as_object().unwrap().keys())
    };
    assert_eq!(fields("PlainOrder"), ["Order"]);
    assert_eq!(fields("TaggedOrder"), ["count", "note", "op"]);
    assert_eq!(fields("TaggedNested"), ["Order", "op"]);
    assert_eq!(fields("TaggedNestedVariant"), ["Sizes", "op"]);
    assert_eq!(schemas["PlainSizes"]["properties"]["Sizes"]["additionalProperties"], json!({}));
    assert_eq!(schemas["UnitEmpty"]["properties"]["Empty"]["additionalProperties"], false);
    assert_eq!(schemas["Unit"]["oneOf"][0]["enum"], json!(["First"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn own_metrics_follow_those_of_the_node_unless_they_hang_or_panic() {
    let node = Single::start(&[]).await;
    node.raft.write(add("tea", 1)).await.unwrap();
    let raft = node.raft.clone();
    // ANCHOR: metrics
    use raft_service::prometheus_client::{metrics::gauge::ConstGauge, registry::Registry};

    let handle = raft.clone();
    let raft = raft.with_metrics(move || {
        let raft = handle.clone();
        async move {
            let mut registry = Registry::with_prefix("shop");
            if let Ok(count) = raft.read_with(raft_service::Consistency::Local, |state| state.0.len()).await {
                registry.register("counters", "The number of counters", ConstGauge::new(count as i64));
            }
            registry
        }
    });
    // ANCHOR_END: metrics
    tokio::spawn(
        Framework::Actix.serve(raft.with_metrics(std::future::pending).with_metrics(async || panic!())),
    );
    let metrics = node.send("GET /metrics", &[], "").body;
    assert!(metrics.contains("\nshop_counters 1\n") && metrics.contains("\nraft_term"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_float_becomes_an_integer_only_where_the_type_needs_one() {
    #[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "op")]
    enum Buffered {
        Row { count: i32, free: Value },
    }
    let write = "POST /raft/v1/write";
    for rows in [1, 100] {
        let pairs = |count| json!(vec![[count, json!(2.0)]; rows]);
        assert_eq!(
            send::<Vec<(u8, Value)>>(&[], write, &pairs(json!(2.0)).to_string()).await,
            pairs(json!(2))
        );
        let free = BTreeMap::from_iter((0..rows).map(|key| (key.to_string(), 2.0)));
        let list =
            |count: Value| json!(vec![json!({ "op": "Row", "count": count, "free": free }); rows.min(40)]);
        assert_eq!(send::<Vec<Buffered>>(&[], write, &list(json!(-2.0)).to_string()).await, list(json!(-2)));
    }
}
