//! Election timeouts come only from the election timer. The tests hold actors back, as a busy thread would.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex},
    task::{Poll, Waker},
    time::Duration,
};

use raft_actor::{
    Config, NodeId, Role, Unsupported,
    core::{Effect, Input, Raft},
    observer::{Observer, Step},
    runtime::{
        ActixRuntime, Affinity, BlockingWork, BoxFuture, Runtime, SharedRuntime, Timer, TokioRuntime, timeout,
    },
    types::Time,
};
use raft_actor_testkit::Cluster;

use crate::support::{Sum, simulate_on_one_machine};

/// Several election timeouts.
const LONG: Duration = Duration::from_secs(2);

/// The runtime and the observer of one node. It can hold one actor.
struct Probe {
    runtime: SharedRuntime,
    actor: &'static str,
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Default)]
struct State {
    is_held: bool,
    waker: Option<Waker>,
    polls: usize,
    has_ended: bool,
    ticks: usize,
    role_changes: usize,
}

impl Probe {
    fn hold(&self, is_held: bool) {
        self.state.lock().unwrap().is_held = is_held;
        self.state().waker.into_iter().for_each(Waker::wake);
    }

    fn state(&self) -> State {
        self.state.lock().unwrap().clone()
    }
}

impl Runtime for Probe {
    fn spawn(&self, name: &'static str, place: Affinity, mut task: BoxFuture<'static, ()>) {
        let state = if name == self.actor { self.state.clone() } else { Arc::default() };
        let gated = poll_fn(move |context| {
            let mut gate = state.lock().unwrap();
            gate.waker = Some(context.waker().clone());
            if gate.is_held {
                return Poll::Pending;
            }
            gate.polls += 1;
            drop(gate);
            task.as_mut().poll(context).map(|()| state.lock().unwrap().has_ended = true)
        });
        self.runtime.spawn(name, place, Box::pin(gated));
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        self.runtime.blocking(name, work)
    }

    fn now(&self) -> Time {
        self.runtime.now()
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.runtime.timer()
    }

    fn random(&self) -> u64 {
        self.runtime.random()
    }

    fn coalesce(&self) -> bool {
        self.runtime.coalesce()
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}

impl Observer for Probe {
    fn started(&self, _: Time, _: &Raft) {}

    fn stepped(&self, step: Step<'_>) {
        let mut state = self.state.lock().unwrap();
        state.ticks += usize::from(step.inputs.contains(&Input::Tick));
        state.role_changes +=
            step.effects.iter().filter(|it| matches!(it, Effect::RoleChanged { .. })).count();
    }
}

/// Starts three nodes, and holds this actor on each.
async fn held(runtime: &SharedRuntime, actor: &'static str) -> (Cluster<Sum>, [Arc<Probe>; 3]) {
    let probes = [(); 3].map(|()| Arc::new(Probe { runtime: runtime.clone(), actor, state: Arc::default() }));
    let mut cluster = Cluster::new(runtime.clone(), 3, Config::default(), Sum::default);
    let observers = probes.clone();
    cluster.observe(move |id| observers[id.0 as usize - 1].clone());
    for (id, probe) in (1..).zip(&probes) {
        probe.hold(true);
        cluster.start_node(NodeId(id), probe.clone()).await.unwrap();
    }
    (cluster, probes)
}

/// Returns a running cluster, one of its followers, and the follower's probe.
async fn follower(runtime: &SharedRuntime, actor: &'static str) -> (Cluster<Sum>, NodeId, Arc<Probe>) {
    let (cluster, probes) = held(runtime, actor).await;
    probes.iter().for_each(|probe| probe.hold(false));
    cluster.sleep(LONG).await;
    let place = cluster.leader().await.0 % 3;
    (cluster, NodeId(place + 1), probes[place as usize].clone())
}

async fn no_timeout_fires_while_the_timer_is_held(runtime: SharedRuntime) {
    let (cluster, probes) = held(&runtime, "election timer").await;
    cluster.sleep(LONG).await;
    for (node, probe) in cluster.nodes().values().zip(&probes) {
        // This request steps the core after its deadline.
        assert!(node.transfer_leadership(None).await.is_err());
        assert_eq!(node.status().await.election_in, Some(Duration::ZERO));
        assert_eq!(probe.state().role_changes, 0);
    }
    probes[1].hold(false);
    assert_eq!(timeout(&runtime, 30 * LONG, cluster.leader()).await, Some(NodeId(2)));
    cluster.shutdown().await;
}

#[actix::test]
async fn a_held_timer_prevents_elections_on_actix() {
    no_timeout_fires_while_the_timer_is_held(Arc::new(ActixRuntime::new(1).unwrap())).await;
}

#[tokio::test]
async fn a_held_timer_prevents_elections_on_tokio() {
    no_timeout_fires_while_the_timer_is_held(Arc::new(TokioRuntime::owned(2).unwrap())).await;
}

#[test]
fn a_held_timer_prevents_elections_in_the_simulator() {
    simulate_on_one_machine(1, no_timeout_fires_while_the_timer_is_held);
}

/// A held timer fires after newer heartbeats. A held consensus actor receives the timeout among them.
#[test]
fn a_late_timeout_is_ignored_and_the_next_one_counts() {
    for (actor, ticks) in [("election timer", 0), ("consensus", 1)] {
        simulate_on_one_machine(2, async |runtime| {
            let (cluster, id, probe) = follower(&runtime, actor).await;
            let before = probe.state();
            for is_held in [true, false] {
                probe.hold(is_held);
                cluster.sleep(LONG).await;
            }
            let after = probe.state();
            assert_eq!(
                (after.role_changes, after.ticks),
                (before.role_changes, before.ticks + ticks),
                "{actor}"
            );

            cluster.network().cut(cluster.leader().await, id);
            cluster.sleep(Config::default().election_timeout_max).await;
            assert_eq!(cluster.node(id).status().await.role, Role::PreCandidate, "{actor}");
        });
    }
}

#[test]
fn the_timer_sleeps_through_messages_from_the_leader_and_ends_with_its_node() {
    simulate_on_one_machine(3, async |runtime| {
        let (cluster, id, probe) = follower(&runtime, "election timer").await;
        let before = probe.state().polls;
        for _ in 0..500 {
            cluster.node(id).write(1).await.unwrap();
            cluster.sleep(Duration::from_millis(1)).await;
        }
        let polls = probe.state().polls - before;
        assert!((1..50).contains(&polls), "{polls}");
        cluster.node(id).shutdown().await;
        cluster.sleep(LONG).await;
        assert!(probe.state().has_ended);
    });
}
