//! The builder and the methods of the handle.

use std::{fs, sync::Arc};

use raft_actor_testkit::{MemoryLog, MemorySnapshots, Network};
use raft_service::{
    BatchStateMachine, Consistency, CustomService, Done, ErrorKind, Service, StateMachineError,
    raft_actor::{Batch, NodeId, ShutdownOutcome, TokioRuntime},
};
use tokio::{sync::mpsc, time::timeout};

use crate::support::{Counters, Single, TIMEOUT, add, settings};

#[tokio::test]
async fn the_state_survives_a_restart_in_a_snapshot_and_in_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[("trailing_entries", "0")]);
    let start =
        async || Service::builder(Counters::default()).settings(settings.clone()).start().await.unwrap();
    let raft = start().await;
    assert_eq!(raft.write(add("a", 40)).await.unwrap(), 40);
    let snapshot = raft.node().snapshot().await.unwrap();
    assert_eq!(raft.write(add("a", 2)).await.unwrap(), 42);
    assert_eq!(raft.node().shutdown().await, ShutdownOutcome::Clean);
    let error = raft.write(add("a", 1)).await.unwrap_err();
    assert_eq!((error.kind(), error.done()), (ErrorKind::Unavailable, Done::No));
    assert_eq!(raft.read(|_| ()).await.unwrap_err().done(), Done::Maybe);

    crate::support::undo_last_snapshots(directory.path());
    let raft = start().await;
    assert_eq!(raft.read(|counters| counters.0["a"]).await.unwrap(), 42);
    assert_eq!(raft.node().status().await.snapshot, Some(snapshot));
    raft.node().shutdown().await;
}

#[tokio::test]
async fn a_leader_task_and_a_waiting_reader_see_the_state_itself() {
    let node = Single::start(&[]).await;
    let (report, mut reports) = mpsc::unbounded_channel();
    node.raft.while_leading("double", move |leading| {
        let report = report.clone();
        async move {
            let first = leading.write(add("a", 21)).await.unwrap();
            let seen = leading.read(|counters| counters.0["a"]).await.unwrap();
            leading.sleep(std::time::Duration::from_millis(1)).await;
            leading.write(add("a", seen)).await.unwrap();
            report.send((first, leading.fence())).unwrap();
        }
    });
    let doubled = node.raft.wait_for(|counters| counters.0.get("a").copied().filter(|count| *count > 21));
    assert_eq!(timeout(TIMEOUT, doubled).await.unwrap().unwrap(), 42);
    assert_eq!(reports.recv().await, Some((21, node.raft.node().status().await.term)));
    assert_eq!(node.raft.read_with(Consistency::Local, |counters| counters.0["a"]).await.unwrap(), 42);
}

/// Implements neither `StateMachine` nor `Serialize`.
struct Sum(u64);

impl BatchStateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply_batch(&mut self, batch: &mut Batch<'_, Sum>) -> Result<(), StateMachineError> {
        while let Some((_, amount)) = batch.next()? {
            self.0 += amount;
            batch.reply(self.0);
        }
        Ok(())
    }
}

#[tokio::test]
async fn the_state_machine_storage_transport_and_runtime_are_replaceable() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Arc::new(TokioRuntime::current());
    let network = Network::new(runtime.clone(), 1);
    let ids = [NodeId(1), NodeId(2)];
    let mut services: Vec<CustomService<Sum>> = Vec::new();
    for id in ids {
        // A busy machine must not cause an election, which would fail the write.
        let timeouts = [("election_timeout_min_ms", "1500"), ("election_timeout_max_ms", "2500")];
        let mut settings = settings(directory.path(), &timeouts);
        (settings.node_id, settings.members) = (id, ids.map(|id| (id, Network::address(id))).into());
        let builder = Service::custom(Sum(0)).settings(settings).runtime(runtime.clone());
        let builder = builder.storage(MemoryLog::new()).snapshots(MemorySnapshots::new());
        let raft = builder.transport(network.transport(id)).start().await.unwrap();
        network.attach(id, raft.node().inbox());
        services.push(raft);
    }
    assert_eq!(services[0].write(42).await.unwrap(), 42);
    let this_thread = std::thread::current().id();
    let (report, mut threads) = mpsc::unbounded_channel();
    for raft in &services {
        assert_eq!(raft.read(|sum| sum.0).await.unwrap(), 42);
        let report = report.clone();
        // The task runs apart, but what it spawns runs on the runtime of the node.
        raft.while_leading("thread", move |_| {
            let report = report.clone();
            tokio::spawn(async move { report.send(std::thread::current().id()).unwrap() });
            async {}
        });
    }
    assert_eq!(threads.recv().await, Some(this_thread));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn the_builder_refuses_to_start_a_witness() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[("witness", "true"), ("witnesses", "1")]);
    let error = Service::builder(Counters::default()).settings(settings).start().await.unwrap_err();
    assert!(error.to_string().contains("call `serve_witness`"), "{error}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}
