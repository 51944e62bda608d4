//! Snapshots, backups and digests of a large state: in a healthy cluster, replicas take turns.

mod unhealthy;

use std::{
    cell::Cell,
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::{join, join_all};
use raft_actor::{
    Config, Digest, Node, NodeId, Position, SerdeMachine, StateMachine,
    entry::{Entries, LogState, LogWrite},
    membership::MembershipChange,
    node::Consistency,
    runtime::{Affinity, BlockingWork, BoxFuture, Runtime, SharedRuntime, Timer, sleep},
    status::Comparison,
    storage::{Erasure, Findings, LogStorage, Scrubber, StorageError},
    types::{LogId, LogIndex, Role, Time, Unsupported},
};
use raft_actor_testkit::{
    Chance, Cluster, FaultKind, Faults, MemoryLog, Operation, SimRuntime, Simulation, Workload, seeds,
    simulation::coverage, simulator::take_time,
};
use serde::{Deserialize, Serialize};

use crate::support::{Machines, first_seed, simulate};

const SECOND: Duration = Duration::from_secs(1);

/// How long the work on a large state takes, in virtual time.
pub(crate) const PAUSE: Duration = Duration::from_secs(3);

const SLOW_COMMAND: usize = 7;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Tally {
    count: u64,
    ballast: String,
    /// Gives this replica another digest.
    #[serde(skip)]
    flaw: raft_actor::Transient<Cell<bool>>,
}

impl StateMachine for Tally {
    /// The bytes by which the state grows.
    type Command = usize;
    type Output = u64;

    fn apply(&mut self, _: Position, bytes: usize) -> u64 {
        if bytes == SLOW_COMMAND {
            take_time(SECOND * 2 / 5);
        }
        self.ballast += &"x".repeat(bytes);
        self.count += 1;
        self.count
    }

    fn digest(&self) -> Option<Digest> {
        Some(Digest::of(&(self, self.flaw.get())))
    }
}

pub(crate) type Pauses = Arc<Mutex<Vec<(NodeId, Time)>>>;

/// Makes the work on a large state slow, and records its start.
pub(crate) struct Slow(pub SharedRuntime, pub NodeId, pub Pauses);

impl Runtime for Slow {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        self.0.spawn(name, place, task);
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        let (runtime, done) = (self.0.clone(), self.0.blocking(name, work));
        if name != "housekeeping" {
            return done;
        }
        self.2.lock().unwrap().push((self.1, self.now()));
        Box::pin(async move { join(sleep(&*runtime, PAUSE), done).await.1 })
    }

    fn now(&self) -> Time {
        self.0.now()
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}

struct Test {
    simulator: Arc<SimRuntime>,
    machines: Machines,
    cluster: Cluster<SerdeMachine<Tally>>,
    pauses: Pauses,
    first_leader: NodeId,
}

impl Test {
    /// Starts a cluster whose state has become large through one small command.
    async fn start(simulator: Arc<SimRuntime>, size: u64, configure: impl FnOnce(&mut Config)) -> Test {
        let mut config = Config::default();
        (config.large_state_bytes, config.digest_interval) = (1000, Duration::ZERO);
        configure(&mut config);
        let cluster = Cluster::new(Arc::new(simulator.node("network")), size, config, SerdeMachine::default);
        cluster.network().delay(SECOND / 1000..=SECOND / 100);
        let (machines, pauses) = (Machines::new(&simulator), Pauses::default());
        let mut test = Test { simulator, machines, cluster, pauses, first_leader: NodeId(0) };
        for id in 1..=size {
            test.boot(NodeId(id)).await;
        }
        test.cluster.sleep(SECOND * 3).await;
        test.first_leader = test.cluster.leader().await;
        test.cluster.node(test.first_leader).write(2000).await.unwrap();
        test.cluster.sleep(SECOND).await;
        test
    }

    async fn has_compared_leader(&self) -> bool {
        let own = self.cluster.node(self.first_leader).status().await.digests;
        let all = join_all(self.cluster.nodes().values().map(|node| node.status())).await;
        all.iter().any(|it| it.id != self.first_leader && it.digests.iter().any(|it| own.contains(it)))
    }

    async fn boot(&mut self, id: NodeId) {
        let runtime = Arc::new(Slow(self.machines.boot(id), id, self.pauses.clone()));
        self.cluster.start_node(id, runtime).await.unwrap();
    }

    fn crash(&mut self, id: NodeId) {
        self.machines.crash(id);
        self.cluster.forget_node(id);
    }

    fn follower(&self, number: usize) -> NodeId {
        *self.cluster.nodes().keys().filter(|id| **id != self.first_leader).nth(number).unwrap()
    }

    fn pauses(&self) -> Vec<(NodeId, Time)> {
        self.pauses.lock().unwrap().clone()
    }

    /// Writes through every node during `work`. No write may fail, or wait for a pause.
    async fn under_load<T>(&self, gap: Duration, work: impl Future<Output = T>) -> T {
        let is_done = Cell::new(false);
        let writers = self.cluster.nodes().values().map(async |node| {
            while !is_done.get() {
                let began = self.simulator.now();
                node.write(0).await.unwrap();
                let took = self.simulator.now().since(began);
                assert!(took < PAUSE / 10, "a write through node {} took {took:?}", node.id());
                self.cluster.sleep(gap).await;
            }
        });
        let work = async {
            let result = work.await;
            self.cluster.sleep(SECOND * 2).await;
            is_done.set(true);
            result
        };
        join(work, join_all(writers)).await.0
    }

    fn assert_one_at_a_time(&self) {
        let pauses = self.pauses();
        assert!(pauses.windows(2).all(|two| two[1].1.since(two[0].1) >= PAUSE), "{pauses:?}");
    }

    async fn transfers(&self) -> u64 {
        let meters = join_all(self.cluster.nodes().values().map(|node| node.meters())).await;
        meters.into_iter().map(|meters| meters.unwrap().planned_transfers).sum()
    }

    async fn comparison(&self) -> Comparison {
        let statuses = join_all(self.cluster.nodes().values().map(|node| node.status())).await;
        Comparison::of(&statuses.iter().map(|status| (status.id, &status.digests[..])).collect())
    }
}

#[test]
fn snapshots_and_backups_take_turns_and_the_leader_returns() {
    for seed in 0..seeds(2) {
        simulate(seed, async |simulator| {
            let test = Test::start(simulator, 3 + seed % 2 * 2, |_| ()).await;
            let nodes = || test.cluster.nodes().values();
            let snapshots = join_all(nodes().map(async |node| node.snapshot().await.unwrap()));
            assert!(test.under_load(SECOND / 50, snapshots).await.iter().all(|it| it.size_bytes > 2000));
            let backups = join_all(nodes().map(async |node| {
                let backup = node.backup(Consistency::Linearizable).await.unwrap();
                test.cluster.sleep(SECOND).await;
                assert_eq!(node.status().await.role, Role::Follower, "the turn includes the check");
                backup.write_to(raft_actor::types::ClusterId(1), &mut Vec::new()).unwrap();
            }));
            test.under_load(SECOND / 10, backups).await;
            assert_eq!(test.pauses().len(), 2 * nodes().len());
            test.assert_one_at_a_time();
            assert_eq!((test.cluster.leader().await, test.transfers().await), (test.first_leader, 4));
        });
    }
}

#[test]
fn a_write_that_lacks_its_quorum_at_the_start_of_a_turn_still_gets_its_result() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 5, |_| ()).await;
        (1..4).for_each(|it| test.cluster.network().slow(test.follower(it), test.first_leader, SECOND / 15));
        let snapshot = test.cluster.node(test.first_leader).snapshot();
        test.under_load(SECOND / 100, snapshot).await.unwrap();
    });
}

