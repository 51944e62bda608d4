//! Clients read and write while shards move, groups come and go, and machines, disks and the network fail.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use futures_util::future::{join_all, join3};
use raft_actor::{
    ClientConfig, GroupId, MembershipChange, NodeId, ShardId,
    runtime::{Runtime, timeout},
    shards::{MAP_GROUP, MapChange},
};
use raft_actor_testkit::{
    Network,
    linearizability::{self, Model, Timed},
    seeds,
    simulation::{Disk, DiskFault},
};

use super::{
    cluster::{Cluster, NODES, Process, SHARDS, join},
    counters::Command::{Increment, SetAlarm},
};
use crate::support::simulate;

const KEYS: u8 = 12;
const FAULTS: u32 = 12;

/// A counter. Each call contains the amount that it has added, and the value that it has returned.
struct Counter;

impl Model for Counter {
    type State = u64;
    type Call = (u64, u64);

    fn first(&self) -> u64 {
        0
    }

    fn step(&self, value: &u64, &(added, returned): &(u64, u64)) -> Option<u64> {
        (value + added == returned).then_some(returned)
    }
}

type History = Vec<Timed<(u64, u64)>>;

struct Run {
    cluster: Cluster,
    is_over: Cell<bool>,
    histories: RefCell<BTreeMap<u8, History>>,
}

impl Run {
    fn random(&self, below: u64) -> u64 {
        self.cluster.runtime.random() % below
    }

    fn any_node(&self) -> NodeId {
        NODES[self.random(5) as usize]
    }

    async fn record(&self, key: u8, added: u64, call: impl Future<Output = u64>) {
        let began = self.cluster.runtime.now().0;
        let call = (added, call.await);
        let ended = Some(self.cluster.runtime.now().0);
        self.histories.borrow_mut().entry(key).or_default().push(Timed { began, ended, call });
    }

    /// The client retries until the faults are over. So every call must succeed, and no outcome is unknown.
    async fn use_counters(&self) {
        let client = self.cluster.client(ClientConfig::default().with_deadline(Duration::from_secs(200)));
        let read = async |key| client.query(Some(key)).await.expect("the read succeeds").value(key);
        let write = async |command| client.write(command).await.expect("the write succeeds");
        while !self.is_over.get() {
            let key = self.random(KEYS.into()) as u8;
            match self.random(8) {
                0 => self.record(key, 0, write(SetAlarm(key, Duration::from_millis(self.random(900))))).await,
                1..4 => self.record(key, 0, read(key)).await,
                _ => self.record(key, 1, write(Increment(key))).await,
            }
            self.cluster.sleep(self.random(100)).await;
        }
        for key in 0..KEYS {
            self.record(key, 1, write(Increment(key))).await;
        }
    }

    async fn operate(&self) {
        while !self.is_over.get() {
            let chance = fastrand::Rng::with_seed(self.random(u64::MAX));
            let change = self.cluster.machines[&self.any_node()].call(|process| change(process, chance));
            timeout(&self.cluster.runtime, Duration::from_millis(500), change).await;
            self.cluster.sleep(self.random(200)).await;
        }
    }

    async fn cause_faults(&self) {
        let Cluster { network, machines, .. } = &self.cluster;
        for _ in 0..FAULTS {
            // Each step of a move takes a while, so faults hit all of them.
            network.delay(Duration::ZERO..=Duration::from_millis(1 + self.random(20)));
            self.cluster.sleep(self.random(2000)).await;
            let to_restart: Vec<NodeId> = (0..=self.random(2)).flat_map(|_| self.start_fault()).collect();
            self.cluster.sleep(self.random(2000)).await;
            network.heal();
            machines.values().for_each(|machine| machine.tasks.resume());
            for id in to_restart {
                self.cluster.restart(id).await;
            }
        }
        self.is_over.set(true);
    }

