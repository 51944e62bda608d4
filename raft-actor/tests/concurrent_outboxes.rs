//! An outbox that delivers several events at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raft_actor::{
    Config, FeedEvent, NamedOutbox, Node, NodeId, Outbox, Position, RetryAfter, Sessions, StateMachine,
    node::AnyNode,
    outbox,
    runtime::{SharedRuntime, sleep},
    sessions::SessionCommand,
};
use raft_actor_testkit::{Cluster, seeds};

use crate::support::{simulate, simulate_on_one_machine};

const CONCURRENCY: usize = 128;
const SECOND: Duration = Duration::from_secs(1);

/// A command is a range of events.
struct Shop(Outbox<u32>);

impl StateMachine for Shop {
    type Command = Range<u32>;
    type Output = ();
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("hooks" => 0)];

    fn apply(&mut self, at: Position, events: Range<u32>) {
        events.for_each(|event| _ = self.0.push(at, event).unwrap());
    }
}

type ShopNode = Node<Sessions<Shop>>;

fn shop() -> Sessions<Shop> {
    Sessions::new(Shop(Outbox::new(60_000)))
}

#[derive(Default)]
struct Record {
    /// How often each event was sent.
    requests: BTreeMap<u32, usize>,
    accepted: BTreeSet<u32>,
    refused: Range<u32>,
    hanging: Option<u32>,
    running: usize,
    running_max: usize,
}

/// Responds after the milliseconds that `latency` returns for an event.
#[derive(Clone)]
struct Receiver {
    runtime: SharedRuntime,
    latency: fn(u32) -> u32,
    record: Arc<Mutex<Record>>,
}

