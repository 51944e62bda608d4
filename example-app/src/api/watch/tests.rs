//! Simulates clients that watch on random nodes and reconnect, while nodes crash, fall behind and receive
//! snapshots.
//!
//! Each revision changes the same two keys, so a client knows which events must come next. This checks etcd's
//! six guarantees: watches are ordered, unique, reliable, atomic, resumable and bookmarkable.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use actix_web::{rt::System, web};
use fastrand::Rng;
use raft_actor::{
    Config, Sessions,
    runtime::{Affinity, Runtime, timeout},
    sessions::SessionCommand,
    types::NodeId,
};
use raft_actor_testkit::{
    Cluster, seeds,
    simulator::{SimNode, SimRuntime},
};
use serde_json::{Value, json};
use tokio::task::unconstrained;

use super::{WatchStream, notify};
use crate::{
    api::{Keys, tests::keys_of},
    store::{Command, Compact, Operation, Put, Store, Txn},
};

struct Client {
    node: NodeId,
    stream: WatchStream,
    /// The revision of the next event.
    next: i64,
}

impl Client {
    async fn send(&mut self, request: Value) {
        self.stream.request(Ok(serde_json::from_value(request).expect("the request is valid"))).await;
    }

    /// Checks all messages that arrive soon.
    async fn read(&mut self, clock: &SimNode) {
        let number = |value: &Value| value.as_str().and_then(|text| text.parse::<i64>().ok());
        while let Some(Some(message)) = timeout(clock, Duration::from_millis(20), self.stream.next()).await {
            let result = &serde_json::from_str::<Value>(&message).expect("a message is JSON")["result"];
            if let Some(compacted) = number(&result["compact_revision"]) {
                assert!(compacted > self.next, "{message}");
                self.next = compacted;
                // Skip the answers to earlier requests for progress.
                while self.stream.next().await.is_some() {}
                return;
            }
            for events in result["events"].as_array().into_iter().flat_map(|events| events.chunks(2)) {
                let found = events
                    .iter()
                    .map(|event| (event["kv"]["key"].clone(), number(&event["kv"]["mod_revision"])));
                assert!(found.eq(["Yg==", "YQ=="].map(|key| (json!(key), Some(self.next)))), "{message}");
                self.next += 1;
            }
            if result["created"] != true {
                assert_eq!(number(&result["header"]["revision"]), Some(self.next - 1), "{message}");
            }
        }
    }
}

struct Run<'a> {
    simulator: &'a SimRuntime,
    cluster: Cluster<Sessions<Store>>,
    nodes: BTreeMap<NodeId, (SimNode, web::Data<Keys>)>,
}

impl Run<'_> {
    /// Starts a node. If it is running, crashes it first.
    async fn restart(&mut self, id: NodeId) {
        if let Some((machine, _)) = self.nodes.remove(&id) {
            machine.crash();
            self.cluster.forget_node(id);
        }
        let machine = self.simulator.node("machine");
        self.cluster.start_node(id, Arc::new(machine.clone())).await.expect("the node can start");
        let keys = keys_of(self.cluster.node(id), u64::MAX);
        // The tasks of actix do not run during the simulation, so the node needs another notifier.
        machine.spawn("notifier", Affinity::Any, Box::pin(notify(keys.node().clone(), keys.watches.clone())));
        self.nodes.insert(id, (machine, keys));
    }

    async fn connect(&self, node: NodeId, next: i64) -> Client {
        let mut client = Client { node, stream: WatchStream::new(self.nodes[&node].1.clone()), next };
        client
            .send(json!({ "create_request": { "key": "AA==", "range_end": "AA==", "start_revision": next } }))
            .await;
        client
    }

    async fn write(&self, command: Command) {
        let leader = self.cluster.leader().await;
        // A write may fail because of the faults.
        let _ = self.cluster.node(leader).write(SessionCommand::WithoutSession(command)).await;
    }
}

async fn simulate(simulator: &SimRuntime) {
    let (clock, mut random) = (simulator.node("clients"), Rng::with_seed(simulator.seed()));
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (5, 1);
    let cluster = Cluster::new(Arc::new(clock.clone()), 3, config, || Sessions::new(Store::default()));
    let (mut run, mut clients) = (Run { simulator, cluster, nodes: BTreeMap::new() }, Vec::new());
    for node in (1..=3).map(NodeId) {
        run.restart(node).await;
        clients.push(run.connect(node, 2).await);
    }
    let puts = ["b", "a"].map(|key| Operation::Put(Put { key: key.into(), ..Put::default() }));
    for _ in 0..300 {
        let (node, client) = (NodeId(random.u64(1..=3)), &mut clients[random.usize(..3)]);
        match random.u32(..30) {
            0 => {
                run.restart(node).await;
                for client in clients.iter_mut().filter(|client| client.node == node) {
                    *client = run.connect(node, client.next).await;
                }
            }
            1 => {
                run.cluster.network().heal();
                let others = run.nodes.keys().filter(|other| **other != node);
                others.for_each(|other| run.cluster.network().partition(node, *other));
            }
            2 => run.write(Command::Compact(Compact { revision: client.next - 1 })).await,
            3..6 => *client = run.connect(node, client.next).await,
            6..9 if !client.stream.is_idle() => client.send(json!({ "progress_request": {} })).await,
            9..18 => client.read(&clock).await,
            _ => run.write(Command::Txn(Txn { success: puts.to_vec(), ..Txn::default() })).await,
        }
    }
    run.cluster.network().heal();
    run.cluster.sleep(Duration::from_secs(10)).await;
    let last = run.cluster.node(NodeId(1)).read(|store| store.machine().summary().revision).await;
    for mut client in clients {
        client.read(&clock).await;
        while client.stream.is_idle() {
            client = run.connect(client.node, client.next).await;
            client.read(&clock).await;
        }
        assert_eq!(Ok(client.next - 1), last, "the client has received everything");
        assert!(client.next > 50, "most writes succeed");
    }
}

#[test]
fn watches_keep_the_guarantees_of_etcd_under_faults() {
    for seed in 0..seeds(5) {
        println!("seed {seed}");
        let simulator = SimRuntime::new(seed);
        System::new().block_on(unconstrained(async { simulator.run_until(simulate(&simulator)) }));
    }
}
