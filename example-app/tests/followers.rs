//! A follower responds like one of etcd, even if it is behind or has lost its leader.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use actix_web::{
    App, HttpResponse,
    body::{BoxBody, MessageBody},
    rt,
    test::{TestRequest, call_service, init_service},
    web,
};
use example_app::{
    api::{Api, Keys, key_routes, open_routes, routes},
    store::Store,
};
use raft_actor::{
    ActixRuntime, Config, NodeId, Sessions,
    message::{Envelope, Message},
    transport::Inbox,
    types::ClusterId,
};
use raft_actor_testkit::Cluster;
use serde_json::{Value, json};

/// Drops the leader's entries while the flag is set. Responses to forwarded writes still arrive.
struct Lagging(Arc<dyn Inbox>, Arc<AtomicBool>);

impl Inbox for Lagging {
    fn deliver(&self, mut batch: Vec<Envelope>) {
        batch.retain(|it| !self.1.load(Ordering::SeqCst) || !matches!(it.message, Message::AppendEntries(_)));
        self.0.deliver(batch);
    }
}

struct Follower {
    cluster: Cluster<Sessions<Store>>,
    id: NodeId,
    api: web::Data<Api<Sessions<Store>>>,
    keys: web::Data<Keys>,
    lags: Arc<AtomicBool>,
}

impl Follower {
    async fn start() -> Follower {
        let mut config = Config::default();
        // A busy machine must not cause an election.
        config.election_timeout_min = Duration::from_millis(1500);
        config.election_timeout_max = Duration::from_millis(2500);
        let runtime = Arc::new(ActixRuntime::new(1).unwrap());
        let cluster = Cluster::start(runtime, 3, config, || Sessions::new(Store::default())).await.unwrap();
        let (id, lags) = (NodeId(cluster.leader().await.0 % 3 + 1), Arc::new(AtomicBool::new(false)));
        let node = cluster.node(id).clone();
        cluster.network().attach(id, Arc::new(Lagging(node.inbox(), lags.clone())));
        node.read(|_| ()).await.unwrap();
        let api = web::Data::new(Api::new(node, ClusterId(1), BTreeMap::new(), |it| it.machine().summary()));
        let keys = web::Data::new(Keys::new(api.clone(), u64::MAX, 0));
        Follower { cluster, id, api, keys, lags }
    }

    async fn open(&self, path: &str, body: Value, request: TestRequest) -> (u16, BoxBody) {
        let app = App::new().configure(key_routes(self.keys.clone())).configure(routes(self.api.clone()));
        let app = app.configure(open_routes(self.api.clone()));
        let request = request.uri(path).set_payload(body.to_string()).to_request();
        let response: HttpResponse = call_service(&init_service(app).await, request).await.into();
        (response.status().as_u16(), response.into_body())
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        next(&mut self.open(path, body, TestRequest::post()).await.1).await.unwrap()
    }

    /// Sends a put, which the follower receives from the leader only after the leader has applied it. Returns
    /// the revision.
    async fn put_and_lag(&self) -> Value {
        let leader = self.cluster.node(self.cluster.leader().await);
        let before = leader.read(|it| it.machine().summary().revision).await.unwrap();
        self.lags.store(true, Ordering::SeqCst);
        let catch_up = async {
            let has_put =
                move |it: &Sessions<Store>| (it.machine().summary().revision > before).then_some(());
            leader.wait_for(has_put).await.unwrap();
            self.lags.store(false, Ordering::SeqCst);
        };
        let (put, ()) = tokio::join!(self.post("/v3/kv/put", json!({ "key": "YQ==" })), catch_up);
        assert!(put["header"]["revision"].is_string(), "{put}");
        put["header"]["revision"].clone()
    }
}

async fn next(body: &mut BoxBody) -> Option<Value> {
    let line = poll_fn(|task| Pin::new(&mut *body).poll_next(task));
    let line = rt::time::timeout(Duration::from_secs(60), line).await.expect("the stream is silent")?;
    Some(serde_json::from_slice(&line.unwrap()).unwrap())
}

