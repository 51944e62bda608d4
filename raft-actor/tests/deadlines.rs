//! Tests the deadlines of state machines in simulated clusters: when they pass, and at which entry.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use fastrand::Rng;
use raft_actor::{
    config::Config,
    entry::SnapshotView,
    runtime::{Runtime, SharedRuntime},
    sessions::{SessionCommand, SessionLimits, Sessions},
    state_machine::{
        Batch, BatchEntry, BatchSource, BatchStateMachine, Position, RecordChange, StateMachine,
        StateMachineError,
    },
    types::{ClusterTime, LogId, LogIndex, NodeId, Role, Term, Time},
};
use raft_actor_testkit::{SimNode, SimRuntime, seeds};
use serde::{Deserialize, Serialize};

use crate::support::{TestCluster, simulate};

/// Each command sets an alarm that rings after this many milliseconds. The output is the number of the alarm.
#[derive(Default)]
struct Alarms {
    state: State,
    first_rings: Option<FirstRings>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    /// The alarms that have not rung yet, with their times.
    pending: BTreeSet<(ClusterTime, LogIndex)>,
    /// The alarms that have rung, with the entries at which they did.
    rung: Vec<(LogIndex, LogId)>,
}

impl StateMachine for Alarms {
    type Command = u64;
    type Output = LogIndex;

    fn apply(&mut self, at: Position, delay: u64) -> LogIndex {
        self.state.pending.insert((at.time.after(Duration::from_millis(delay)), at.id.index));
        at.id.index
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.state.pending.first().map(|(due, _)| *due)
    }

    fn fire(&mut self, at: Position) {
        let later = self.state.pending.split_off(&(at.time.after(PRECISION), LogIndex(0)));
        for (_, alarm) in std::mem::replace(&mut self.state.pending, later) {
            self.state.rung.push((alarm, at.id));
            if let Some(first_rings) = &self.first_rings {
                first_rings.rings(alarm);
            }
        }
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let state = self.state.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &state)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.state = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// When each alarm has rung for the first time on any node, in the true time of the simulator.
#[derive(Clone)]
struct FirstRings {
    clock: SharedRuntime,
    times: Arc<Mutex<BTreeMap<LogIndex, Time>>>,
}

impl FirstRings {
    fn times(&self) -> MutexGuard<'_, BTreeMap<LogIndex, Time>> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rings(&self, alarm: LogIndex) {
        let now = self.clock.now();
        self.times().entry(alarm).or_insert(now);
    }
}

/// The time of the cluster is in whole milliseconds.
const PRECISION: Duration = Duration::from_millis(1);

/// Three nodes that take snapshots often, and have short logs.
struct Test {
    nodes: TestCluster<Alarms>,
    first_rings: FirstRings,
}

impl Test {
    async fn start(simulator: &Arc<SimRuntime>) -> Test {
        let first_rings = FirstRings { clock: Arc::new(simulator.node("clock")), times: Arc::default() };
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (10, 2);
        let rings = Some(first_rings.clone());
        let new_state = move || Alarms { state: State::default(), first_rings: rings.clone() };
        let mut nodes = TestCluster::with(simulator, config, new_state);
        nodes.start_all().await;
        Test { nodes, first_rings }
    }

    fn now(&self) -> Time {
        self.first_rings.clock.now()
    }

    async fn sleep(&self, duration: Duration) {
        self.nodes.cluster.sleep(duration).await;
    }

    /// Sets an alarm, and returns its number.
    async fn set(&self, delay: Duration) -> LogIndex {
        let leader = self.nodes.cluster.leader().await;
        let delay = delay.as_millis() as u64;
        self.nodes.cluster.node(leader).write(delay).await.expect("the alarm is set")
    }

    /// Waits until an alarm has rung. Returns the true time at which it did.
    async fn rung(&self, alarm: LogIndex) -> Time {
        loop {
            let time = self.first_rings.times().get(&alarm).copied();
            match time {
                Some(time) => return time,
                None => self.sleep(Duration::from_millis(10)).await,
            }
        }
    }

    async fn state_of(&self, node: NodeId) -> State {
        self.nodes.cluster.node(node).read(|alarms| alarms.state.clone()).await.expect("the read succeeds")
    }

    /// Returns the leader of a later term than `term`, as soon as there is one.
    async fn leader_after(&self, term: Term) -> NodeId {
        loop {
            for node in self.nodes.cluster.nodes().values() {
                let status = node.status().await;
                if status.role == Role::Leader && status.term > term {
                    return status.id;
                }
            }
            self.sleep(Duration::from_millis(1)).await;
        }
    }

