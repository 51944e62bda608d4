//! Tests tasks that run only on the leader.

use std::{
    collections::BTreeSet,
    future::pending,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fastrand::Rng;
use raft_actor::{
    config::Config,
    error::WriteError,
    node::{Leading, Node},
    runtime::{ActixRuntime, SharedRuntime, TokioRuntime},
    state_machine::{Position, StateMachine},
    status::{Evidence, Health},
    types::{GroupId, NodeId, Role, Term},
};
use raft_actor_testkit::{Cluster, SimRuntime, seeds};

use crate::support::{TestCluster, simulate, simulate_on_one_machine};

/// Each command contains the term in which a task has written it. The state lists these terms, together with
/// the terms in which the commands entered the log.
#[derive(Default)]
struct Terms(Vec<(u64, u64)>);

impl StateMachine for Terms {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, at: Position, term: u64) -> u64 {
        self.0.push((term, at.id.term.0));
        self.0.len() as u64
    }
}

/// The nodes on which the task runs at the moment.
#[derive(Clone, Default)]
struct Running(Arc<Mutex<BTreeSet<NodeId>>>);

impl Running {
    fn nodes(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a task on this node whenever it leads. The task writes its term every 20 ms.
    fn add_to(&self, node: &Node<Terms>) {
        let (running, id) = (self.clone(), node.id());
        node.while_leading("write terms", move |leading| {
            assert!(running.nodes().insert(id), "the task runs once on node {id}");
            let guard = RunningTask { running: running.clone(), id };
            async move {
                let _guard = guard;
                loop {
                    // An error usually means that the task is about to end.
                    let _ = leading.write(leading.fence().0).await;
                    leading.sleep(Duration::from_millis(20)).await;
                }
            }
        });
    }
}

struct RunningTask {
    running: Running,
    id: NodeId,
}

impl Drop for RunningTask {
    fn drop(&mut self) {
        self.running.nodes().remove(&self.id);
    }
}

async fn started(simulator: &Arc<SimRuntime>) -> TestCluster<Terms> {
    let mut test = TestCluster::with(simulator, Config::default(), Terms::default);
    test.start_all().await;
    test
}

#[test]
fn the_leader_runs_the_task_and_after_a_change_its_successor() {
    simulate(1, async |simulator| {
        let test = started(&simulator).await;
        let running = Running::default();
        test.cluster.nodes().values().for_each(|node| running.add_to(node));
        for _ in 0..5 {
            let leader = test.cluster.leader().await;
            test.cluster.sleep(Duration::from_millis(100)).await;
            assert_eq!(*running.nodes(), BTreeSet::from([leader]));
            let node = test.cluster.node(leader);
            node.transfer_leadership(None).await.expect("the leadership is transferred");
        }
        test.cluster.shutdown().await;
        assert_eq!(*running.nodes(), BTreeSet::new());
    });
}

#[test]
fn a_task_that_a_stopped_node_has_started_is_dropped() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = Cluster::start(runtime, 1, Config::default(), Terms::default).await;
        let cluster = cluster.expect("the node starts");
        let (running, id) = (Running::default(), cluster.leader().await);
        running.add_to(cluster.node(id));
        cluster.sleep(Duration::from_millis(100)).await;
        assert_eq!(running.nodes().len(), 1);
        cluster.node(id).shutdown().await;
        cluster.sleep(Duration::from_millis(1)).await;
        assert_eq!(running.nodes().len(), 0);
        // On a node that has stopped, the task never starts.
        running.add_to(cluster.node(id));
        cluster.sleep(Duration::from_millis(1)).await;
        assert_eq!(running.nodes().len(), 0);
    });
}

/// Cuts off one leader after the other, so that tasks often run on two nodes.
async fn cut_off_leaders(simulator: &Arc<SimRuntime>, seed: u64) -> BTreeSet<u64> {
    let mut random = Rng::with_seed(seed);
    let test = started(simulator).await;
    let running = Running::default();
    test.cluster.nodes().values().for_each(|node| running.add_to(node));
    for _ in 0..10 {
        let leader = test.cluster.leader().await;
        for other in (1..=3).map(NodeId).filter(|other| *other != leader) {
            test.cluster.network().cut(leader, other);
            test.cluster.network().cut(other, leader);
        }
        test.cluster.sleep(Duration::from_millis(random.u64(100..1500))).await;
        test.cluster.network().heal();
        test.cluster.sleep(Duration::from_millis(random.u64(0..500))).await;
    }
    let terms = test.node(1).read(|terms| terms.0.clone()).await.expect("the read succeeds");
    assert!(terms.iter().all(|(written, entry)| written == entry), "seed {seed}: {terms:?}");
    test.cluster.shutdown().await;
    terms.into_iter().map(|(term, _)| term).collect()
}

#[test]
fn a_task_writes_only_in_its_own_term() {
    for seed in 1..=seeds(3) {
        simulate(seed, async |simulator| {
            let terms = cut_off_leaders(&simulator, seed).await;
            assert!(terms.len() > 3, "seed {seed}: the tasks of several leaders have written: {terms:?}");
        });
    }
}