#[actix_web::test]
async fn a_local_read_sees_the_writes_that_its_node_has_acknowledged() {
    let follower = Follower::start().await;
    let range = json!({ "key": "YQ==", "serializable": true });
    for (path, body) in [
        ("/v3/kv/range", range.clone()),
        ("/v3/kv/txn", json!({ "success": [{ "request_range": range }] })),
        ("/v3/watch", json!({ "create_request": { "key": "YQ==" } })),
        ("/v3/watch", json!({ "progress_request": {} })),
    ] {
        let revision = follower.put_and_lag().await;
        let response = follower.post(path, body.clone()).await;
        assert_eq!(response.get("result").unwrap_or(&response)["header"]["revision"], revision, "{body}");
    }
    let revision = json!({ "revision": follower.put_and_lag().await });
    let hash = follower.post("/v3/maintenance/hashkv", revision.clone()).await;
    assert!(hash["hash"].is_number(), "{hash}");

    // A compaction does not change the revision.
    follower.post("/v3/kv/compaction", revision.clone()).await;
    let hash = follower.post("/v3/maintenance/hashkv", json!({})).await;
    assert_eq!(hash["compact_revision"], revision["revision"], "{hash}");
}

#[actix_web::test]
async fn a_follower_that_cannot_catch_up_acknowledges_nothing_and_serves_local_reads() {
    let follower = Follower::start().await;
    let revision = follower.put_and_lag().await;
    follower.lags.store(true, Ordering::SeqCst);
    let (put, compaction) = tokio::join!(
        follower.post("/v3/kv/put", json!({ "key": "YQ==" })),
        follower.post("/v3/kv/compaction", json!({ "revision": revision })),
    );
    for error in [put, compaction] {
        assert_eq!(error["message"], "etcdserver: request timed out", "{error}");
    }
    for (path, body) in [
        ("/v3/kv/range", json!({ "key": "YQ==", "serializable": true })),
        ("/v3/maintenance/hashkv", json!({})),
        ("/v3/watch", json!({ "create_request": { "key": "YQ==" } })),
    ] {
        let response = follower.post(path, body).await;
        assert_eq!(response.get("result").unwrap_or(&response)["header"]["revision"], revision, "{path}");
    }
    let request = TestRequest::post().insert_header(("Raft-Consistency", "Local"));
    assert_eq!(follower.open("/v3/kv/range", json!({ "key": "YQ==" }), request).await.0, 200);
}

#[actix_web::test]
async fn a_follower_refuses_a_transfer_in_the_words_of_etcd() {
    let follower = Follower::start().await;
    let request = TestRequest::post().peer_addr("127.0.0.1:1".parse().unwrap());
    let request = request.insert_header(("host", "localhost"));
    let body = json!({ "targetID": follower.id.0 });
    let (status, mut body) = follower.open("/v3/maintenance/transfer-leadership", body, request).await;
    let text = "etcdserver: not leader";
    assert_eq!(
        (status, next(&mut body).await),
        (400, Some(json!({ "error": text, "code": 9, "message": text })))
    );
}

#[actix_web::test]
async fn only_a_watch_that_requires_a_leader_ends_without_one() {
    let follower = Follower::start().await;
    let watch = async |requires: &str| {
        let request = TestRequest::post().insert_header(("Grpc-Metadata-hasleader", requires));
        follower.open("/v3/watch", json!({ "create_request": { "key": "YQ==" } }), request).await
    };
    let (mut strict, mut patient) = (watch("true").await.1, watch("false").await.1);
    for body in [&mut strict, &mut patient] {
        assert_eq!(next(body).await.unwrap()["result"]["created"], true);
    }
    let network = follower.cluster.network();
    (1..=3).filter(|id| *id != follower.id.0).for_each(|id| network.partition(follower.id, NodeId(id)));
    let error = next(&mut strict).await.unwrap();
    assert_eq!(error["error"]["message"], "etcdserver: no leader");
    assert_eq!(error["error"]["grpc_code"], 14);
    assert_eq!(next(&mut strict).await, None);

    let (status, mut refused) = watch("true").await;
    assert_eq!((status, next(&mut refused).await, next(&mut refused).await), (503, Some(error), None));
    let read = follower.post("/v3/kv/range", json!({ "key": "YQ==", "serializable": true })).await;
    assert_eq!(read["header"]["revision"], "1", "a local read needs no leader");

    network.heal();
    while follower.cluster.node(follower.id).read(|_| ()).await.is_err() {}
    follower.post("/v3/kv/put", json!({ "key": "YQ==" })).await;
    assert_eq!(next(&mut patient).await.unwrap()["result"]["events"][0]["kv"]["key"], "YQ==");
}
