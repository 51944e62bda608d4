//! Runs three nodes in the simulator, and cuts their power.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use raft_actor::{
    Client, ClientConfig, Config, NodeId, Producer, Sessions, runtime::SharedRuntime, sessions::SessionTable,
    types::LogIndex,
};
use raft_actor_testkit::{Cluster, SimNode, SimRuntime};
use serde_json::{Value as Json, json};

use crate::{database::Database, disk, statement};

const ALL_NUMBERS: &str = "SELECT rowid, number FROM numbers";

/// Three nodes, each on its own machine. The databases are real files.
struct Nodes {
    simulator: Arc<SimRuntime>,
    cluster: Cluster<Sessions<Database>>,
    machines: BTreeMap<u64, SimNode>,
    databases: BTreeMap<u64, PathBuf>,
    /// The database of the node that starts next.
    starting: Arc<Mutex<PathBuf>>,
}

impl Nodes {
    async fn start(simulator: &Arc<SimRuntime>, directory: &Path) -> Nodes {
        disk::record_flushes();
        let databases = (1..=3).map(|id| (id, directory.join(format!("{id}.sqlite")))).collect();
        let starting = Arc::<Mutex<PathBuf>>::default();
        let path = starting.clone();
        let open = move || {
            let path = path.lock().expect("the lock is not poisoned").clone();
            Sessions::new(Database::open(path).expect("the database can be opened"))
        };
        // With a short log, a node that was away needs a snapshot.
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (20, 5);
        let network: SharedRuntime = Arc::new(simulator.node("network"));
        let cluster = Cluster::new(network, 3, config, open);
        let mut nodes =
            Nodes { simulator: simulator.clone(), cluster, machines: BTreeMap::new(), databases, starting };
        for id in 1..=3 {
            nodes.boot(id).await;
        }
        nodes
    }

    async fn boot(&mut self, id: u64) {
        let machine = self.simulator.node(&format!("machine {id}"));
        self.machines.insert(id, machine.clone());
        *self.starting.lock().expect("the lock is not poisoned") = self.databases[&id].clone();
        self.cluster.start_node(NodeId(id), Arc::new(machine)).await.expect("the node starts");
    }

    /// Stops a node. Its database loses all commits that are not flushed.
    fn crash(&mut self, id: u64) {
        self.databases.insert(id, disk::after_power_failure(&self.databases[&id]));
        self.machines[&id].crash();
        self.cluster.forget_node(NodeId(id));
    }

    /// Opens a session that keeps all outputs, so that the test can compare them.
    async fn producer(&self, runtime: &SharedRuntime) -> Producer<Database> {
        let nodes: Vec<_> = self.cluster.nodes().values().cloned().collect();
        let opened = Client::open_named(runtime.clone(), nodes, "test", ClientConfig::default()).await;
        opened.expect("the session is opened")
    }

    /// Returns the numbers in the database of a node, and the outputs of all statements.
    async fn state(&self, id: u64) -> (Vec<Vec<Json>>, SessionTable) {
        let read = |sessions: &Sessions<Database>| (sessions.machine().reader(), sessions.table().clone());
        let (reader, table) = self.cluster.node(NodeId(id)).read(read).await.expect("the read succeeds");
        let numbers = statement(ALL_NUMBERS, &[]);
        (numbers.query(&mut reader.expect("the database opens")).expect("the query is correct"), table)
    }

    fn log(&self, id: u64) -> (LogIndex, LogIndex) {
        let state = self.cluster.log(NodeId(id)).state();
        (state.purged().index, state.last().index)
    }
}

