//! Tests the in-memory network: first with the conformance suite for transports, then its simulated faults.

mod planted_bugs;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use raft_actor::{
    message::{Envelope, Message, ReadId, ReadIndex},
    runtime::{SharedRuntime, TokioRuntime, sleep},
    transport::{Inbox, PeerLink, Transport},
    types::{GroupId, NodeId, SenderIdentity, Term},
};
use raft_actor_testkit::{
    Network, SimRuntime,
    suite::transport::{self, Collector, TransportFixture},
};

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// A test detaches a node itself.
const OMITTED: &[&str] = &["Inbox::closed"];

struct InMemory {
    runtime: SharedRuntime,
    network: Network,
}

impl InMemory {
    fn new(runtime: SharedRuntime) -> InMemory {
        let network = Network::new(runtime.clone(), 1);
        InMemory { runtime, network }
    }

    async fn check(&mut self) {
        let stranger = Network::new(self.runtime(), 2).transport(TWO);
        transport::check_strict(self, &stranger, OMITTED).await;
    }
}

#[async_trait]
impl TransportFixture for InMemory {
    fn runtime(&self) -> SharedRuntime {
        self.runtime.clone()
    }

    fn transport(&self, node: NodeId) -> Box<dyn Transport> {
        Box::new(self.network.transport(node))
    }

    async fn listen(&mut self, node: NodeId, inbox: Arc<dyn Inbox>) -> String {
        self.network.attach(node, inbox);
        Network::address(node)
    }

    async fn stop(&mut self, node: NodeId) {
        self.network.detach(node);
    }

    async fn freeze(&mut self, node: NodeId) {
        self.network.freeze(node);
    }

    fn nowhere(&self) -> String {
        "nowhere".to_owned()
    }

    fn connect_deadline(&self) -> Duration {
        Duration::from_secs(1)
    }
}

#[test]
fn the_network_passes_the_transport_suite_on_the_simulator() {
    let simulator = SimRuntime::new(1);
    let mut fixture = InMemory::new(Arc::new(simulator.node("network")));
    simulator.run_until(fixture.check());
}

#[test]
fn the_network_passes_the_transport_suite_with_delays() {
    let simulator = SimRuntime::new(2);
    let mut fixture = InMemory::new(Arc::new(simulator.node("network")));
    fixture.network.delay(Duration::from_millis(1)..=Duration::from_millis(20));
    simulator.run_until(fixture.check());
}

#[tokio::test]
async fn the_network_passes_the_transport_suite_on_tokio() {
    InMemory::new(Arc::new(TokioRuntime::current())).check().await;
}

/// Two nodes on a simulated network, and a link from the first to the second.
struct Pair {
    simulator: SimRuntime,
    network: Network,
    inbox: Arc<Collector>,
    link: Box<dyn PeerLink>,
}

fn pair(seed: u64) -> Pair {
    let simulator = SimRuntime::new(seed);
    let network = Network::new(Arc::new(simulator.node("network")), seed);
    let inbox = Collector::new();
    network.attach(TWO, inbox.clone());
    let transport = network.transport(ONE);
    let link = simulator.run_until(transport.connect(TWO, "")).expect("node 2 is attached");
    Pair { simulator, network, inbox, link }
}

impl Pair {
    fn send(&mut self, numbers: impl IntoIterator<Item = u64>) -> bool {
        let mut batch = numbers.into_iter().map(numbered).collect();
        self.simulator.run_until(self.link.send(&mut batch)).is_ok()
    }

    /// Returns the messages that have arrived, after waiting long enough for all messages in flight.
    fn arrived(&self) -> Vec<u64> {
        self.simulator.run_for(Duration::from_secs(1));
        let envelopes = self.simulator.run_until(self.inbox.take(0));
        envelopes.iter().map(number).collect()
    }

    fn reconnect(&mut self) -> bool {
        let transport = self.network.transport(ONE);
        match self.simulator.run_until(transport.connect(TWO, "")) {
            Ok(link) => self.link = link,
            Err(_) => return false,
        }
        true
    }
}

fn numbered(number: u64) -> Envelope {
    let message = Message::ReadIndex(ReadIndex { term: Term(1), id: ReadId(number) });
    Envelope { group: GroupId(0), from: ONE, to: TWO, identity: SenderIdentity::default(), message }
}

fn number(envelope: &Envelope) -> u64 {
    match envelope.message {
        Message::ReadIndex(ReadIndex { id, .. }) => id.0,
        ref other => panic!("unexpected message {other:?}"),
    }
}

#[test]
fn without_faults_a_batch_has_arrived_when_send_returns() {
    let mut pair = pair(1);
    assert!(pair.send(0..10));
    assert_eq!(pair.inbox.len(), 10);
}