    /// Returns the nodes that need a restart after the fault.
    fn start_fault(&self) -> Vec<NodeId> {
        let (id, network) = (self.any_node(), &self.cluster.network);
        let machine = &self.cluster.machines[&id];
        let others = NODES.into_iter().filter(|other| *other != id);
        match self.random(12) {
            0 => return NODES.to_vec(),
            1..4 => {
                self.cluster.crash(id);
                return vec![id];
            }
            4 => {
                let disks = machine.disks.lock().unwrap();
                let disk = disks.values().nth(self.random(disks.len() as u64) as usize).unwrap();
                disk.inject(DiskFault::Failing, 0);
                return vec![id];
            }
            5 => machine.tasks.pause(),
            6 => others.for_each(|other| network.partition(id, other)),
            7 => others.take(2).for_each(|other| network.cut(other, id)),
            8 => machine.tasks.set_clock(90 + self.random(20), Duration::from_millis(self.random(3000))),
            9 => network.tear(0.02),
            10 => network.loss(0.05),
            _ => {
                network.duplicate(0.1);
                network.reorder(0.1);
            }
        }
        Vec::new()
    }
}

/// Tries a random change of the map, or of the members of a data group.
async fn change(Process { groups, node }: Process, mut chance: fastrand::Rng) -> Option<()> {
    let map = node.map().await.ok()?;
    let group = *chance.choice(map.groups.keys())?;
    let change = match chance.u32(..12) {
        0 if map.groups.len() < 4 => {
            let unused = map.groups.len() + map.former_groups.len() + 1;
            join(unused as u32, &chance.choose_multiple(1..=5, 3))
        }
        1 if map.groups.len() > 2 => MapChange::Leave { group },
        2..5 => {
            let (replica, id) = (groups.nodes().remove(&group)?, chance.choice(NODES)?);
            let (members, change) = (replica.status().await.membership, MembershipChange::new());
            let change = match (members.contains(id), members.is_voter(id)) {
                (false, _) => change.add_learner(id, Network::address(id)),
                (true, false) => change.promote(id),
                (true, true) => change.remove(id),
            };
            return replica.change_membership(change).await.ok().map(drop);
        }
        _ => MapChange::Move { shard: ShardId(chance.u32(..SHARDS)), to: group },
    };
    node.change(change).await.ok()
}

#[test]
fn no_write_is_lost_or_repeated_and_no_read_is_stale() {
    let (mut moves, mut calls, mut former_groups) = (0, 0, 0);
    for seed in 0..seeds(3) {
        println!("seed {seed}");
        simulate(seed, async |simulator| {
            let cluster = Cluster::start(&simulator).await;
            let run = Run { cluster, is_over: Cell::new(false), histories: RefCell::default() };
            join3(join_all((0..6).map(|_| run.use_counters())), run.operate(), run.cause_faults()).await;
            for (key, history) in run.histories.take() {
                assert_eq!(linearizability::check(&Counter, &history), Ok(()), "key {key}");
                calls += history.len();
            }
            run.cluster.sleep(10_000).await;
            let map = run.cluster.settled().await;
            for id in NODES {
                let statuses = run.cluster.process(id.0).groups.status().await;
                let assigned = map.groups.iter().filter(|(_, group)| group.members.contains(&id));
                let expected: Vec<&GroupId> =
                    [&MAP_GROUP].into_iter().chain(assigned.map(|it| it.0)).collect();
                assert_eq!(Vec::from_iter(statuses.keys()), expected, "the groups of node {id}");
                assert!(
                    statuses.values().all(|it| it.leader.is_some() && it.failure.is_none()),
                    "{statuses:?}"
                );
            }
            moves += map.shards.iter().map(|shard| shard.generation - 1).sum::<u64>();
            former_groups += map.former_groups.len();
        });
    }
    println!("{moves} moves, {former_groups} groups that have left, {calls} calls");
    assert!(moves > seeds(40) && former_groups > 0, "the faults leave time for enough changes");
}
