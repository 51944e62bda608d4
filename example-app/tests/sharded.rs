//! The sharded store, with real processes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use actix_web::rt;
use example_app::sharded::{Command, Output, Query, Store};
use futures_util::future::join_all;
use raft_actor::{ClientConfig, ShardClient, shards::ShardMap};
use raft_actor_client::connect_sharded;
use raft_actor_testkit::{
    linearizability::{self, Model, Timed},
    seeds,
};
use serde_json::{Value, json};

use crate::{
    PROGRAM,
    harness::{Cluster, wait_until},
};

/// Starts `first` nodes, and `joining` more that wait until they are added.
pub(crate) fn start(first: usize, joining: usize, groups: u32) -> Cluster {
    start_nodes(Cluster::new(PROGRAM, first + joining), first, groups)
}

pub(crate) fn start_nodes(mut cluster: Cluster, first: usize, groups: u32) -> Cluster {
    (cluster.subcommand, cluster.first_members) = ("serve-sharded", first);
    let flags = format!("--groups {groups} --shards 32 --snapshot-entries 200 --segment-bytes 262144");
    cluster.flags.extend(flags.split(' ').map(str::to_owned));
    cluster.nodes().for_each(|node| cluster.start(node));
    repeat(&cluster, "shard list");
    cluster
}

pub(crate) fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.addresses()
}

pub(crate) fn raftctl(cluster: &Cluster, command: &str) -> Result<String, String> {
    let (line, mut out) = (format!("raftctl --node {} {command}", addresses(cluster).join(",")), Vec::new());
    raftctl::commands::run(line.split(' ').map(Into::into), &mut out).map_err(|error| error.to_string())?;
    Ok(String::from_utf8(out).unwrap())
}

/// Repeats a command until it succeeds, and returns its output. Its outcome can be unknown if the leader
/// changes.
pub(crate) fn repeat(cluster: &Cluster, command: &str) -> String {
    let until = Instant::now() + Duration::from_secs(60);
    loop {
        match raftctl(cluster, command) {
            Ok(output) => return output,
            Err(error) => assert!(Instant::now() < until, "{command}: {error}"),
        }
        thread::sleep(Duration::from_millis(50));
    }
}

fn post(cluster: &Cluster, route: &str, body: Value) -> Value {
    let answer = cluster.agent.post(format!("http://{}/raft/v1/{route}", cluster.address(1))).send_json(body);
    answer.unwrap().body_mut().read_json().unwrap()
}