#[test]
fn a_leader_with_a_queue_of_slow_commands_hands_over_for_its_turn() {
    take_a_turn_beside_slow_writes(true, |test| test.first_leader);
}

#[test]
fn slow_forwarded_writes_get_their_results_when_the_leader_takes_its_turn() {
    for skips_panics in [false, true] {
        take_a_turn_beside_slow_writes(skips_panics, |test| test.follower(0));
    }
}

fn take_a_turn_beside_slow_writes(skips_panics: bool, writer: fn(&Test) -> NodeId) {
    simulate(0, async |simulator| {
        let test = Test::start(simulator, 3, |config| config.skip_panics = Some(skips_panics)).await;
        let (leader, is_done) = (test.cluster.node(test.first_leader), Cell::new(false));
        // The leader admits little work at a time, so only long commands outlast the time for a transfer.
        let writers = (0..4).map(async |_| {
            while !is_done.get() {
                test.cluster.node(writer(&test)).write(SLOW_COMMAND).await.unwrap();
            }
        });
        let snapshot = async {
            test.cluster.sleep(SECOND * 3).await;
            let began = test.simulator.now();
            leader.snapshot().await.unwrap();
            is_done.set(true);
            test.simulator.now().since(began)
        };
        let took = join(snapshot, join_all(writers)).await.0;
        assert!(took < PAUSE * 4 && test.transfers().await > 0, "{took:?} of virtual time");
    });
}

