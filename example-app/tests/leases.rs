//! Kills the leader of a simulated cluster while a key has a lease, and checks when the key disappears. All
//! times are virtual. With `TEST_EFFORT=20`, each test kills 1,000 leaders.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use example_app::store::{Command, LeaseAction, LeaseRequest, Put, Store};
use fastrand::Rng;
use raft_actor::{
    Config,
    runtime::{Runtime, timeout},
    types::NodeId,
};
use raft_actor_testkit::{Cluster, seeds, simulator::SimRuntime};

const TTL: Duration = Duration::from_secs(2);
const KILLS_PER_SEED: usize = 25;

fn lease(action: LeaseAction) -> Command {
    Command::Lease(action, LeaseRequest { id: 1, ttl: TTL.as_secs() as i64, keys: false })
}

/// Returns how late each lease expires, apart from the time without a leader. Until the leader is killed, a
/// client sends another command after each `pause`.
async fn kill_leaders(simulator: &SimRuntime, pause: Duration) -> Vec<Duration> {
    let (clock, mut random) = (simulator.node("client"), Rng::with_seed(simulator.seed()));
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (10, 2);
    let mut cluster = Cluster::new(Arc::new(clock.clone()), 3, config, Store::default);
    let (mut machines, mut delays) = (BTreeMap::new(), Vec::new());
    let mut stopped = vec![NodeId(1), NodeId(2), NodeId(3)];
    for _ in 0..KILLS_PER_SEED {
        for id in stopped.drain(..) {
            machines.insert(id, simulator.node("machine"));
            cluster.start_node(id, Arc::new(machines[&id].clone())).await.expect("the node can start");
        }
        let leader = cluster.leader().await;
        let write = async |command| cluster.node(leader).write(command).await.expect("the node leads");
        write(lease(LeaseAction::Grant)).await;
        let put = write(Command::Put(Put { key: "lock".into(), lease: 1, ..Put::default() })).await;
        cluster.sleep(Duration::from_millis(random.u64(..1_000))).await;
        let renewed = clock.now();
        write(lease(LeaseAction::KeepAlive)).await;
        let other_commands = async {
            loop {
                cluster.sleep(pause).await;
                write(lease(LeaseAction::TimeToLive)).await;
            }
        };
        timeout(&clock, Duration::from_millis(random.u64(..1_900)), other_commands).await;

        let killed = clock.now();
        machines[&leader].crash();
        cluster.forget_node(leader);
        stopped.push(leader);
        let successor = cluster.node(cluster.leader().await);
        let without_leader = clock.now().since(killed);
        let deleted =
            successor.wait_for(move |store| (store.summary().revision > put.revision).then_some(()));
        deleted.await.expect("the node runs");
        let lasted = clock.now().since(renewed);
        assert!(lasted >= TTL, "seed {}: the lease lasted only {lasted:?}", simulator.seed());
        delays.push(lasted.saturating_sub(TTL + without_leader));
    }
    delays
}

fn longest_delay(pause: Duration) -> Duration {
    let run = |simulator: SimRuntime| simulator.run_until(kill_leaders(&simulator, pause));
    let mut delays: Vec<_> = (0..seeds(2)).map(SimRuntime::new).flat_map(run).collect();
    delays.sort();
    let (median, longest) = (delays[delays.len() / 2], delays[delays.len() - 1]);
    println!(
        "{} kills, a command every {pause:?}: median {median:?} late, at most {longest:?}",
        delays.len()
    );
    longest
}

#[test]
fn in_a_busy_cluster_a_killed_leader_hardly_delays_a_lease() {
    assert!(longest_delay(Duration::from_millis(100)) < Duration::from_millis(200));
}

/// Cluster time resumes from the last entry, and an idle leader writes one entry per second.
#[test]
fn in_an_idle_cluster_a_killed_leader_delays_a_lease_by_up_to_a_second() {
    assert!(longest_delay(Duration::from_secs(60)) < Duration::from_millis(1_100));
}
