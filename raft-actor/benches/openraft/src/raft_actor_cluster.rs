//! The raft-actor cluster: three nodes and their clients on one thread, with in-memory logs and the test
//! kit's network.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
};

use bytes::Bytes;
use raft_actor::{
    config::Config,
    entry::SnapshotView,
    node::Node,
    runtime::{Affinity, SharedRuntime, actix::ActixRuntime, tokio::TokioRuntime},
    state_machine::{Position, StateMachine, StateMachineError},
    types::GroupId,
};
use raft_actor_testkit::cluster::Cluster;

use crate::workload::{ClientResult, Phase, Plan, RunError, Sample, verify};

const NODES: u64 = 3;

/// The runtime of the nodes and clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    /// The default runtime, with one arbiter.
    Actix,
    /// A tokio runtime with one thread.
    Tokio,
    /// The default runtime, with one arbiter. The state machines run on worker threads.
    ActixAndWorkers,
}

/// A state machine that only counts commands. The count is used to verify the run.
struct Empty {
    applied: Arc<AtomicU64>,
}

impl StateMachine for Empty {
    type Command = Bytes;
    type Output = ();

    /// Commands are already bytes, as in the openraft benchmark.
    fn encode_command(command: &Bytes) -> Result<Bytes, StateMachineError> {
        Ok(command.clone())
    }

    fn decode_command(bytes: &Bytes) -> Result<Bytes, StateMachineError> {
        Ok(bytes.clone())
    }

    fn apply(&mut self, _: Position, _: Bytes) {
        // There is only one writer, so use a load and a store. They are faster than an atomic addition.
        self.applied.store(self.applied.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let applied = self.applied.load(Ordering::Relaxed);
        Some(Box::new(move |writer| writer.write_all(&applied.to_le_bytes())))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut applied = [0; 8];
        reader.read_exact(&mut applied)?;
        self.applied.store(u64::from_le_bytes(applied), Ordering::Relaxed);
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// Uses the same snapshot settings as the openraft benchmark: the interval, and the number of log entries to
/// keep.
fn config(setup: Setup) -> Config {
    let mut config = Config::default();
    config.apply_inline = setup != Setup::ActixAndWorkers;
    config.snapshot_entries = 5000;
    config.trailing_entries = 1000;
    config
}

/// Starts a cluster, runs the benchmark on it, verifies the result, and stops the cluster.
pub(crate) fn run(setup: Setup, plan: Plan) -> Result<Sample, RunError> {
    let runtime = start(setup).map_err(|error| format!("cannot start the runtime: {error}"))?;
    let here = Affinity::Group(GroupId::default());
    let counts = Arc::new(<[AtomicU64; NODES as usize]>::default().map(Arc::new));

    let cluster = wait_for(&runtime, {
        let (runtime, counts) = (runtime.clone(), counts.clone());
        let next = AtomicU64::new(0);
        async move {
            let state = move || {
                let number = next.fetch_add(1, Ordering::Relaxed) % NODES;
                Empty { applied: counts[number as usize].clone() }
            };
            let cluster = Cluster::start(runtime, NODES, config(setup), state).await;
            let cluster = cluster.map_err(|error| format!("cannot start the cluster: {error}"))?;
            let leader = cluster.leader().await;
            Ok::<_, String>((cluster, leader))
        }
    })??;
    let (cluster, leader) = cluster;

    let phase = Arc::new(Phase::default());
    let (sender, results) = mpsc::channel();
    // Create the clients in a task on the runtime, like an application. Then their memory is allocated on the
    // thread that runs them.
    wait_for(&runtime, {
        let (runtime, leader, phase) = (runtime.clone(), cluster.node(leader).clone(), phase.clone());
        async move {
            for _ in 0..plan.clients {
                let client = client(leader.clone(), plan, phase.clone(), sender.clone());
                runtime.spawn("client", here, Box::pin(client));
            }
        }
    })?;
    let sample = phase.time(plan, &results)?;
    verify(sample.acknowledged, || counts.iter().map(|count| count.load(Ordering::Relaxed)).collect())?;
    wait_for(&runtime, cluster.shutdown())?;
    Ok(sample)
}

fn start(setup: Setup) -> io::Result<SharedRuntime> {
    Ok(match setup {
        Setup::Actix | Setup::ActixAndWorkers => Arc::new(ActixRuntime::new(1)?),
        Setup::Tokio => Arc::new(TokioRuntime::owned(1)?),
    })
}

async fn client(leader: Node<Empty>, plan: Plan, phase: Arc<Phase>, results: mpsc::Sender<ClientResult>) {
    let mut result = ClientResult::default();
    loop {
        if let Err(error) = leader.write(plan.command()).await {
            result.failure = Some(error.to_string());
            break;
        }
        if !phase.acknowledged(&mut result) {
            break;
        }
    }
    // If the run has already failed, the receiver is gone.
    let _ = results.send(result);
}

/// Runs `task` on the runtime and blocks until it is done.
fn wait_for<T: Send + 'static>(
    runtime: &SharedRuntime,
    task: impl Future<Output = T> + Send + 'static,
) -> Result<T, String> {
    let (sender, result) = mpsc::channel();
    let task = async move {
        // The receiver is gone only if the process is about to end.
        let _ = sender.send(task.await);
    };
    runtime.spawn("bench", Affinity::Group(GroupId::default()), Box::pin(task));
    result.recv().map_err(|_| "the runtime has stopped before the benchmark's task was done".to_owned())
}