#[test]
fn automatic_snapshots_move_the_leadership_at_most_once_a_minute() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 3, |config| config.snapshot_entries = 50).await;
        test.under_load(SECOND / 2, test.cluster.sleep(SECOND * 100)).await;
        assert_eq!(BTreeSet::from_iter(test.pauses().iter().map(|pause| pause.0)).len(), 3);
        test.assert_one_at_a_time();
        assert_eq!(test.transfers().await, 2);
    });
}

#[test]
fn periodic_digests_find_any_replica_that_differs_and_take_a_small_share_of_the_time() {
    for flawed in 1..=3 {
        simulate(1, async |simulator| {
            let test = Test::start(simulator, 3, |config| config.digest_interval = SECOND * 25).await;
            test.cluster.node(NodeId(flawed)).read(|tally| tally.flaw.set(true)).await.unwrap();
            for _ in 0..220 {
                test.cluster.node(test.first_leader).write(0).await.unwrap();
                test.cluster.sleep(SECOND / 2).await;
            }
            assert!(test.comparison().await.divergence.unwrap().odd.contains(&NodeId(flawed)));
            // If the followers differ, the leader stays, and all three compute the second digest.
            let expected = if NodeId(flawed) == test.first_leader { (4, 1) } else { (5, 0) };
            assert_eq!(
                (test.pauses().len(), test.transfers().await),
                expected,
                "two rounds, and then a rest"
            );
        });
    }
}

#[test]
fn an_idle_cluster_compares_its_replicas_once() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 3, |config| config.digest_interval = SECOND * 20).await;
        test.cluster.sleep(SECOND * 500).await;
        assert!(test.has_compared_leader().await);
        assert_eq!((test.pauses().len(), test.transfers().await), (4, 2));
    });
}

#[test]
fn a_small_state_and_a_limit_of_zero_need_no_turns() {
    for limit in [0, 10_000] {
        simulate(1, async |simulator| {
            let test = Test::start(simulator, 3, |config| config.large_state_bytes = limit).await;
            test.cluster.node(test.first_leader).snapshot().await.unwrap();
            assert_eq!((test.pauses().len(), test.transfers().await), (0, 0));
        });
    }
}

#[test]
fn a_single_node_pauses_for_snapshots_but_not_for_periodic_digests() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 1, |config| config.digest_interval = SECOND * 20).await;
        test.under_load(SECOND, test.cluster.sleep(SECOND * 100)).await;
        test.cluster.node(NodeId(1)).snapshot().await.unwrap();
        assert_eq!(test.pauses().len(), 1);
    });
}

#[test]
fn a_busy_follower_does_not_succeed_a_dead_leader() {
    for seed in 0..seeds(6) {
        simulate(seed, async |simulator| {
            let mut test = Test::start(simulator, 3, |_| ()).await;
            let (busy, other) = (test.follower(seed as usize % 2), test.follower(1 - seed as usize % 2));
            let busy = test.cluster.node(busy).clone();
            let crash = async {
                test.cluster.sleep(SECOND / 2).await;
                test.crash(test.first_leader);
            };
            join(busy.snapshot(), crash).await.0.unwrap();
            assert_eq!((test.cluster.leader().await, test.transfers().await), (other, 0), "seed {seed}");
        });
    }
}