    /// Replaces the leader in one of several ways. Returns how long there was no leader.
    async fn replace_leader(&mut self, random: &mut Rng) -> Duration {
        let old = self.nodes.cluster.leader().await;
        let term = self.nodes.cluster.node(old).status().await.term;
        let lost = self.now();
        match random.u32(0..5) {
            0 => {
                self.nodes.crash(old.0);
                self.leader_after(term).await;
            }
            1 => {
                let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|node| *node != old).collect();
                let network = self.nodes.cluster.network().clone();
                others.iter().for_each(|other| {
                    network.cut(old, *other);
                    network.cut(*other, old);
                });
                self.leader_after(term).await;
                let without_leader = self.now().since(lost);
                self.sleep(Duration::from_millis(random.u64(0..1000))).await;
                network.heal();
                return without_leader;
            }
            2 => {
                let node = self.nodes.cluster.node(old);
                node.transfer_leadership(None).await.expect("the leadership is transferred");
                self.leader_after(term).await;
            }
            3 => {
                let node = self.nodes.cluster.forget_node(old).expect("the node runs");
                node.shutdown().await;
                self.leader_after(term).await;
            }
            _ => {
                for node in 1..=3 {
                    self.nodes.crash(node);
                }
                self.sleep(Duration::from_millis(random.u64(0..2000))).await;
                self.restart_missing().await;
                self.leader_after(term).await;
            }
        }
        let without_leader = self.now().since(lost);
        self.sleep(Duration::from_millis(random.u64(0..1000))).await;
        self.restart_missing().await;
        without_leader
    }

    async fn restart_missing(&mut self) {
        for node in 1..=3 {
            if !self.nodes.cluster.nodes().contains_key(&NodeId(node)) {
                self.nodes.start(node).await;
            }
        }
    }
}

#[test]
fn a_deadline_passes_although_no_client_writes() {
    simulate(1, async |simulator| {
        let test = Test::start(&simulator).await;
        let before = test.now();
        let alarm = test.set(Duration::from_secs(30)).await;
        let waited = test.rung(alarm).await.since(before);
        let expected = Duration::from_secs(30);
        let range = expected - PRECISION..expected + Config::default().heartbeat_interval;
        assert!(range.contains(&waited), "{waited:?}");
    });
}

#[test]
fn a_deadline_that_has_already_passed_is_noticed_within_a_second() {
    simulate(1, async |simulator| {
        let test = Test::start(&simulator).await;
        let before = test.now();
        let alarm = test.set(Duration::ZERO).await;
        let waited = test.rung(alarm).await.since(before);
        assert!(waited < Duration::from_millis(1050), "{waited:?}");
    });
}

/// Contains entries that were never in a log.
struct Entries<M: BatchStateMachine>(VecDeque<BatchEntry<M>>);

impl<M: BatchStateMachine> BatchSource<M> for Entries<M> {
    fn next_entry(&mut self) -> Result<Option<BatchEntry<M>>, StateMachineError> {
        Ok(self.0.pop_front())
    }

    fn reply(&mut self, _: M::Output) {}

    fn records(&mut self) -> Vec<RecordChange> {
        Vec::new()
    }
}

#[test]
fn a_deadline_also_passes_at_a_command_that_only_concerns_sessions() {
    let at = |index, time| Position::new(LogId::new(Term(1), LogIndex(index))).with_time(ClusterTime(time));
    let open = SessionCommand::Open(SessionLimits::default());
    let entries = [
        (at(1, 0), Some(SessionCommand::WithoutSession(1000))),
        (at(2, 999), Some(open.clone())),
        (at(3, 1000), Some(open)),
        (at(4, 2000), None),
    ];
    let mut sessions = Sessions::new(Alarms::default());
    let applied = sessions.apply_batch(&mut Batch::new(&mut Entries(entries.into())));
    applied.expect("the entries are applied");
    assert_eq!(sessions.machine().state.rung, [(LogIndex(1), at(3, 0).id)]);
}

#[test]
fn an_idle_cluster_without_a_deadline_writes_no_entries() {
    simulate(1, async |simulator| {
        let test = Test::start(&simulator).await;
        let alarm = test.set(Duration::from_secs(3)).await;
        test.rung(alarm).await;
        let leader = test.nodes.cluster.leader().await;
        let last = async || test.nodes.cluster.node(leader).status().await.last_log_id;
        let before = last().await;
        test.sleep(Duration::from_secs(600)).await;
        assert_eq!(last().await, before);
    });
}