/// Inserts a number, together with two other statements. Each node can divide them into batches differently.
async fn write(producer: &Producer<Database>, number: u64) {
    let insert = |sql, number: u64| statement(sql, &[json!(number)]);
    let (other, first, second) = tokio::join!(
        producer.write_as(number * 10, insert("INSERT INTO numbers VALUES (?)", number + 500)),
        producer.write_as(number * 10 + 1, insert("INSERT INTO numbers VALUES (?)", number)),
        // If the number exists already, this rolls back the whole transaction.
        producer.write_as(number * 10 + 2, insert("INSERT OR ROLLBACK INTO numbers VALUES (?)", number)),
    );
    let [first, second] = [first, second].map(|output| output.expect("the write succeeds"));
    assert!(first.is_ok() != second.is_ok(), "the number is inserted once: {first:?}, {second:?}");
    assert_eq!(other, Ok(Ok(1)));
    // This leaves gaps between the row ids.
    let delete = statement("DELETE FROM numbers WHERE number = ?", &[json!(number + 500)]);
    assert_eq!(producer.write_as(number * 10 + 3, delete).await, Ok(Ok(1)));
}

#[test]
fn nodes_that_crash_and_receive_snapshots_keep_the_same_database() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let simulator = Arc::new(SimRuntime::new(1));
    let client: SharedRuntime = Arc::new(simulator.node("client"));
    simulator.run_until(async {
        let mut nodes = Nodes::start(&simulator, directory.path()).await;
        let mut producer = nodes.producer(&client).await;
        let create = statement("CREATE TABLE numbers (number UNIQUE)", &[]);
        assert_eq!(producer.write_as(0, create).await, Ok(Ok(0)));
        for round in 1..=9 {
            // One node crashes, and misses the rest of the round.
            let away = round % 3 + 1;
            for number in (round * 1000..).take(20) {
                if number % 1000 == 5 {
                    nodes.crash(away);
                    producer = nodes.producer(&client).await;
                }
                write(&producer, number).await;
            }
            let leader = nodes.cluster.leader().await.0;
            assert!(nodes.log(leader).0 > nodes.log(away).1, "the node needs a snapshot");
            nodes.boot(away).await;
            nodes.cluster.sleep(Duration::from_secs(2)).await;
            let expected = nodes.state(leader).await;
            assert_eq!(expected.0.len() as u64, round * 20);
            for id in 1..=3 {
                assert!(nodes.state(id).await == expected, "nodes {id} and {leader} have the same state");
            }
        }
    });
}

/// All nodes fail together, so none can get its lost commits from another one.
#[test]
fn a_power_failure_loses_only_commits_that_are_still_in_the_log() {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let simulator = Arc::new(SimRuntime::new(1));
    let client: SharedRuntime = Arc::new(simulator.node("client"));
    simulator.run_until(async {
        let mut nodes = Nodes::start(&simulator, directory.path()).await;
        let create = statement("CREATE TABLE numbers (number UNIQUE)", &[]);
        assert_eq!(nodes.producer(&client).await.write_as(0, create).await, Ok(Ok(0)));
        for round in 1..=3 {
            let producer = nodes.producer(&client).await;
            for number in (round * 1000..).take(9) {
                write(&producer, number).await;
            }
            let flushed = nodes.state(1).await.0;
            for id in 1..=3 {
                assert_eq!(nodes.state(id).await.0, flushed);
                nodes.cluster.node(NodeId(id)).snapshot().await.expect("the node takes a snapshot");
            }
            write(&producer, round * 1000 + 9).await;
            let acknowledged = nodes.state(1).await.0;
            assert_eq!(acknowledged.len() as u64, round * 10);

            (1..=3).for_each(|id| nodes.crash(id));
            for id in 1..=3 {
                let left = Database::open(&nodes.databases[&id]).expect("the database opens");
                let rows = statement(ALL_NUMBERS, &[]).query(&mut left.reader().expect("the database opens"));
                assert_eq!(rows.ok().as_ref(), Some(&flushed), "exactly the commits before `sync` survive");
                nodes.boot(id).await;
            }
            nodes.cluster.leader().await;
            for id in 1..=3 {
                assert_eq!(nodes.state(id).await.0, acknowledged);
            }
        }
    });
}