#[test]
fn work_continues_if_the_holder_of_the_turn_or_the_leader_is_gone() {
    simulate(1, async |simulator| {
        let mut test = Test::start(simulator, 3, |_| ()).await;
        let [first, second] = [0, 1].map(|it| test.cluster.node(test.follower(it)).clone());
        raft_actor::runtime::timeout(&*test.simulator, SECOND, first.snapshot()).await;
        for lost in [first.id(), test.first_leader] {
            test.crash(lost);
            let began = test.simulator.now();
            second.snapshot().await.unwrap();
            assert!(test.simulator.now().since(began) < PAUSE * 2);
        }
    });
}

#[test]
fn a_leader_keeps_leading_while_it_sends_a_snapshot() {
    simulate(1, async |simulator| {
        let mut test = Test::start(simulator, 3, |config| {
            (config.trailing_entries, config.snapshot_chunk_bytes, config.snapshot_bytes_per_second) =
                (0, 50, 100);
        })
        .await;
        let (leader, behind) = (test.cluster.node(test.first_leader).clone(), test.follower(0));
        test.crash(behind);
        leader.write(0).await.unwrap();
        leader.snapshot().await.unwrap();
        test.boot(behind).await;
        test.cluster.sleep(SECOND * 3).await;
        assert!(test.cluster.node(behind).status().await.receiving.is_some());
        leader.snapshot().await.unwrap();
        assert_eq!(test.transfers().await, 0);
    });
}

#[test]
fn a_program_that_asks_every_node_for_a_digest_gets_the_same_entry() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 3, |_| ()).await;
        let time = test.cluster.node(test.first_leader).status().await.last_log_time.after(SECOND);
        let digests = join_all(test.cluster.nodes().values().map(|node| node.digest(time))).await;
        assert_eq!(digests, vec![Ok(digests[0].clone().unwrap()); 3]);
    });
}

#[test]
fn turns_do_not_delay_the_replacement_of_a_dead_voter() {
    simulate(1, async |simulator| {
        let mut test = Test::start(simulator, 4, |config| {
            (config.self_repair, config.voters, config.voter_timeout) = (true, 3, SECOND * 30);
        })
        .await;
        let (leader, dead, spare) =
            (test.cluster.node(test.first_leader).clone(), test.follower(0), test.follower(1));
        leader.change_membership(MembershipChange::new().demote(spare)).await.unwrap();
        test.crash(dead);
        let died = test.simulator.now();
        test.cluster.sleep(SECOND).await;
        let busy_spare = async {
            for _ in 0..8 {
                test.cluster.node(spare).backup(Consistency::Local).await.unwrap();
            }
        };
        join(leader.snapshot(), busy_spare).await.0.unwrap();
        test.cluster.sleep((SECOND * 32).saturating_sub(test.simulator.now().since(died))).await;
        assert!(leader.membership().await.is_voter(spare));
    });
}

#[test]
fn a_distant_replica_that_has_installed_a_snapshot_does_not_keep_the_leader_from_its_turn() {
    simulate(1, async |simulator| {
        let mut test = Test::start(simulator, 3, |config| config.trailing_entries = 0).await;
        let (leader, distant) = (test.cluster.node(test.first_leader).clone(), test.follower(0));
        test.crash(distant);
        leader.write(0).await.unwrap();
        leader.snapshot().await.unwrap();
        test.cluster.network().slow(distant, test.first_leader, SECOND / 10);
        test.boot(distant).await;
        let write = async {
            for _ in 0..300 {
                leader.write(0).await.unwrap();
                test.cluster.sleep(SECOND / 50).await;
            }
            assert_eq!(test.pauses().len(), 2);
        };
        let snapshot = async {
            test.cluster.sleep(SECOND * 3).await;
            leader.snapshot().await.unwrap();
        };
        join(write, snapshot).await;
        assert_ne!(test.transfers().await, 0);
    });
}

