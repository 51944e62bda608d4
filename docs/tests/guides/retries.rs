//! A reply is lost. Without a session the retry is applied again; in a session it is not.

use std::{collections::BTreeMap, error::Error, sync::Arc};

use raft_actor::{
    BatchStateMachine, Client, ClientConfig, Config, Node, NodeId, Sessions, WriteError,
    runtime::SharedRuntime,
};
use raft_actor_testkit::{Cluster, SimRuntime};

use super::state_machine::{Bank, Command};

fn deposit(amount: u64) -> Command {
    Command::Deposit("anna".to_owned(), amount)
}

/// Drops all messages from the leader to one follower. Returns both nodes.
async fn lose_replies<S: BatchStateMachine>(cluster: &Cluster<S>) -> (NodeId, NodeId) {
    let leader = cluster.leader().await;
    let follower = cluster.nodes().keys().copied().find(|node| *node != leader).unwrap_or(leader);
    cluster.network().cut(leader, follower);
    (leader, follower)
}

#[test]
fn a_retry_without_a_session_is_applied_twice() -> Result<(), Box<dyn Error>> {
    let simulator = SimRuntime::new(6);
    let runtime: SharedRuntime = Arc::new(simulator.node("all"));
    simulator.run_until(async {
        let cluster = Cluster::start(runtime, 3, Config::default(), Bank::default).await?;
        let (leader, follower) = lose_replies(&cluster).await;
        assert_eq!(cluster.node(follower).write(deposit(10)).await, Err(WriteError::Unknown));

        cluster.network().heal();
        cluster.node(follower).write(deposit(10)).await??;
        assert_eq!(cluster.node(leader).read(|bank| bank.balances["anna"]).await?, 20);
        cluster.shutdown().await;
        Ok(())
    })
}

#[test]
fn a_retry_in_a_session_is_applied_once() -> Result<(), Box<dyn Error>> {
    let simulator = SimRuntime::new(6);
    let runtime: SharedRuntime = Arc::new(simulator.node("all"));
    simulator.run_until(async {
        let new = || Sessions::new(Bank::default());
        let cluster = Cluster::start(runtime.clone(), 3, Config::default(), new).await?;
        let (leader, follower) = lose_replies(&cluster).await;
        let mut nodes: Vec<Node<Sessions<Bank>>> = cluster.nodes().values().cloned().collect();
        nodes.sort_by_key(|node| node.id() != follower);

        assert_eq!(in_a_session(runtime, nodes).await?, Ok(10));
        let balance = cluster.node(leader).read(|sessions| sessions.machine().balances["anna"]).await?;
        assert_eq!(balance, 10);
        cluster.shutdown().await;
        Ok(())
    })
}

/// The rows that a program still has to send. In a real program, they are in a database.
#[derive(Clone)]
struct Pending(BTreeMap<u64, Command>);

impl Pending {
    fn first(&self) -> Option<(u64, Command)> {
        self.0.first_key_value().map(|(id, command)| (*id, command.clone()))
    }

    /// Records the output, and deletes the row. A real program does this in one transaction.
    fn finish(&mut self, id: u64, output: Result<u64, String>) {
        output.expect("a deposit succeeds");
        self.0.remove(&id);
    }
}

#[test]
fn a_producer_that_restarts_repeats_its_rows_safely() -> Result<(), Box<dyn Error>> {
    let simulator = SimRuntime::new(6);
    let runtime: SharedRuntime = Arc::new(simulator.node("all"));
    simulator.run_until(async {
        let new = || Sessions::new(Bank::default());
        let cluster = Cluster::start(runtime.clone(), 3, Config::default(), new).await?;
        let pending = Pending([(4, deposit(10)), (5, deposit(20)), (8, deposit(30))].into());
        for _ in 0..2 {
            // After a crash, the rows can be there again.
            let mut pending = pending.clone();
            let nodes: Vec<Node<Sessions<Bank>>> = cluster.nodes().values().cloned().collect();
            produce(runtime.clone(), nodes, &mut pending).await?;
            assert!(pending.0.is_empty());
            let leader = cluster.node(cluster.leader().await);
            assert_eq!(leader.read(|sessions| sessions.machine().balances["anna"]).await?, 60);
        }
        cluster.shutdown().await;
        Ok(())
    })
}

async fn produce(
    runtime: SharedRuntime,
    nodes: Vec<Node<Sessions<Bank>>>,
    pending: &mut Pending,
) -> Result<(), Box<dyn Error>> {
    let producer = Client::open_named(runtime, nodes, "deposits", ClientConfig::default()).await?;
    // ANCHOR: producer
    while let Some((id, command)) = pending.first() {
        let balance = producer.write_as(id, command).await?;
        pending.finish(id, balance);
    }
    // ANCHOR_END: producer
    Ok(())
}

#[test]
fn a_node_without_parts_does_not_start() {
    let id = NodeId(1);
    // ANCHOR: sessions
    let builder = Node::builder(id, Sessions::new(Bank::default()));
    // ANCHOR_END: sessions
    let simulator = SimRuntime::new(1);
    assert!(simulator.run_until(builder.start()).is_err());
}

async fn in_a_session(
    runtime: SharedRuntime,
    nodes: Vec<Node<Sessions<Bank>>>,
) -> Result<Result<u64, String>, Box<dyn Error>> {
    // ANCHOR: client
    let client = Client::open(runtime, nodes, ClientConfig::default()).await?;
    let balance = client.write(Command::Deposit("anna".into(), 10)).await?;
    // ANCHOR_END: client
    Ok(balance)
}
