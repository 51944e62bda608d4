//! Plants one bug at a time in the in-memory network. The suite must reject each, and state the broken rule.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    internal::panic_message,
    message::{Envelope, Message},
    runtime::SharedRuntime,
    status::Evidence,
    transport::{Inbox, PeerLink, Transport, TransportError},
    types::{GroupId, NodeId, Unsupported},
};
use raft_actor_testkit::{
    Network, SimRuntime,
    suite::transport::{TransportFixture, check_strict},
};

use super::{InMemory, OMITTED, TWO};

struct Planted<T>(T, &'static str);

#[async_trait]
impl Transport for Planted<Box<dyn Transport>> {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        Ok(Box::new(Planted(self.0.connect(peer, address).await?, self.1)))
    }

    async fn evidence(&self, peer: NodeId, address: &str) -> Result<Evidence, TransportError> {
        let mut evidence = self.0.evidence(peer, address).await?;
        evidence.layout.take_if(|_| self.1 == "drops the layout");
        Ok(evidence)
    }
}

#[async_trait]
impl PeerLink for Planted<Box<dyn PeerLink>> {
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError> {
        for envelope in batch.iter_mut() {
            match (self.1, &mut envelope.message) {
                ("drops the identity", _) => envelope.identity.genesis = 0,
                ("drops extensions", Message::Extension(extensions)) => *extensions = Default::default(),
                _ => {}
            }
        }
        self.0.send(batch).await
    }

    fn poll_closed(&mut self, task: &mut Context<'_>) -> Poll<TransportError> {
        let waker = if self.1 == "wakes nobody" { Waker::noop() } else { task.waker() };
        self.0.poll_closed(&mut Context::from_waker(waker))
    }

    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Ok(self.0.disk()?.filter(|_| self.1 != "drops the disk"))
    }
}

#[async_trait]
impl TransportFixture for Planted<InMemory> {
    fn runtime(&self) -> SharedRuntime {
        self.0.runtime()
    }

    fn transport(&self, node: NodeId) -> Box<dyn Transport> {
        Box::new(Planted(self.0.transport(node), self.1))
    }

    async fn listen(&mut self, node: NodeId, inbox: Arc<dyn Inbox>) -> String {
        self.0.listen(node, inbox).await
    }

    async fn stop(&mut self, node: NodeId) {
        self.0.stop(node).await;
    }

    async fn freeze(&mut self, node: NodeId) {
        self.0.freeze(node).await;
    }

    fn nowhere(&self) -> String {
        self.0.nowhere()
    }

    fn connect_deadline(&self) -> Duration {
        self.0.connect_deadline()
    }
}

#[test]
fn the_suite_finds_lost_fields_and_methods_and_a_missing_cluster_check() {
    for (bug, rule) in [
        ("drops the identity", "every field of an envelope arrives"),
        ("drops extensions", "every field of an envelope arrives"),
        ("drops the layout", "`Transport::evidence` returns every field"),
        ("drops the disk", "`PeerLink::disk`, needed for"),
        ("wakes nobody", "`poll_closed` wakes its task"),
        ("accepts any cluster", "`connect` fails if the other side belongs to another cluster"),
        ("never closes", "when `Inbox::closed` returns"),
    ] {
        let simulator = SimRuntime::new(1);
        let mut fixture = Planted(InMemory::new(Arc::new(simulator.node("network"))), bug);
        let other = Network::new(fixture.runtime(), 2);
        let stranger = if bug == "accepts any cluster" { &fixture.0.network } else { &other }.transport(TWO);
        let omitted = if bug == "never closes" { &[] } else { OMITTED };
        let run = || simulator.run_until(check_strict(&mut fixture, &stranger, omitted));
        let panic = catch_unwind(AssertUnwindSafe(run)).expect_err(bug);
        assert!(panic_message(&*panic).contains(rule), "{bug}: {}", panic_message(&*panic));
    }
}