#[test]
fn a_leader_task_is_interrupted_only_if_the_setting_allows_it() {
    for interrupts in [false, true] {
        simulate(1, async |simulator| {
            let mut test = Test::start(simulator, 4, |config| {
                (config.digest_interval, config.interrupt_leader_tasks) = (SECOND * 25, interrupts);
            })
            .await;
            let demote = MembershipChange::new().demote(test.follower(0));
            test.cluster.node(test.first_leader).change_membership(demote).await.unwrap();
            test.crash(test.follower(0));
            let leader = test.cluster.node(test.first_leader);
            leader.while_leading("report", |leading| async move {
                leading.sleep(SECOND * 90).await;
                leading.write(0).await.unwrap();
            });
            test.cluster.sleep(SECOND * 80).await;
            assert!(test.has_compared_leader().await);
            raft_actor::runtime::timeout(&*test.simulator, PAUSE * 2, leader.snapshot())
                .await
                .unwrap()
                .unwrap();
            test.cluster.sleep(SECOND * 10).await;
            assert_eq!(leader.read(|tally| tally.count).await, Ok(if interrupts { 1 } else { 2 }));
            // A task that has ended holds nothing.
            test.under_load(SECOND / 10, leader.snapshot()).await.unwrap();
        });
    }
}

#[test]
fn a_short_task_of_each_new_leader_only_delays_the_turns() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 3, |config| config.snapshot_entries = 50).await;
        for node in test.cluster.nodes().values() {
            node.while_leading("warm-up", |leading| async move { leading.sleep(SECOND * 20).await });
        }
        test.under_load(SECOND / 2, test.cluster.sleep(SECOND * 100)).await;
        assert_eq!((test.cluster.leader().await, test.transfers().await), (test.first_leader, 2));
    });
}

#[test]
fn a_leader_that_stops_while_its_followers_compute_a_digest_has_a_successor() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 3, |config| config.digest_interval = SECOND * 20).await;
        while test.pauses().len() < 2 {
            test.cluster.sleep(SECOND / 10).await;
        }
        test.cluster.sleep(PAUSE / 2).await;
        test.cluster.node(test.first_leader).shutdown().await;
        test.cluster.sleep(SECOND / 10).await;
        let leader = test.cluster.node(test.follower(0)).status().await.leader;
        assert!(leader.is_some_and(|leader| leader != test.first_leader));
    });
}

#[test]
fn entries_that_arrive_while_a_snapshot_waits_cause_no_second_one() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 3, |config| config.snapshot_entries = 50).await;
        test.under_load(SECOND / 100, test.cluster.sleep(SECOND * 15)).await;
        test.cluster.sleep(SECOND * 130).await;
        assert_eq!(test.transfers().await, 2);
    });
}

#[test]
fn an_open_backup_does_not_delay_the_snapshot_of_a_single_node() {
    simulate(1, async |simulator| {
        let test = Test::start(simulator, 1, |_| ()).await;
        let node = test.cluster.node(NodeId(1));
        let _backup = node.backup(Consistency::Local).await.unwrap();
        raft_actor::runtime::timeout(&*test.simulator, PAUSE * 2, node.snapshot()).await.unwrap().unwrap();
    });
}

/// A log on a disk with this many free bytes.
#[derive(Clone)]
struct Disk(MemoryLog, Arc<Mutex<u64>>, SharedRuntime);

#[async_trait]
impl LogStorage for Disk {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        self.0.recover().await
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        if *self.1.lock().unwrap() == 0 {
            // The other nodes commit the entries in the meantime.
            sleep(&*self.2, SECOND / 5).await;
            return Err(StorageError::no_space("write", "memory", std::io::ErrorKind::StorageFull.into()));
        }
        self.0.write(writes).await
    }

    async fn read(&mut self, first: LogIndex, last: LogIndex, bytes: u64) -> Result<Entries, StorageError> {
        self.0.read(first, last, bytes).await
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        self.0.purge(through).await
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        Some(Box::new(self.clone()))
    }

    async fn record_applied(&mut self, _: LogId) {}

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        Err(Unsupported)
    }

    async fn record_handover(&mut self, _: Vec<u8>) {}

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        Err(Unsupported)
    }

    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
}

