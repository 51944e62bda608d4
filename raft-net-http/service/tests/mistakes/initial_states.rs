//! A later build or setting changes the state before the first command.

use std::{collections::HashSet, fs, path::Path, time::Duration};

use raft_actor_testkit::MemoryLog;
use raft_service::{
    Position, Queries, Service, ServiceBuilder, Sharded, ShardedService, StateMachine,
    raft_actor::node::AnyNode,
};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::await_notice;
use crate::support::settings;

/// A command sells the next free seat to a buyer. Both commands and queries return the buyer's seat.
#[derive(PartialEq, Serialize, Deserialize)]
struct Office<const FIRST: u8> {
    free: Vec<u8>,
    sold: Vec<(String, u8)>,
    staff: HashSet<u8>,
}

impl<const FIRST: u8> Default for Office<FIRST> {
    fn default() -> Self {
        let free = (0..9).map(|seat| (seat + FIRST) % 9).rev().collect();
        Office { free, sold: Vec::new(), staff: (0..20).collect() }
    }
}

impl<const FIRST: u8> StateMachine for Office<FIRST> {
    type Command = String;
    type Output = Option<u8>;

    fn apply(&mut self, _: Position, buyer: String) -> Option<u8> {
        self.sold.push((buyer.clone(), self.free.pop()?));
        self.answer(buyer)
    }
}

impl<const FIRST: u8> Queries for Office<FIRST> {
    type Query = String;
    type Answer = Option<u8>;

    fn answer(&self, buyer: String) -> Option<u8> {
        self.sold.iter().find(|it| it.0 == buyer).map(|it| it.1)
    }
}

impl<const FIRST: u8> Sharded for Office<FIRST> {
    fn command_key(buyer: &String) -> Option<impl AsRef<[u8]>> {
        Some(buyer)
    }

    fn query_key(buyer: &String) -> Option<impl AsRef<[u8]>> {
        Some(buyer)
    }
}

fn office<const FIRST: u8>(data: &Path, flags: &[(&str, &str)]) -> ServiceBuilder<Office<FIRST>> {
    Service::builder(Office::default()).settings(settings(data, flags))
}

pub(super) async fn await_compaction(node: &dyn AnyNode) {
    let compacted = async {
        while node.status().await.first_index.0 < 2 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), compacted).await.expect("the first entry goes");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_sees_the_order_of_a_list_but_not_that_of_a_set() {
    let data = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let raft = office::<0>(data.path(), &[]).start().await.unwrap();
        raft.read(|_| ()).await.unwrap();
        raft.node().shutdown().await;
    }
    // No snapshot has the initial state yet.
    let refusal = office::<5>(data.path(), &[]).start().await.err().unwrap().to_string();
    assert!(refusal.contains("list in another order") && refusal.contains("raftctl purge"), "{refusal}");
    let builder = Service::builder(Office::<0> { free: vec![1, 2], ..Office::default() });
    let refusal = builder.settings(settings(data.path(), &[])).start().await.err().unwrap();
    assert!(refusal.to_string().contains("`free"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_build_and_no_new_machine_changes_the_stored_state() {
    let (data, empty) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let raft = office::<0>(data.path(), &[]).start().await.unwrap();
    raft.read(|_| ()).await.unwrap();
    raft.node().snapshot().await.unwrap();
    assert_eq!(raft.node().status().await.first_index.0, 1, "a log without commands stays whole");
    raft.node().shutdown().await;
    fs::remove_dir_all(data.path()).unwrap();

    let raft = office::<0>(data.path(), &[]).start().await.unwrap();
    assert_eq!(raft.write("ada".into()).await.unwrap(), Some(0));
    await_compaction(raft.node()).await;
    raft.node().shutdown().await;
    let mut lines = Vec::new();
    Service::builder(Office::<5>::default())
        .run_offline(&["replay", data.path().to_str().unwrap()], &mut lines)
        .unwrap();
    assert!(str::from_utf8(&lines).unwrap().contains(r#""command":"ada","output":0"#));

    let raft = office::<5>(data.path(), &[]).start().await.unwrap();
    let members = format!("1={}", raft.settings().address);
    let flags = [("node_id", "2"), ("join", "true"), ("members", &members)];
    let new = office::<5>(empty.path(), &flags).storage(MemoryLog::default()).start().await.unwrap();
    let servers = [&raft, &new].map(|it| tokio::spawn(it.clone().serve(|_| {})));
    assert_eq!(raft.write("bob".into()).await.unwrap(), Some(1));
    raft.node().add_learner(new.settings().node_id, new.settings().address.clone()).await.unwrap();
    assert_eq!(new.read(|it| it.sold.clone()).await.unwrap(), [("ada".into(), 0), ("bob".into(), 1)]);
    await_notice(&raft.settings().address, "Snapshots keep the earlier value");
    for (node, server) in [raft, new].iter().zip(servers) {
        node.node().shutdown().await;
        _ = server.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_keep_their_initial_state_also_without_a_command() {
    let data = tempfile::tempdir().unwrap();
    let (settings, buyers) = (settings(data.path(), &[]), (0..8).map(|it| format!("buyer {it}")));
    let builder = ShardedService::<Office<0>>::builder().shards(4).initial_groups(2);
    let raft = builder.settings(settings.clone()).start().await.unwrap();
    for buyer in buyers.clone() {
        raft.query(buyer).await.unwrap();
    }
    assert_eq!(raft.write("ada".into()).await.unwrap(), Some(0));
    for (_, group) in raft.groups().nodes() {
        await_compaction(&*group).await;
    }
    raft.groups().shutdown().await;
    drop(raft);
    let raft = ShardedService::<Office<5>>::builder().settings(settings).start().await.unwrap();
    assert_eq!(raft.query("ada".into()).await.unwrap(), Some(0));
    let mut seats = Vec::new();
    for buyer in buyers {
        seats.push(raft.write(buyer).await.unwrap().unwrap());
    }
    assert!(seats.iter().all(|seat| *seat < 5), "{seats:?}");
    raft.groups().shutdown().await;
}
