//! Snapshots and entries on links with a limited bandwidth, which the groups share. All times are virtual.

use std::{cell::Cell, io, panic::resume_unwind, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use raft_actor::{
    Config, GroupId, Groups, Node, NodeId,
    entry::SnapshotView,
    runtime::{Runtime, sleep},
    state_machine::{Position, StateMachine, StateMachineError},
    status::Health,
};
use raft_actor_testkit::{MemoryLog, MemorySnapshots, Network, SimRuntime};

use crate::support::simulate;

const SECOND: Duration = Duration::from_secs(1);
const MBIT: u64 = 125_000;
const RECEIVER: NodeId = NodeId(3);

thread_local!(static PANICS: Cell<u32> = const { Cell::new(0) });

/// Its snapshots have this size. It panics on a command that begins with 1.
struct Large(u64);

impl StateMachine for Large {
    type Command = Bytes;
    type Output = ();

    fn apply(&mut self, _: Position, command: Bytes) {
        if command.first() == Some(&1) {
            PANICS.set(PANICS.get() + 1);
            resume_unwind(Box::new("poison"));
        }
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let bytes = self.0 as usize;
        Some(Box::new(move |writer| writer.write_all(&vec![0; bytes])))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// Three processes with the same groups. Node 1 leads them all.
struct Site {
    simulator: Arc<SimRuntime>,
    network: Network,
    processes: Vec<(Groups, Vec<Node<Large>>)>,
}

impl Site {
    async fn start(simulator: Arc<SimRuntime>, groups: u32, bytes: u64) -> Site {
        let network = Network::new(Arc::new(simulator.node("network")), 1);
        network.delay(SECOND / 1000..=SECOND / 1000);
        let (mut config, mut processes) = (Config::default(), Vec::new());
        (config.skip_panics, config.trailing_entries) = (Some(true), 0);
        for id in (1..=3).map(NodeId) {
            let addresses = (1..=3).map(|it| (NodeId(it), Network::address(NodeId(it))));
            let process = Groups::new(id, addresses, network.transport(id), simulator.node("machine"));
            network.attach(id, process.inbox());
            let mut nodes = Vec::new();
            for group in (1..=groups).map(GroupId) {
                let node = process.node(group, Large(bytes / u64::from(groups))).config(config.clone());
                let node = node.storage(MemoryLog::new()).snapshots(MemorySnapshots::new());
                nodes.push(node.start().await.unwrap());
            }
            processes.push((process, nodes));
        }
        sleep(&*simulator, SECOND * 3).await;
        for node in processes[1..].iter().flat_map(|(_, nodes)| nodes) {
            let _ = node.transfer_leadership(Some(NodeId(1))).await;
        }
        sleep(&*simulator, SECOND).await;
        Site { simulator, network, processes }
    }

    fn leaders(&self) -> &[Node<Large>] {
        &self.processes[0].1
    }

    async fn terms(&self) -> u64 {
        join_all(self.leaders().iter().map(async |it| it.status().await.term.0)).await.into_iter().sum()
    }

    /// Makes the receiver need a snapshot in each group.
    async fn leave_receiver_behind(&self) {
        self.network.detach(RECEIVER);
        for leader in self.leaders() {
            leader.write(Bytes::new()).await.unwrap();
            leader.snapshot().await.unwrap();
        }
        sleep(&*self.simulator, SECOND).await;
        self.network.attach(RECEIVER, self.processes[2].0.inbox());
    }

    /// Returns how long the receiver has needed, or `limit`.
    async fn await_snapshots(&self, limit: Duration) -> Duration {
        let began = self.simulator.now();
        for node in &self.processes[2].1 {
            while node.status().await.snapshot.is_none() && self.simulator.now().since(began) < limit {
                sleep(&*self.simulator, SECOND / 20).await;
            }
        }
        self.simulator.now().since(began)
    }
}

#[test]
fn a_snapshot_crosses_a_slow_link_once_and_at_its_speed() {
    for (mbit, groups) in [2, 10, 100].into_iter().flat_map(|mbit| [(mbit, 1), (mbit, 8)]) {
        simulate(1, async |simulator| {
            let bytes = (8 + mbit / 4) << 20;
            let site = Site::start(simulator, groups, bytes).await;
            let (terms, ideal) = (site.terms().await, SECOND.mul_f64(bytes as f64 / (mbit * MBIT) as f64));
            site.leave_receiver_behind().await;
            site.network.bandwidth(mbit * MBIT);
            let took = site.await_snapshots(ideal * 2).await;
            // Late copies would still be on their way.
            sleep(&*site.simulator, ideal).await;
            let sent = site.network.bytes_carried_to(RECEIVER);
            let text =
                format!("{groups} groups, {mbit} Mbit/s: {sent} bytes for {bytes}, {took:?} for {ideal:?}");
            assert!(sent < bytes * 11 / 10 && took < ideal * 13 / 10, "{text}");
            assert_eq!(site.terms().await, terms, "{text}");
        });
    }
}

#[test]
fn a_snapshot_is_not_repeated_after_its_link_has_slowed_down() {
    simulate(1, async |simulator| {
        let site = Site::start(simulator, 1, 24 << 20).await;
        site.leave_receiver_behind().await;
        for (mbit, seconds) in [(100, 1), (2, 40), (100, 5)] {
            site.network.bandwidth(mbit * MBIT);
            sleep(&*site.simulator, SECOND * seconds).await;
        }
        assert_eq!(site.await_snapshots(SECOND).await.as_secs(), 0);
        assert!(site.network.bytes_carried_to(RECEIVER) < 26 << 20);
    });
}

#[test]
fn distance_does_not_count_as_a_slow_link() {
    simulate(1, async |simulator| {
        let site = Site::start(simulator, 1, 24 << 20).await;
        site.leave_receiver_behind().await;
        site.network.slow(NodeId(1), RECEIVER, SECOND * 35 / 100);
        // With the smallest window, this would take 18 minutes.
        assert!(site.await_snapshots(SECOND * 15).await < SECOND * 15);
    });
}

#[test]
fn a_burst_of_large_entries_causes_no_election() {
    for (seed, (mbit, groups)) in (1..).zip([[(2, 1), (10, 1), (10, 8), (10, 8)]; 8].concat()) {
        simulate(seed, async |simulator| {
            let site = Site::start(simulator, groups, 0).await;
            let terms = site.terms().await;
            site.network.bandwidth(mbit * MBIT);
            // The burst takes three seconds. Half of the groups stay idle.
            let leaders = site.leaders().iter().step_by(2).cycle().take((3 * mbit * MBIT / 25_000) as usize);
            let writes = join_all(leaders.map(|it| it.write(vec![0; 25_000].into()))).await;
            assert!(writes.iter().all(Result::is_ok), "{groups} groups, {mbit} Mbit/s");
            assert_eq!(site.terms().await, terms, "{groups} groups, {mbit} Mbit/s");
        });
    }
}

#[test]
fn health_fails_while_few_large_entries_wait_for_a_link() {
    simulate(1, async |simulator| {
        let site = Site::start(simulator, 1, 0).await;
        // The leader appends only a few commands at once until it knows their cost.
        for _ in 0..100 {
            site.leaders()[0].write(Bytes::new()).await.unwrap();
        }
        site.network.bandwidth(2 * MBIT);
        join_all((0..100).map(|_| site.leaders()[0].write(vec![0; 25_000].into()))).await;
        let is_healthy = async || {
            let nodes = site.processes.iter().map(async |(it, nodes)| (nodes[0].id(), it.evidence().await));
            Health::of(&join_all(nodes).await.into_iter().collect()).is_healthy()
        };
        sleep(&*site.simulator, SECOND).await;
        assert!(!is_healthy().await);
        sleep(&*site.simulator, SECOND * 6).await;
        assert!(is_healthy().await);
    });
}

#[test]
fn a_burst_of_forwarded_writes_causes_no_election() {
    simulate(1, async |simulator| {
        let site = Site::start(simulator, 1, 0).await;
        let terms = site.terms().await;
        site.network.bandwidth(2 * MBIT);
        let followers = site.processes[1..].iter().cycle().take(16);
        let writes = join_all(followers.map(|(_, nodes)| nodes[0].write(vec![0; 25_000].into()))).await;
        assert!(writes.iter().all(Result::is_ok));
        assert_eq!(site.terms().await, terms);
    });
}

#[test]
fn a_follower_does_not_apply_a_skipped_command_whose_decision_is_in_a_later_part() {
    simulate(1, async |simulator| {
        let site = Site::start(simulator, 1, 0).await;
        site.network.detach(RECEIVER);
        // The probe carries only this entry.
        site.leaders()[0].write(Bytes::new()).await.unwrap();
        let results = join_all([1, 0].map(|it| site.leaders()[0].write(vec![it; 40_000].into()))).await;
        assert_eq!((results[0].is_ok(), results[1].is_ok()), (false, true));
        site.network.bandwidth(10 * MBIT);
        site.network.attach(RECEIVER, site.processes[2].0.inbox());
        sleep(&*site.simulator, SECOND * 2).await;
        assert_eq!(site.processes[2].1[0].read(|_| ()).await, Ok(()));
        assert_eq!(PANICS.get(), 1);
    });
}

#[test]
fn an_entry_that_silences_the_links_causes_no_endless_elections() {
    for seed in 0..4 {
        simulate(seed, async |simulator| {
            let site = Site::start(simulator, 1, 0).await;
            let terms = site.terms().await;
            site.network.bandwidth(2 * MBIT);
            let _ = site.leaders()[0].write(vec![0; 2_000_000].into()).await;
            sleep(&*site.simulator, SECOND * 30).await;
            for (_, nodes) in &site.processes {
                assert_eq!(nodes[0].write(Bytes::new()).await, Ok(()));
            }
            assert!(site.terms().await - terms <= 3, "seed {seed}");
        });
    }
}