#[test]
fn a_task_of_an_earlier_term_can_not_write_even_if_its_node_leads_again() {
    simulate(1, async |simulator| {
        let test = started(&simulator).await;
        let old: Arc<Mutex<Option<Leading<Terms>>>> = Arc::default();
        let leader = test.cluster.leader().await;
        let node = test.cluster.node(leader);
        let first = old.clone();
        node.while_leading("escape", move |leading| {
            first.lock().expect("no thread panics while it holds the lock").get_or_insert(leading);
            async {}
        });
        test.cluster.sleep(Duration::from_millis(10)).await;
        let leading = old.lock().expect("no thread panics while it holds the lock").take();
        let leading = leading.expect("the task has started");
        assert_eq!(leading.write(0).await, Ok(1));
        node.transfer_leadership(None).await.expect("the leadership is transferred");
        let next = test.cluster.leader().await;
        assert_eq!(leading.write(0).await, Err(WriteError::NotLeader { leader: Some(next) }));
        test.cluster.node(next).transfer_leadership(Some(leader)).await.expect("it is transferred back");
        assert_eq!(test.cluster.leader().await, leader);
        assert_eq!(leading.write(0).await, Err(WriteError::NotLeader { leader: Some(leader) }));
        assert_eq!(node.write(0).await, Ok(2));
    });
}

#[test]
fn a_task_that_returns_runs_again_in_the_next_term() {
    simulate(1, async |simulator| {
        let test = started(&simulator).await;
        let starts = Arc::new(AtomicU64::new(0));
        let leader = test.cluster.leader().await;
        let node = test.cluster.node(leader);
        let count = starts.clone();
        node.while_leading("count", move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            async {}
        });
        for number in 1..=3 {
            test.cluster.sleep(Duration::from_secs(1)).await;
            assert_eq!(starts.load(Ordering::Relaxed), number);
            node.transfer_leadership(None).await.expect("the leadership is transferred");
            let next = test.cluster.leader().await;
            let next = test.cluster.node(next);
            next.transfer_leadership(Some(leader)).await.expect("it is transferred back");
        }
    });
}

#[test]
fn a_task_that_panics_restarts_with_backoff_and_raises_an_alarm_until_it_runs() {
    simulate(1, async |simulator| {
        let test = started(&simulator).await;
        let (starts, node) = (Arc::new(AtomicU64::new(0)), test.cluster.node(test.cluster.leader().await));
        let count = starts.clone();
        node.while_leading("mail", move |_| {
            assert!(count.fetch_add(1, Ordering::Relaxed) >= 7, "a bug");
            pending()
        });
        let alarms = async || {
            let mut evidence = Evidence::default();
            evidence.groups.insert(GroupId(0), node.status().await);
            let health = Health::of(&[(node.id(), evidence)].into());
            Vec::from_iter(health.alarms.into_keys().map(|alarm| alarm.message))
        };
        test.cluster.sleep(Duration::from_secs(2)).await;
        assert!((4..=6).contains(&starts.load(Ordering::Relaxed)));
        assert_eq!(alarms().await, ["The task `mail` fails: panicked: a bug"]);
        test.cluster.sleep(Duration::from_secs(80)).await;
        assert_eq!((starts.load(Ordering::Relaxed), alarms().await), (8, Vec::new()));
    });
}

/// The task blocks its thread until the node has applied a write.
async fn block_and_write(runtime: SharedRuntime) {
    let cluster = Cluster::start(runtime, 1, Config::default(), Terms::default).await.unwrap();
    let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let (release, released) = std::sync::mpsc::channel();
    cluster.node(NodeId(1)).while_leading("block", move |_| {
        report.send(true).unwrap();
        report.send(released.recv_timeout(Duration::from_secs(30)).is_ok()).unwrap();
        async {}
    });
    reports.recv().await;
    assert_eq!(cluster.node(NodeId(1)).write(0).await, Ok(1));
    release.send(()).unwrap();
    assert_eq!(reports.recv().await, Some(true), "the write has not waited for the task");
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_task_that_blocks_delays_no_write() {
    block_and_write(Arc::new(ActixRuntime::new(1).unwrap())).await;
    block_and_write(Arc::new(TokioRuntime::owned(1).unwrap())).await;
    block_and_write(Arc::new(TokioRuntime::current())).await;
}

/// The task of a single node writes its term, and reads it.
async fn write_and_read(runtime: SharedRuntime) {
    let cluster = Cluster::start(runtime, 1, Config::default(), Terms::default).await;
    let cluster = cluster.expect("the node starts");
    let node = cluster.node(NodeId(1));
    let (reply, read) = tokio::sync::oneshot::channel();
    let mut reply = Some(reply);
    node.while_leading("write and read", move |leading| {
        let reply = reply.take();
        async move {
            leading.sleep(Duration::from_millis(1)).await;
            leading.write(leading.fence().0).await.expect("the write succeeds");
            let terms = leading.read(|terms| terms.0.clone()).await.expect("the read succeeds");
            reply.expect("there is one term").send(terms).expect("the test waits");
        }
    });
    let terms = read.await.expect("the task ends");
    let status = node.status().await;
    assert_eq!((status.role, terms), (Role::Leader, vec![(status.term.0, status.term.0)]));
    assert!(status.term > Term(1));
    cluster.shutdown().await;
}

#[actix::test]
async fn tasks_run_on_actix() {
    write_and_read(Arc::new(ActixRuntime::new(1).expect("the runtime starts"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_run_on_tokio() {
    write_and_read(Arc::new(TokioRuntime::current())).await;
}

#[test]
fn tasks_run_on_the_simulator() {
    simulate_on_one_machine(1, write_and_read);
}
