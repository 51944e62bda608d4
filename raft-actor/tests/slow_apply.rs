//! Tests that a slow state machine does not block the node's other actors: the node still sends and answers
//! heartbeats, and there is no election.

use std::{
    collections::BTreeMap,
    io,
    ops::Deref,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use futures_util::future::join_all;
use raft_actor::{
    config::Config,
    core::{Effect, Raft},
    entry::SnapshotView,
    message::Message,
    observer::{Observer, Step},
    runtime::{ActixRuntime, SharedRuntime, TokioRuntime},
    state_machine::{Position, StateMachine, StateMachineError},
    types::{NodeId, Time},
};
use raft_actor_testkit::{Cluster, SimRuntime, seeds};

use crate::support::{Sum, TestCluster, simulate};

/// Longer than the longest election timeout.
const BLOCKED: Duration = Duration::from_secs(3);

/// A state machine that blocks its thread. The commands contain the time in milliseconds. Each restore takes
/// [`BLOCKED`].
#[derive(Default)]
struct Blocking {
    /// The number of restores that have begun, on all nodes together.
    restores: Arc<AtomicU64>,
}

impl StateMachine for Blocking {
    type Command = u64;
    type Output = ();

    fn apply(&mut self, _: Position, milliseconds: u64) {
        thread::sleep(Duration::from_millis(milliseconds));
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        Some(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.restores.fetch_add(1, Ordering::SeqCst);
        thread::sleep(BLOCKED);
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// Takes a snapshot after every ten entries, so that a node that was away needs one.
fn config() -> Config {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (10, 0);
    config.request_timeout = BLOCKED * 10;
    config
}

/// Three nodes. Each has a thread of its own, as in separate processes.
struct Nodes {
    cluster: Cluster<Blocking>,
    restores: Arc<AtomicU64>,
    new_runtime: fn() -> SharedRuntime,
    leader: NodeId,
    followers: Vec<NodeId>,
}

impl Deref for Nodes {
    type Target = Cluster<Blocking>;

    fn deref(&self) -> &Cluster<Blocking> {
        &self.cluster
    }
}

impl Nodes {
    async fn start(new_runtime: fn() -> SharedRuntime) -> Nodes {
        let restores = Arc::<AtomicU64>::default();
        let counter = restores.clone();
        let new_state = move || Blocking { restores: counter.clone() };
        // A busy machine must not cause an election.
        let mut config = config();
        (config.election_timeout_min, config.election_timeout_max) = (BLOCKED / 2, BLOCKED * 2 / 3);
        let mut cluster = Cluster::new(Arc::new(TokioRuntime::current()), 3, config, new_state);
        for id in (1..=3).map(NodeId) {
            cluster.start_node(id, new_runtime()).await.expect("the node starts");
        }
        let leader = cluster.leader().await;
        cluster.node(leader).write(0).await.expect("the write succeeds");
        let followers = (1..=3).map(NodeId).filter(|id| *id != leader).collect();
        Nodes { cluster, restores, new_runtime, leader, followers }
    }

    async fn stop(&mut self, id: NodeId) {
        self.cluster.forget_node(id).expect("the node runs").shutdown().await;
    }
}

/// Runs a test on actix and on tokio at the same time. The leader must not change.
async fn check_leader(test: impl AsyncFn(&mut Nodes)) {
    let runtimes: [fn() -> SharedRuntime; 2] = [
        || Arc::new(ActixRuntime::new(1).expect("the runtime starts")),
        || Arc::new(TokioRuntime::owned(1).expect("the runtime starts")),
    ];
    join_all(runtimes.map(async |new_runtime| {
        let mut nodes = Nodes::start(new_runtime).await;
        let term = nodes.node(nodes.leader).status().await.term;
        test(&mut nodes).await;
        let after = nodes.node(nodes.leader).status().await;
        assert_eq!((after.leader, after.term), (Some(nodes.leader), term), "there was no election");
        nodes.cluster.shutdown().await;
    }))
    .await;
}

#[tokio::test]
async fn a_slow_command_causes_no_election() {
    check_leader(async |nodes| {
        let leader = nodes.node(nodes.leader);
        leader.write(BLOCKED.as_millis() as u64).await.expect("the write succeeds");
    })
    .await;
}

#[tokio::test]
async fn many_commands_that_are_slow_together_cause_no_election() {
    check_leader(async |nodes| {
        let writes = join_all((0..500).map(|_| nodes.node(nodes.leader).write(6))).await;
        assert!(writes.iter().all(Result::is_ok), "{:?}", writes.iter().find(|outcome| outcome.is_err()));
    })
    .await;
}

#[tokio::test]
async fn a_slow_read_causes_no_election() {
    check_leader(async |nodes| {
        let leader = nodes.node(nodes.leader);
        leader.read(|_| thread::sleep(BLOCKED)).await.expect("the read succeeds");
    })
    .await;
}

/// The leader needs the heartbeats of the node that restores a snapshot, because the third node is gone.
#[tokio::test]
async fn a_slow_restore_causes_no_election() {
    check_leader(async |nodes| {
        let [restoring, other] = nodes.followers[..] else { panic!("there are two followers") };
        nodes.stop(restoring).await;
        for _ in 0..30 {
            nodes.node(nodes.leader).write(0).await.expect("the write succeeds");
        }
        let at_start = nodes.restores.load(Ordering::SeqCst);
        let runtime = (nodes.new_runtime)();
        nodes.cluster.start_node(restoring, runtime).await.expect("the node starts again");
        let own = nodes.restores.load(Ordering::SeqCst) - at_start;
        while nodes.restores.load(Ordering::SeqCst) == at_start + own {
            nodes.sleep(Duration::from_millis(1)).await;
        }
        nodes.stop(other).await;
        nodes.node(nodes.leader).write(0).await.expect("the write succeeds");
    })
    .await;
}

/// Measures the longest time between two messages with which a leader keeps its leadership.
#[derive(Default)]
struct Heartbeats {
    /// When each peer last got such a message.
    last: Mutex<BTreeMap<NodeId, Time>>,
    longest_gap: AtomicU64,
}

impl Observer for Heartbeats {
    fn started(&self, _: Time, _: &Raft) {}

    fn stepped(&self, step: Step<'_>) {
        let mut last = self.last.lock().expect("no thread panics while it holds the lock");
        for effect in step.effects {
            if let Effect::Send { to, message: Message::AppendEntries(_) } = effect
                && let Some(before) = last.insert(*to, step.now)
            {
                self.longest_gap.fetch_max(step.now.since(before).as_nanos() as u64, Ordering::Relaxed);
            }
        }
    }
}

/// Starts three nodes on simulated machines whose state machines take three seconds for everything.
async fn slow_machines(simulator: &Arc<SimRuntime>, heartbeats: Arc<Heartbeats>) -> TestCluster {
    let mut test = TestCluster::with(simulator, config(), Sum::default);
    test.cluster.observe(move |_| heartbeats.clone());
    test.start_all().await;
    let work_time = Duration::from_secs(3);
    (1..=3).for_each(|node| test.machines.machine(NodeId(node)).set_work_time(work_time..=work_time));
    test
}

#[test]
fn a_state_machine_that_needs_seconds_delays_no_heartbeat() {
    const WRITES: u64 = 12;
    for seed in 0..seeds(2) {
        simulate(seed, async |simulator| {
            let heartbeats = Arc::<Heartbeats>::default();
            let mut test = slow_machines(&simulator, heartbeats.clone()).await;
            let leader = test.cluster.leader().await;
            let term = test.cluster.node(leader).status().await.term;
            let away = NodeId(leader.0 % 3 + 1);
            test.crash(away.0);
            for sum in 1..=WRITES {
                assert_eq!(test.cluster.node(leader).write(1).await, Ok(sum));
            }
            // The node needs a snapshot, which it restores for three seconds.
            let machine = test.machines.machine(away).clone();
            test.cluster.start_node(away, Arc::new(machine)).await.expect("the node starts again");
            let has_all = test.cluster.node(away).wait_for(|sum| (sum.0 == WRITES).then_some(()));
            assert_eq!(has_all.await, Ok(()), "seed {seed}");
            assert!(test.cluster.snapshots(away).received() > 0, "seed {seed}: the node gets a snapshot");
            assert_eq!(test.cluster.leader().await, leader, "seed {seed}");
            assert_eq!(test.cluster.node(leader).status().await.term, term, "seed {seed}");
            let gap = Duration::from_nanos(heartbeats.longest_gap.load(Ordering::Relaxed));
            let idle_interval = config().election_timeout_min / 3;
            assert!(gap <= 2 * idle_interval, "seed {seed}: no heartbeat for {gap:?}");
        });
    }
}

#[test]
fn a_thousand_groups_share_one_worker_thread() {
    let mut tokio = tokio::runtime::Builder::new_current_thread();
    let tokio = tokio.enable_all().max_blocking_threads(1).build().expect("the runtime starts");
    tokio.block_on(async {
        let runtime: SharedRuntime = Arc::new(TokioRuntime::current());
        // This runs in real time. With the default timeouts, the timers of all groups keep one thread busy,
        // and a write can time out on a slow machine.
        let mut config = Config::default();
        (config.election_timeout_min, config.election_timeout_max) =
            (Duration::from_secs(3), Duration::from_secs(4));
        config.request_timeout = Duration::from_secs(300);
        let start = || Cluster::start(runtime.clone(), 1, config.clone(), Sum::default);
        let groups = join_all((0..1000).map(|_| start())).await;
        let groups: Vec<Cluster<Sum>> = groups.into_iter().map(|group| group.expect("it starts")).collect();
        // If an idle group held the thread, the next group could not apply its write.
        for group in &groups {
            group.leader().await;
            assert_eq!(group.node(NodeId(1)).write(1).await.expect("the group works"), 1);
        }
        join_all(groups.into_iter().map(Cluster::shutdown)).await;
    });
}