#[test]
fn a_cut_loses_one_batch_and_then_breaks_the_connection() {
    let mut pair = pair(1);
    pair.network.cut(ONE, TWO);
    assert!(pair.send([1]), "the first send after a cut succeeds");
    assert!(!pair.send([2]));
    assert!(!pair.reconnect());
    pair.network.heal();
    assert!(!pair.send([3]), "a broken connection stays broken");
    assert!(pair.reconnect());
    assert!(pair.send([4]));
    assert_eq!(pair.arrived(), [4]);
}

#[test]
fn a_cut_affects_one_direction_and_a_partition_both() {
    let mut pair = pair(1);
    pair.network.cut(TWO, ONE);
    assert!(pair.send([1]));
    assert_eq!(pair.arrived(), [1]);
    pair.network.partition(TWO, ONE);
    assert!(pair.send([2]));
    assert_eq!(pair.arrived(), Vec::<u64>::new());
}

#[test]
fn a_cut_loses_the_messages_in_flight() {
    let mut pair = pair(1);
    let delay = Duration::from_millis(10);
    pair.network.delay(delay..=delay);
    assert!(pair.send([1]));
    pair.network.cut(ONE, TWO);
    assert_eq!(pair.arrived(), Vec::<u64>::new());
}

#[test]
fn delayed_messages_stay_in_order() {
    let mut pair = pair(3);
    pair.network.delay(Duration::from_millis(1)..=Duration::from_millis(50));
    for number in 0..50 {
        assert!(pair.send([number]));
    }
    assert_eq!(pair.inbox.len(), 0, "nothing arrives before its time");
    pair.network.delay(Duration::ZERO..=Duration::ZERO);
    assert!(pair.send([50]));
    assert_eq!(pair.arrived(), (0..=50).collect::<Vec<u64>>());
}

#[test]
fn a_torn_connection_delivers_the_beginning_of_its_last_batch() {
    let mut pair = pair(6);
    pair.network.tear(1.0);
    let mut arrived = BTreeSet::new();
    for _ in 0..100 {
        let sent: Vec<Envelope> = (0..3).map(numbered).collect();
        let mut batch = sent.clone();
        let outcome = pair.simulator.run_until(pair.link.send(&mut batch));
        outcome.expect_err("the connection breaks");
        assert_eq!(batch, sent);
        let numbers = pair.arrived();
        assert!(numbers.iter().copied().eq(0..numbers.len() as u64), "{numbers:?}");
        arrived.insert(numbers.len());
        assert!(pair.reconnect());
    }
    assert!(arrived.into_iter().eq(0..=3), "every case occurs: 0, 1, 2 or all 3 messages arrive");
}

#[test]
fn a_frozen_node_receives_the_rest_of_a_batch_when_it_reads_again() {
    for seed in 1..=20 {
        let mut pair = pair(seed);
        pair.network.freeze(TWO);
        let clock = pair.simulator.node("clock");
        let mut batch: Vec<Envelope> = (0..3).map(numbered).collect();
        let network = pair.network.clone();
        let thaw = async {
            sleep(&clock, Duration::from_millis(500)).await;
            network.thaw(TWO);
        };
        let both = futures_util::future::join(pair.link.send(&mut batch), thaw);
        pair.simulator.run_until(both).0.expect("the node reads again in time");
        assert_eq!((batch, pair.arrived()), (vec![], vec![0, 1, 2]));
        assert!(pair.send([3]), "the connection still works");
    }
}

#[test]
fn messages_are_lost_duplicated_and_reordered_as_configured() {
    let mut lossy = pair(4);
    lossy.network.loss(0.5);
    assert!(lossy.send(0..1000));
    let left = lossy.arrived();
    assert!((400..600).contains(&left.len()), "about half of 1,000 messages arrive: {}", left.len());
    assert!(left.is_sorted(), "the messages are in order");

    let mut doubling = pair(5);
    doubling.network.duplicate(0.5);
    assert!(doubling.send(0..1000));
    let mut all = doubling.arrived();
    assert!(
        (1400..1600).contains(&all.len()),
        "about half of 1,000 messages arrive twice: {} in total",
        all.len()
    );
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), 1000, "no message is missing");

    let mut shuffling = pair(6);
    shuffling.network.reorder(0.1);
    for number in 0..1000 {
        assert!(shuffling.send([number]));
    }
    let mut all = shuffling.arrived();
    assert!(!all.is_sorted());
    all.sort_unstable();
    assert_eq!(all, (0..1000).collect::<Vec<u64>>(), "each message arrives once");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = |seed| {
        let mut pair = pair(seed);
        pair.network.delay(Duration::from_millis(1)..=Duration::from_millis(5));
        pair.network.loss(0.1);
        pair.network.duplicate(0.1);
        pair.network.reorder(0.1);
        for number in 0..200 {
            assert!(pair.send([number]));
            pair.simulator.run_until(async {
                sleep(&pair.simulator.node("clock"), Duration::from_micros(100)).await;
            });
        }
        (pair.arrived(), pair.simulator.trace_hash())
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).0, run(8).0);
}
