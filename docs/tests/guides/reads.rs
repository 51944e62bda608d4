//! The four reads, and what they return on a node that is cut off.

use std::{error::Error, sync::Arc, time::Duration};

use raft_actor::{
    Config, Consistency, Node, ReadError,
    runtime::{SharedRuntime, timeout},
};
use raft_actor_testkit::{Cluster, SimRuntime};

use super::state_machine::{Bank, Command};

async fn all_four(raft: &Node<Bank>) -> Result<[u64; 4], ReadError> {
    // ANCHOR: reads
    let balance = |bank: &Bank| bank.balances["anna"];

    let latest = raft.read(balance).await?;
    let leased = raft.read_with(Consistency::Lease, balance).await?;
    let recent = raft.read_with(Consistency::Within(Duration::from_millis(250)), balance).await?;
    let local = raft.read_with(Consistency::Local, balance).await?;
    // ANCHOR_END: reads
    Ok([latest, leased, recent, local])
}

/// Waits until the account has at least `goal`, and returns the balance.
async fn wait_for_balance(raft: &Node<Bank>, goal: u64) -> Result<u64, ReadError> {
    // ANCHOR: wait
    let balance = raft
        .wait_for(move |bank| {
            let balance = *bank.balances.get("anna")?;
            (balance >= goal).then_some(balance)
        })
        .await?;
    // ANCHOR_END: wait
    Ok(balance)
}

#[test]
fn only_a_local_read_answers_on_a_node_that_was_cut_off() -> Result<(), Box<dyn Error>> {
    let simulator = SimRuntime::new(1);
    let runtime: SharedRuntime = Arc::new(simulator.node("all"));
    simulator.run_until(async {
        let cluster = Cluster::start(runtime.clone(), 3, Config::default(), Bank::default).await?;
        let leader = cluster.node(cluster.leader().await);
        let follower = cluster.nodes().values().find(|node| node.id() != leader.id()).unwrap_or(leader);
        let deposit = |amount| Command::Deposit("anna".into(), amount);
        follower.write(deposit(3)).await??;
        assert_eq!(all_four(follower).await?, [3; 4]);

        for other in cluster.nodes().keys().filter(|other| **other != follower.id()) {
            cluster.network().partition(follower.id(), *other);
        }
        leader.write(deposit(2)).await??;
        assert_eq!(
            follower.read_with(Consistency::Local, |bank| bank.balances["anna"]).await?,
            3,
            "a local read can be old"
        );
        let second = Duration::from_secs(1);
        let read = timeout(&*runtime, second, follower.read(|bank| bank.balances["anna"])).await;
        assert_eq!(read, None, "the read waits instead of returning an old balance");
        cluster.network().heal();
        assert_eq!(wait_for_balance(follower, 5).await?, 5);
        assert_eq!(all_four(follower).await?, [5; 4]);
        cluster.shutdown().await;
        Ok(())
    })
}