impl Receiver {
    fn new(runtime: SharedRuntime, latency: fn(u32) -> u32) -> Receiver {
        Receiver { runtime, latency, record: Arc::default() }
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    fn requests(&self) -> usize {
        self.record().requests.values().sum()
    }

    fn attach(&self, node: &ShopNode, concurrency: usize) {
        let receiver = self.clone();
        node.deliver_outbox_concurrently("hooks", concurrency, move |event: FeedEvent<u32>| {
            let receiver = receiver.clone();
            async move { receiver.accepts(event.value).await.then_some(()).ok_or("status 500".into()) }
        });
    }

    async fn accepts(&self, event: u32) -> bool {
        let hangs = {
            let mut record = self.record();
            *record.requests.entry(event).or_default() += 1;
            record.running += 1;
            record.running_max = record.running_max.max(record.running);
            record.hanging == Some(event)
        };
        if hangs {
            pending::<()>().await;
        }
        sleep(&self.runtime, Duration::from_millis((self.latency)(event).into())).await;
        let mut record = self.record();
        record.running -= 1;
        let accepts = !record.refused.contains(&event);
        record.accepted.extend(accepts.then_some(event));
        accepts
    }
}

async fn start(receiver: &Receiver, concurrency: usize) -> (Cluster<Sessions<Shop>>, ShopNode) {
    let cluster = Cluster::start(receiver.runtime.clone(), 3, Config::default(), shop).await.unwrap();
    cluster.network().delay(Duration::from_millis(1)..=Duration::from_millis(5));
    cluster.nodes().values().for_each(|node| receiver.attach(node, concurrency));
    let leader = cluster.node(cluster.leader().await).clone();
    (cluster, leader)
}

async fn push(node: &ShopNode, events: Range<u32>) {
    node.write(SessionCommand::WithoutSession(events)).await.unwrap();
}

/// Returns the key and the text of the event that an operator can skip.
async fn oldest(node: &ShopNode) -> Option<(String, String)> {
    let events = node.waiting_events("hooks".to_owned(), false).await.unwrap();
    events.into_iter().next().map(|it| (it.key, it.text))
}

async fn skip(node: &ShopNode, keys: Vec<String>) {
    assert_eq!(node.skip_events("hooks".to_owned(), keys.clone()).await, Ok(keys));
}

#[test]
fn a_receiver_that_takes_100_ms_gets_over_500_events_per_second() {
    for (concurrency, expected) in [(1, 90..101), (10, 800..1001), (CONCURRENCY, 10_000..12_801)] {
        simulate_on_one_machine(1, async |runtime| {
            let receiver = Receiver::new(runtime, |_| 100);
            let (cluster, node) = start(&receiver, concurrency).await;
            push(&node, 0..20_000).await;
            cluster.sleep(10 * SECOND).await;
            let record = receiver.record();
            assert!(expected.contains(&record.accepted.len()), "{} in 10 s", record.accepted.len());
            assert_eq!(record.running_max, concurrency);
            assert!(record.requests.values().all(|count| *count == 1));
        });
    }
}

#[test]
fn leader_kills_lose_none_of_500_events_per_second() {
    for seed in 1..=seeds(3) {
        simulate(seed, async |simulator| {
            let receiver = Receiver::new(Arc::new(simulator.node("receiver")), |event| 50 + event * 37 % 101);
            let mut cluster = Cluster::new(receiver.runtime.clone(), 3, Config::default(), shop);
            let machines = BTreeMap::from([1, 2, 3].map(|id| (NodeId(id), simulator.node(&id.to_string()))));
            let (mut stopped, mut next) = (Vec::from_iter(machines.keys().copied()), 0);
            for _ in 0..4 {
                for id in stopped.drain(..) {
                    machines[&id].resume();
                    cluster.start_node(id, Arc::new(machines[&id].clone())).await.unwrap();
                    receiver.attach(cluster.node(id), CONCURRENCY);
                }
                let leader = cluster.leader().await;
                for _ in 0..30 {
                    push(cluster.node(leader), next..next + 50).await;
                    next += 50;
                    cluster.sleep(SECOND / 10).await;
                }
                machines[&leader].crash();
                cluster.forget_node(leader);
                stopped.push(leader);
            }
            cluster.leader().await;
            cluster.sleep(2 * SECOND).await;
            assert_eq!(receiver.record().accepted.len(), next as usize, "seed {seed}");
            let repeats = receiver.requests() - next as usize;
            assert!((1..=4 * 256).contains(&repeats), "seed {seed}: {repeats} repeats");
        });
    }
}

#[test]
fn the_alarm_names_the_oldest_failing_event_and_no_retry_repeats_a_later_one() {
    simulate_on_one_machine(1, async |runtime| {
        // The later event fails first.
        let receiver = Receiver::new(runtime, |event| if event == 5 { 300 } else { 100 });
        receiver.record().refused = 5..7;
        let (cluster, node) = start(&receiver, CONCURRENCY).await;
        push(&node, 0..1000).await;
        for event in ["5", "6"] {
            cluster.sleep(60 * SECOND).await;
            let (key, text) = oldest(&node).await.unwrap();
            let alarm = &node.status().await.failing_tasks["hooks"];
            assert!(text == event && alarm.contains(&format!("{key}: status 500")), "{text}, {alarm}");
            assert_eq!(receiver.record().accepted.len(), 998, "a failing event delays no other");
            skip(&node, vec![key]).await;
        }
        cluster.sleep(3 * SECOND).await;
        assert!(oldest(&node).await.is_none() && node.status().await.failing_tasks.is_empty());
        let record = receiver.record();
        assert_eq!(record.accepted.len(), 998);
        assert!(record.accepted.iter().all(|event| record.requests[event] == 1));
        assert!(record.requests[&5] < 20);
    });
}

#[test]
fn a_hanging_event_becomes_the_oldest_also_behind_a_slow_one() {
    simulate_on_one_machine(1, async |runtime| {
        let receiver = Receiver::new(runtime, |event| if event == 2 { 3000 } else { 100 });
        receiver.record().hanging = Some(5);
        let (cluster, node) = start(&receiver, CONCURRENCY).await;
        push(&node, 0..1000).await;
        cluster.sleep(5 * SECOND).await;
        let (key, text) = oldest(&node).await.unwrap();
        assert_eq!((text.as_str(), receiver.requests()), ("5", 1000));
        skip(&node, vec![key]).await;
        cluster.sleep(2 * SECOND).await;
        assert_eq!((oldest(&node).await, receiver.requests()), (None, 1000));
    });
}

#[test]
fn a_receiver_that_is_down_gets_each_event_once_and_100_retries_per_second() {
    simulate_on_one_machine(1, async |runtime| {
        let receiver = Receiver::new(runtime, |_| 100);
        receiver.record().refused = 0..u32::MAX;
        let (cluster, node) = start(&receiver, CONCURRENCY).await;
        push(&node, 0..5000).await;
        cluster.sleep(60 * SECOND).await;
        assert!(receiver.requests() < 5000 + 60 * 100 + CONCURRENCY, "{}", receiver.requests());
        receiver.record().refused = 0..0;
        cluster.sleep(40 * SECOND).await;
        assert_eq!(receiver.record().accepted.len(), 5000);
    });
}

#[test]
fn a_dead_receiver_delays_neither_the_events_nor_the_retries_of_another_one() {
    simulate_on_one_machine(1, async |runtime| {
        let receiver = Receiver::new(runtime, |_| 100);
        receiver.record().refused = 0..5001;
        let (cluster, node) = start(&receiver, CONCURRENCY).await;
        push(&node, 0..5000).await;
        cluster.sleep(120 * SECOND).await;
        push(&node, 5000..6000).await;
        cluster.sleep(SECOND / 5).await;
        receiver.record().refused = 0..5000;
        cluster.sleep(3 * SECOND).await;
        assert_eq!(receiver.record().accepted.len(), 1000);

        let failing = node.waiting_events("hooks".to_owned(), true).await.unwrap();
        assert!(
            failing.len() == 5000
                && failing.iter().all(|it| it.error.as_ref().unwrap().contains("status 500"))
        );
        skip(&node, failing.into_iter().map(|it| it.key).collect()).await;
        cluster.sleep(SECOND).await;
        assert!(oldest(&node).await.is_none() && node.status().await.failing_tasks.is_empty());
    });
}

#[test]
fn a_retry_after_delays_only_its_own_event() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = Cluster::start(runtime, 1, Config::default(), shop).await.unwrap();
        let (node, (sent, received)) = (cluster.node(cluster.leader().await), std::sync::mpsc::channel());
        node.deliver_outbox_concurrently("hooks", 2, move |event: FeedEvent<u32>| {
            sent.send(event.value).unwrap();
            let refusal = RetryAfter::new(100 * SECOND, "429");
            async move { if event.value == 0 { Err(refusal.into()) } else { Ok(()) } }
        });
        for (events, seconds, expected) in [(0..1, 1, vec![0]), (1..4, 98, vec![1, 2, 3]), (0..0, 2, vec![0])]
        {
            push(node, events).await;
            cluster.sleep(seconds * SECOND).await;
            assert_eq!(Vec::from_iter(received.try_iter()), expected);
        }
    });
}

#[test]
#[should_panic(expected = "pass a concurrency above 0")]
fn a_concurrency_of_0_is_refused() {
    simulate_on_one_machine(1, async |runtime| drop(start(&Receiver::new(runtime, |_| 0), 0).await));
}