#[test]
fn keys_with_the_same_routing_key_change_together() {
    let cluster = start(1, 0, 2);
    let transaction = |body| post(&cluster, "write", json!({ "transaction": body }));
    let create = json!({ "expect": { "u/name": null }, "set": { "u/name": "Ada", "u/mail": "a@b" } });
    assert_eq!(transaction(create.clone()), json!({ "revision": 1 }));
    assert_eq!(transaction(create), json!({ "conflict": "u/name" }));
    assert_eq!(transaction(json!({ "set": { "u/name": "Bob", "v/name": "Bob" } }))["error"], "invalid");
    raftctl(&cluster, r#"write {"delete":{"key":"u/mail"}}"#).unwrap();
    let range = |prefix| post(&cluster, "query", json!({ "range": { "prefix": prefix } }));
    assert_eq!(range("u/"), json!({ "values": { "u/name": "Ada" }, "more": false, "revision": 2 }));
    assert_eq!(range("u")["error"], "invalid");
    assert_eq!(post(&cluster, "session", json!({}))["error"], "invalid");
}

#[test]
fn a_node_stays_in_the_cluster_if_a_data_group_refuses_to_remove_it() {
    let cluster = start(1, 1, 1);
    raftctl(&cluster, &format!("member add 2 {} --learner --group 0", cluster.address(2))).unwrap();
    raftctl(&cluster, "shard join 2 --members 2").unwrap();
    assert!(raftctl(&cluster, "member remove 2").unwrap_err().starts_with("group 2: "));
    assert!(raftctl(&cluster, "status --group 0").unwrap().contains("learner"));
    raftctl(&cluster, "shard leave 2").unwrap();
}

#[test]
fn the_tools_protect_a_group_that_runs_only_on_other_nodes() {
    let mut cluster = start(1, 2, 1);
    raftctl(&cluster, &format!("member add 2 {} --learner --group 0", cluster.address(2))).unwrap();
    raftctl(&cluster, "shard join 2 --members 2").unwrap();
    let refusal = raftctl(&cluster, "member remove 2 --group 0").unwrap_err();
    assert!(refusal.contains("node 2 is still a member of data group 2"), "{refusal}");
    let backup = format!("backup save --group 1 {}/backup", cluster.data(1).display());
    assert!(raftctl(&cluster, &backup).unwrap_err().contains("can't be restored"));

    raftctl(&cluster, &format!("member replace 2 3 {}", cluster.address(3))).unwrap();
    cluster.kill(2);
    raftctl(&cluster, "health --wait 30s").unwrap();
    cluster.kill(3);
    assert!(raftctl(&cluster, "health").is_err());
    let status = raftctl(&cluster, "status").unwrap();
    assert!(status.starts_with("1 of 3 groups has no leader.") && status.contains("group 2"), "{status}");
}

#[test]
fn shards_and_answers_have_a_limited_size() {
    use raft_actor::{Position, Queries, StateMachine};

    let (mut store, value) = (Store::default(), example_app::sharded::Text::from("x".repeat(1 << 20)));
    let mut put = |n| {
        store.apply(
            Position::default(),
            Command::Put { key: format!("k/{n:02}").into(), value: value.clone() },
        )
    };
    assert_eq!((1..40).position(|n| matches!(put(n), Output::Rejected(_))), Some(31));
    assert_eq!(put(1), Output::Revision(32), "a full shard can still replace a value");
    for (after, next, more) in [("a", "k/01", true), ("k/01", "k/02", true), ("k/30", "k/31", false)] {
        let page = store.answer(Query::Range { prefix: "k/".into(), after: Some(after.into()) });
        assert_eq!((Vec::from_iter(page.values.keys().map(|key| &**key)), page.more), (vec![next], more));
    }
}

/// One key. A call is either a put, or a get with the value that it has returned.
struct Register;

#[derive(Debug)]
enum Call {
    Put(u64),
    Get(u64),
}

impl Model for Register {
    type State = u64;
    type Call = Call;

    fn first(&self) -> u64 {
        0
    }

    fn step(&self, value: &u64, call: &Call) -> Option<u64> {
        match *call {
            Call::Put(new) => Some(new),
            Call::Get(seen) => (seen == *value).then_some(seen),
        }
    }
}

/// Reads and writes until `is_over`. Then checks the history of each key. Returns the number of its
/// own puts, and the number of all writes that the store has applied.
pub(crate) async fn use_store(
    client: ShardClient<Store>,
    pause: Duration,
    is_over: impl Fn() -> bool,
) -> (u64, u64) {
    let (start, puts, histories) = (Instant::now(), Cell::new(0), RefCell::new(BTreeMap::<_, Vec<_>>::new()));
    let now = || start.elapsed().as_nanos() as u64;
    let call = async |number: u64, is_put| {
        let (key, began) = (number.to_string().into(), now());
        let call = if is_put {
            let value = puts.replace(puts.get() + 1) + 1;
            client.write(Command::Put { key, value: value.to_string().into() }).await.unwrap();
            Call::Put(value)
        } else {
            let mut answer = client.query(Query::Get { key }).await.unwrap();
            Call::Get(answer.values.pop_first().map_or(0, |(_, value)| value.parse().unwrap()))
        };
        histories.borrow_mut().entry(number).or_default().push(Timed { began, ended: Some(now()), call });
    };
    join_all((0..8).map(async |_| {
        while !is_over() {
            // The keys change over time, so that each history stays short.
            call(puts.get() / 200 + fastrand::u64(..40), fastrand::bool()).await;
            rt::time::sleep(pause).await;
        }
    }))
    .await;
    assert!(puts.get() > 0, "the client has written");
    for key in 0..puts.get() / 200 + 40 {
        call(key, false).await;
        assert_eq!(linearizability::check(&Register, &histories.borrow()[&key]), Ok(()), "key {key}");
    }
    let shards = client.query_all(Query::Range { prefix: "".into(), after: None }).await.unwrap();
    let applied: u64 = shards.iter().map(|shard| shard.revision).sum();
    println!("{applied} puts");
    (puts.get(), applied)
}

/// Replaces one group after the other, and kills a node while the shards move.
fn replace_groups(cluster: &mut Cluster, rounds: u64) {
    for round in 1..=rounds {
        let members = ["1,2,4", "2,3,4", "1,3,4"][round as usize % 3];
        repeat(cluster, &format!("shard join {} --members {members} --no-wait", round + 8));
        repeat(cluster, &format!("shard leave {round} --no-wait"));
        let victim = round as usize % 4 + 1;
        thread::sleep(Duration::from_millis(fastrand::u64(..60)));
        cluster.kill(victim);
        thread::sleep(Duration::from_millis(fastrand::u64(..1000)));
        cluster.start(victim);
        repeat(cluster, "shard balance");
    }
}

#[test]
fn nothing_is_lost_repeated_or_stale_while_groups_are_replaced_and_nodes_are_killed() {
    let (mut cluster, rounds) = (start(3, 1, 8), seeds(4));
    raftctl(&cluster, &format!("member add 4 {} --learner --group 0", cluster.address(4))).unwrap();
    let (system, config) =
        (rt::System::new(), ClientConfig::default().with_deadline(Duration::from_secs(90)));
    let client = system.block_on(connect_sharded(addresses(&cluster), config)).unwrap();
    thread::scope(|scope| {
        let operator = scope.spawn(|| replace_groups(&mut cluster, rounds));
        let (puts, applied) =
            system.block_on(use_store(client, Duration::from_millis(5), || operator.is_finished()));
        assert_eq!(applied, puts, "each put was applied exactly once");
    });
    let map: ShardMap = serde_json::from_str(&raftctl(&cluster, "shard list --json").unwrap()).unwrap();
    assert!(map.groups.keys().map(|group| u64::from(group.0)).eq(rounds + 1..=rounds + 8));
    println!("{} moves", map.shards.iter().map(|shard| shard.generation - 1).sum::<u64>());
    let exists =
        |group: u64| cluster.nodes().any(|node| cluster.data(node).join(format!("group{group}")).exists());
    wait_until(Duration::from_secs(30), "the deletion of a former group", || !exists(rounds));
    assert!(exists(rounds + 1));
}

#[test]
fn a_recovered_data_group_skips_revisions_and_session_ids() {
    let mut cluster = start(1, 0, 1);
    let put = r#"write {"put":{"key":"k","value":"v"}}"#;
    repeat(&cluster, put);
    cluster.kill(1);
    let directory = cluster.data(1).join("group1");
    rt::System::new().block_on(raft_storage_file::internal::survivor::recover(&directory, true)).unwrap();
    cluster.start(1);
    let written: Value = serde_json::from_str(&repeat(&cluster, put)).unwrap();
    let open = cluster.agent.post(format!("http://{}/raft/v1/session", cluster.address(1)));
    let opened: Value =
        open.header("raft-shard", "0").send_json(json!({})).unwrap().body_mut().read_json().unwrap();
    for id in [&written["revision"], &opened["session"]] {
        assert!(id.as_u64() > Some(1_000_000_000), "{written} {opened}");
    }
}
