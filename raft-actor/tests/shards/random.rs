//! Clients read and write while shards move, groups come and go, and machines, disks and the network fail.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use futures_util::future::{join_all, join4};
use raft_actor::{
    ClientConfig, GroupId, MembershipChange, NodeId, ShardId, WriteError,
    runtime::{Runtime, timeout},
    shards::{MAP_GROUP, MapChange, ShardMap},
};
use raft_actor_testkit::{
    Network,
    linearizability::{self, Model, Timed},
    seeds,
    simulation::{Disk, DiskFault},
};

use super::{
    cluster::{Cluster, NODES, Process, SHARDS, join},
    counters::{
        APPLIED,
        Command::{Increment, SetAlarm, Tagged},
        TAGGED,
    },
};
use crate::{
    replay::{assert_replays, hash_of},
    support::simulate,
};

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
    /// Whether the operator leaves the groups and their members alone, because a disk is being replaced.
    only_moves: Cell<bool>,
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

    /// Sends each write once, to a key of its own. Returns the results in the order of their tags.
    async fn write_without_session(&self) -> Vec<Result<u64, WriteError>> {
        let mut results = Vec::new();
        while !self.is_over.get() {
            let (machine, command) =
                (&self.cluster.machines[&self.any_node()], Tagged(KEYS, results.len() as u64));
            let write = machine.call(|process| async move { process.node.write(command).await });
            let result = timeout(&self.cluster.runtime, Duration::from_secs(1), write).await;
            results.push(result.flatten().unwrap_or(Err(WriteError::Unknown)));
            self.cluster.sleep(self.random(50)).await;
        }
        results
    }

    async fn check_writes_without_session(&self, results: &[Result<u64, WriteError>]) {
        let tagged = TAGGED.take();
        for (tag, result) in (0..).zip(results) {
            let applied = Vec::from_iter(tagged.get(&tag).into_iter().flatten());
            let is_true = match result {
                Ok(value) => applied == [value],
                Err(WriteError::Unknown) => applied.len() <= 1,
                Err(_) => applied.is_empty(),
            };
            assert!(is_true, "write {tag} has returned {result:?}, and was applied as {applied:?}");
        }
        let shard = self.cluster.node(1).query(Some(KEYS)).await.expect("the read succeeds");
        assert_eq!(shard.value(KEYS), tagged.len() as u64);
    }

    async fn operate(&self) {
        while !self.is_over.get() {
            let chance = fastrand::Rng::with_seed(self.random(u64::MAX));
            let machine = &self.cluster.machines[&self.any_node()];
            let change = machine.call(|process| change(process, chance, self.only_moves.get()));
            timeout(&self.cluster.runtime, Duration::from_millis(500), change).await;
            self.cluster.sleep(self.random(200)).await;
        }
    }

    /// Returns whether a node has lost its disk.
    async fn cause_faults(&self) -> bool {
        let Cluster { network, machines, .. } = &self.cluster;
        let (disk_fails_at, mut has_lost_a_disk) = (self.random(FAULTS.into()), false);
        for fault in 0..FAULTS.into() {
            if fault == disk_fails_at {
                self.only_moves.set(true);
                has_lost_a_disk = self.replace_disk().await.is_some();
                self.only_moves.set(false);
            }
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
        has_lost_a_disk
    }

    /// Wipes a node and adds it again, unless one of its groups would lose its quorum.
    async fn replace_disk(&self) -> Option<()> {
        // The operator's last changes end in this time.
        self.cluster.sleep(6000).await;
        let (id, mut groups) = (self.any_node(), Vec::new());
        for group in self.cluster.settled().await.groups.into_keys() {
            let members = self.cluster.leader(group).await?.0.membership;
            if members.is_voter(id) && members.voters().len() < 3 {
                return None;
            }
            groups.extend(members.contains(id).then_some(group));
        }
        self.cluster.lose_disk(id).await;
        self.cluster.sleep(self.random(2000)).await;
        self.cluster.add_again(id, &groups).await;
        Some(())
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
async fn change(
    Process { groups, node }: Process,
    mut chance: fastrand::Rng,
    only_moves: bool,
) -> Option<()> {
    let map = node.map().await.ok()?;
    let group = *chance.choice(map.groups.keys())?;
    let change = match chance.u32(if only_moves { 5..12 } else { 0..12 }) {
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

/// What has happened in one run.
struct Report {
    hash: u64,
    map: ShardMap,
    has_lost_a_disk: bool,
}

fn run(seed: u64) -> Report {
    println!("seed {seed}");
    simulate(seed, async |simulator| {
        let cluster = Cluster::start(&simulator).await;
        let (is_over, only_moves) = Default::default();
        let run = Run { cluster, is_over, only_moves, histories: RefCell::default() };
        let clients = join_all((0..6).map(|_| run.use_counters()));
        let (_, results, (), has_lost_a_disk) =
            join4(clients, run.write_without_session(), run.operate(), run.cause_faults()).await;
        let histories = run.histories.take();
        for (key, history) in &histories {
            assert_eq!(linearizability::check(&Counter, history), Ok(()), "key {key}");
        }
        run.cluster.sleep(10_000).await;
        let map = run.cluster.settled().await;
        run.check_writes_without_session(&results).await;
        for id in NODES {
            let statuses = run.cluster.process(id.0).groups.status().await;
            let assigned = map.groups.iter().filter(|(_, group)| group.members.contains(&id));
            let expected: Vec<&GroupId> = [&MAP_GROUP].into_iter().chain(assigned.map(|it| it.0)).collect();
            assert_eq!(Vec::from_iter(statuses.keys()), expected, "the groups of node {id}");
            assert!(statuses.values().all(|it| it.leader.is_some() && it.failure.is_none()), "{statuses:?}");
        }
        Report { hash: hash_of(&simulator, (histories, results, APPLIED.take(), &map)), map, has_lost_a_disk }
    })
}

#[test]
fn no_write_is_lost_or_repeated_and_no_read_is_stale() {
    let (mut moves, mut former_groups, mut lost_disks) = (0, 0, 0);
    for Report { map, has_lost_a_disk, .. } in (0..seeds(3)).map(run) {
        moves += map.shards.iter().map(|shard| shard.generation - 1).sum::<u64>();
        former_groups += map.former_groups.len();
        lost_disks += u64::from(has_lost_a_disk);
    }
    println!("{moves} moves, {former_groups} groups that have left, {lost_disks} lost disks");
    assert!(moves > seeds(40) && former_groups > 0 && lost_disks > 0, "the faults leave time for changes");
}

#[test]
fn the_same_seed_gives_the_same_run_in_another_process() {
    assert_replays(|seed| run(seed).hash);
}