impl Scrubber for Disk {
    fn check(&mut self, _: u64) -> Result<Findings, StorageError> {
        let mut findings = Findings::default();
        (findings.free_bytes, findings.log_bytes) = (Some(*self.1.lock().unwrap()), 1 << 20);
        Ok(findings)
    }
}

/// Restarts a follower on a [`Disk`], and returns it with the free space.
async fn on_disk(test: &mut Test) -> (Node<SerdeMachine<Tally>>, Arc<Mutex<u64>>) {
    move_to_disk(test, test.follower(0)).await
}

async fn move_to_disk(test: &mut Test, id: NodeId) -> (Node<SerdeMachine<Tally>>, Arc<Mutex<u64>>) {
    let (free, mut config) = (Arc::new(Mutex::new(1 << 40)), Config::default());
    (config.large_state_bytes, config.snapshot_entries) = (1000, 20);
    test.crash(id);
    let builder =
        Node::builder(id, SerdeMachine::default()).join().config(config).runtime(test.machines.boot(id));
    let builder = builder
        .storage(Disk(test.cluster.log(id), free.clone(), test.simulator.clone()))
        .snapshots(test.cluster.snapshots(id));
    let node = builder.transport(test.cluster.network().transport(id)).start().await.unwrap();
    test.cluster.network().attach(id, node.inbox());
    test.cluster.sleep(SECOND * 2).await;
    (node, free)
}

#[test]
fn a_snapshot_stops_waiting_when_space_gets_short() {
    simulate(1, async |simulator| {
        let mut test = Test::start(simulator, 3, |_| ()).await;
        let (node, free) = on_disk(&mut test).await;
        let first = node.status().await.snapshot;
        test.cluster.node(test.first_leader).transfer_leadership(Some(node.id())).await.unwrap();
        test.under_load(SECOND / 10, async {}).await;
        let status = node.status().await;
        assert!(status.is_housekeeping && status.snapshot == first);
        *free.lock().unwrap() = 100_000;
        test.cluster.sleep(SECOND * 20).await;
        assert_ne!(node.status().await.snapshot, first);
    });
}

#[test]
fn a_follower_with_a_full_disk_does_not_keep_its_turn() {
    simulate(1, async |simulator| {
        let mut test = Test::start(simulator, 3, |_| ()).await;
        let (node, free) = on_disk(&mut test).await;
        *free.lock().unwrap() = 0;
        test.under_load(SECOND, async {}).await;
        node.snapshot().await.unwrap();
        test.cluster.sleep(SECOND).await;
        assert!(!node.status().await.is_housekeeping);
        let snapshot = test.cluster.node(test.first_leader).snapshot();
        raft_actor::runtime::timeout(&*test.simulator, PAUSE * 2, snapshot).await.unwrap().unwrap();
    });
}

struct Tallies;

impl Workload for Tallies {
    type Machine = SerdeMachine<Tally>;
    type Query = ();
    type Answer = u64;

    fn machine(&self) -> SerdeMachine<Tally> {
        SerdeMachine::default()
    }

    fn next(&self, _: u64, _: u64, chance: &mut Chance) -> Operation<usize, ()> {
        if chance.below(3) == 0 { Operation::Read(()) } else { Operation::Write(1) }
    }

    fn read(tally: &SerdeMachine<Tally>, (): &()) -> u64 {
        tally.count
    }
}

#[test]
fn turns_break_no_rule_under_any_combination_of_faults() {
    let mut config = Config::default();
    (config.large_state_bytes, config.snapshot_entries, config.trailing_entries) = (1, 20, 5);
    config.digest_interval = SECOND * 4;
    let faults = Faults::default().with(FaultKind::Snapshot, 40).every(SECOND);
    let simulation = Simulation::new(Tallies).config(config).faults(faults);
    let total = simulation.check(first_seed()..first_seed() + seeds(4));
    println!("{total}");
    let minimum = [(coverage::SNAPSHOTS, seeds(10)), (coverage::PLANNED_TRANSFERS, seeds(1))];
    assert_eq!(total.below(&minimum), [""; 0]);
}
