//! `/readyz` during a slow command.

use std::{sync::Barrier, thread};

use raft_service::{Position, Queries, Service, StateMachine};
use serde::{Deserialize, Serialize};

use crate::support::{connect, exchange, settings};

/// A command meets the test here when it begins, and again before it ends.
static GATE: Barrier = Barrier::new(2);

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Gated(u64);

impl StateMachine for Gated {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {
        GATE.wait();
        GATE.wait();
    }
}

impl Queries for Gated {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stays_ready_during_a_command_below_the_request_timeout() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[]);
    let address = settings.address.clone();
    let raft = Service::builder(Gated::default()).settings(settings).start().await.unwrap();
    tokio::spawn(raft.clone().serve(|_| ()));
    let writer = raft.clone();
    let write = tokio::spawn(async move { writer.write(()).await });

    GATE.wait();
    // If each probe waited for all earlier ones, the command would count as a hang before the last.
    let statuses = thread::scope(|scope| {
        let probe = || exchange(connect(&address), "GET /readyz", &[], "").status;
        Vec::from_iter((0..70).map(|_| scope.spawn(probe)))
            .into_iter()
            .map(|it| it.join())
            .collect::<Vec<_>>()
    });
    GATE.wait();
    assert!(statuses.iter().all(|it| matches!(it, Ok(200))), "{statuses:?}");
    write.await.unwrap().unwrap();
    raft.node().shutdown().await;
}