/// Sets an alarm that rings after a minute, and disturbs all machines after a second. Returns how long the
/// alarm takes after that.
fn ring_after(disturb: impl AsyncFnOnce(&Test, Vec<SimNode>)) -> Duration {
    let mut waited = Duration::ZERO;
    simulate(1, async |simulator| {
        let test = Test::start(&simulator).await;
        let alarm = test.set(Duration::from_secs(60)).await;
        test.sleep(Duration::from_secs(1)).await;
        let machines = (1..=3).map(|node| test.nodes.machines.machine(NodeId(node)).clone()).collect();
        disturb(&test, machines).await;
        let began = test.now();
        waited = test.rung(alarm).await.since(began);
    });
    waited
}

#[test]
fn a_suspended_cluster_ends_no_lease() {
    let waited = ring_after(async |test, machines| {
        machines.iter().for_each(SimNode::pause);
        test.sleep(Duration::from_secs(3600)).await;
        machines.iter().for_each(SimNode::resume);
    });
    assert!(waited > Duration::from_secs(58), "{waited:?}");
}

#[test]
fn a_clock_that_jumps_ends_no_lease() {
    let waited = ring_after(async |_, machines| {
        machines.iter().for_each(|machine| machine.set_clock(100, Duration::from_secs(3600)));
    });
    assert!(waited > Duration::from_secs(58), "{waited:?}");
}

#[test]
fn fast_clocks_end_a_lease_early_by_no_more_than_their_drift() {
    let drift = Config::default().clock_drift_percent_max;
    let waited = ring_after(async |_, machines| {
        machines.iter().for_each(|machine| machine.set_clock(100 + drift, Duration::ZERO));
    });
    assert!(waited > Duration::from_secs(59) * 9 / 10, "{waited:?}");
}

/// Sets alarms while the cluster loses one leader after the other. No alarm may ring early. One may ring late
/// by the time without a leader, plus a second per change of leader, plus a heartbeat interval. Returns the
/// number of changes, and by how much alarms were late in addition to the time without a leader, per change.
async fn ring_while_leaders_change(simulator: &Arc<SimRuntime>, seed: u64) -> (u32, Duration) {
    let mut random = Rng::with_seed(seed);
    let mut test = Test::start(simulator).await;
    let (mut total, mut worst) = (0, Duration::ZERO);
    for _ in 0..10 {
        let delay = Duration::from_millis(random.u64(1..6000));
        let began = test.now();
        let alarm = test.set(delay).await;
        let is_set = test.now();
        let mut changes: Vec<(Time, Duration)> = Vec::new();
        for _ in 0..random.u32(0..4) {
            test.sleep(Duration::from_millis(random.u64(0..2000))).await;
            let lost = test.now();
            changes.push((lost, test.replace_leader(&mut random).await));
        }
        let rung = test.rung(alarm).await;
        assert!(rung.since(began) > delay - PRECISION, "seed {seed}: alarm {alarm} is early");
        changes.retain(|(lost, _)| *lost < rung);
        let count = changes.len() as u32;
        let without_leader: Duration = changes.iter().map(|(_, without_leader)| *without_leader).sum();
        let late = rung.since(is_set).saturating_sub(delay).saturating_sub(without_leader);
        let late_max = Duration::from_secs(1) * count + Config::default().heartbeat_interval;
        assert!(late <= late_max, "seed {seed}: alarm {alarm} is late by {late:?} after {changes:?}");
        total += count;
        worst = worst.max(late / count.max(1));
    }
    // The last alarms may still be pending on some nodes, so compare the nodes at a quiet time.
    let last = test.set(Duration::from_secs(1)).await;
    test.rung(last).await;
    let state = test.state_of(NodeId(1)).await;
    let rung: BTreeSet<LogIndex> = state.rung.iter().map(|(alarm, _)| *alarm).collect();
    assert_eq!((rung.len(), state.rung.len()), (11, 11), "seed {seed}: each alarm has rung once");
    for node in [2, 3] {
        assert_eq!(test.state_of(NodeId(node)).await, state, "seed {seed}: node {node}");
    }
    (total, worst)
}

#[test]
fn a_deadline_passes_once_and_in_time_although_leaders_change() {
    let (mut changes, mut worst) = (0, Duration::ZERO);
    for seed in 1..=seeds(3) {
        simulate(seed, async |simulator| {
            let (count, late) = ring_while_leaders_change(&simulator, seed).await;
            (changes, worst) = (changes + count, worst.max(late));
        });
    }
    println!("{changes} changes of leader; an alarm was late by at most {worst:?} per change");
    assert!(changes > 20, "{changes}");
}
