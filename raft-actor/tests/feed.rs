//! Tests the change feed, the outbox, and the time in reads.

use std::{
    collections::BTreeMap,
    future::{Ready, pending, poll_fn, ready},
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use raft_actor::{
    ClusterTime, Config, Consistency, Encoding, Feed, FeedError, FeedEvent, FeedView, LogId, LogIndex,
    NodeId, Outbox, Position, Queries, ReadError, SerdeMachine, ShardId, Sharded, StateMachine,
    StateMachineError, Term, Unsupported,
    runtime::{Affinity, BlockingWork, BoxFuture, Runtime, SharedRuntime, Timer},
    types::Time,
};
use raft_actor_testkit::{Cluster, SimRuntime, seeds};
use serde::{Deserialize, Serialize};

use crate::support::{TestCluster, simulate, simulate_on_one_machine};

pub(crate) type Machine = SerdeMachine<Counter>;

/// Its events count from 1, so a gap or a repeat is visible.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Counter {
    count: u64,
    outbox: Outbox<u64>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// A routing key, and a number of events.
    Push(u8, usize),
    Delivered(u64),
    Nothing,
}

impl Default for Counter {
    fn default() -> Counter {
        Counter { count: 0, outbox: Outbox::new(500) }
    }
}

impl StateMachine for Counter {
    type Command = Command;
    type Output = bool;

    fn apply(&mut self, at: Position, command: Command) -> bool {
        match command {
            Command::Push(_, events) if self.outbox.room() < events => return false,
            Command::Push(_, events) => (0..events).for_each(|_| {
                self.count += 1;
                self.outbox.push(at, self.count).unwrap();
            }),
            Command::Delivered(number) => self.outbox.acknowledge(number),
            Command::Nothing => {}
        }
        true
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.outbox.view())
    }
}

/// Returns the count and the time. The key 255 panics.
impl Queries for Counter {
    type Query = Option<u8>;
    type Answer = (u64, ClusterTime);

    fn answer(&self, key: Option<u8>) -> (u64, ClusterTime) {
        self.answer_at(ClusterTime(0), key)
    }

    fn answer_at(&self, now: ClusterTime, key: Option<u8>) -> (u64, ClusterTime) {
        assert!(key != Some(255), "a bug");
        (self.count, now)
    }
}

impl Sharded for Counter {
    fn command_key(command: &Command) -> Option<impl AsRef<[u8]>> {
        if let Command::Push(key, _) = command { Some([*key]) } else { None }
    }

    fn query_key(key: &Option<u8>) -> Option<impl AsRef<[u8]>> {
        key.map(|key| [key])
    }
}

/// The receiver of an outbox, which filters by the idempotency key.
#[derive(Default)]
pub(crate) struct Receiver {
    pub(crate) values: BTreeMap<String, u64>,
    pub(crate) counts: BTreeMap<Option<ShardId>, u64>,
    pub(crate) calls: u64,
    /// A panic in `send` would only cause a retry, so the test checks this list.
    pub(crate) mistakes: Vec<FeedEvent<u64>>,
    is_down: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("not sent")]
struct NotSent(#[source] io::Error);

/// The receiver loses every 97th reply.
pub(crate) fn send_to(
    receiver: &Arc<Mutex<Receiver>>,
) -> impl Fn(FeedEvent<u64>) -> Ready<Result<(), StateMachineError>> + use<> {
    let receiver = receiver.clone();
    move |event| {
        let receiver = &mut *receiver.lock().unwrap();
        receiver.calls += 1;
        if receiver.is_down {
            return ready(Err(NotSent(io::Error::other("no\nconnection")).into()));
        }
        let count = receiver.counts.entry(event.shard).or_default();
        let expected = *receiver.values.entry(event.idempotency_key()).or_insert_with(|| {
            *count += 1;
            *count
        });
        if event.value != expected || !event.has_origin() {
            receiver.mistakes.push(event);
        }
        ready(if receiver.calls.is_multiple_of(97) { Err("timeout".into()) } else { Ok(()) })
    }
}

async fn started(simulator: &Arc<SimRuntime>) -> (TestCluster<Machine>, u64) {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (10, 2);
    let mut test = TestCluster::with(simulator, config, Machine::default);
    let leader = test.start_all().await;
    (test, leader.0)
}

fn at(index: u64) -> Position {
    Position::new(LogId::new(Term(1), LogIndex(index)))
}

#[test]
fn numbers_follow_the_log_and_the_stored_fields_are_fixed() {
    let mut feed = Feed::new(2);
    let numbers = [5, 5, 6, 900].map(|index| feed.push(at(index), index));
    assert_eq!(numbers, [5, 6, 7, 900]);
    let stored = r#"{"capacity":2,"dropped":6,"events":[[7,6],[900,900]]}"#;
    assert_eq!(serde_json::to_string(&feed).unwrap(), stored);

    let mut outbox = Outbox::new(2);
    assert_eq!([1, 2, 3].map(|index| outbox.push(at(index), 'a').ok()), [Some(1), Some(2), None]);
    outbox.acknowledge(1);
    assert_eq!(outbox.push(at(4), 'b'), Ok(4));
    let stored = r#"{"feed":{"capacity":2,"dropped":1,"events":[[2,"a"],[4,"b"]]},"delivered":1}"#;
    assert_eq!(serde_json::to_string(&outbox).unwrap(), stored);
    assert_eq!(serde_json::from_str::<Outbox<char>>(stored).unwrap(), outbox);
    let stored = b"\x82\xa4feed\x83\xa8capacity\x02\xa7dropped\x01\xa6events\x92\x92\x02\xa1a\x92\x04\xa1b\
        \xa9delivered\x01\xc1msgpk\xc1\x01";
    assert_eq!(Encoding::MessagePack.encode(&outbox).unwrap(), &stored[..]);
    assert_eq!(Encoding::MessagePack.decode::<Outbox<char>>(stored).unwrap(), outbox);

    outbox.set_capacity(1);
    outbox.acknowledge(2);
    assert!(outbox.push(at(5), 'c').is_err(), "a lower capacity drops no undelivered event");
    outbox.acknowledge(u64::MAX);
    assert_eq!((outbox.push(at(6), 'c'), outbox.room()), (Ok(6), 0));
}

#[test]
fn a_reader_resumes_on_another_node_without_a_gap_or_a_repeat() {
    simulate(1, async |simulator| {
        let (mut test, mut leader) = started(&simulator).await;
        let (mut after, mut count) = (None, 0);
        for _ in 0..4 {
            let mut reader = test.node(leader).follow::<u64>(after).await.unwrap();
            for _ in 0..12 {
                assert_eq!(test.node(leader).write(Command::Push(0, 5)).await, Ok(true));
            }
            for _ in 0..40 {
                count += 1;
                assert_eq!(reader.next().await.unwrap().value, count);
            }
            after = Some(reader.last_number());
            test.crash(leader);
            let next = test.cluster.leader().await.0;
            test.start(leader).await;
            leader = next;
        }
    });
}

#[test]
fn a_reader_that_has_missed_events_is_told_and_continues_at_the_end() {
    simulate(1, async |simulator| {
        let (test, leader) = started(&simulator).await;
        let node = test.node(leader);
        let mut slow = node.follow::<u64>(None).await.unwrap();
        for command in [Command::Push(0, 500), Command::Delivered(u64::MAX), Command::Push(0, 1)] {
            assert_eq!(node.write(command).await, Ok(true));
        }
        // The second number is from a history that a restore has discarded.
        let mut readers = join_all([0, 1 << 40].map(|after| node.follow::<u64>(Some(after)))).await;
        let mut readers: Vec<_> = readers.iter_mut().flatten().chain([&mut slow]).collect();
        assert_eq!(readers.len(), 3);
        for reader in &mut readers {
            assert_eq!(reader.next().await, Err(FeedError::Behind));
        }
        node.write(Command::Push(0, 1)).await.unwrap();
        for reader in readers {
            assert_eq!(reader.next().await.unwrap().value, 502);
        }
        let mut mistyped = node.follow::<String>(None).await.unwrap();
        node.write(Command::Push(0, 1)).await.unwrap();
        assert!(mistyped.next().await.unwrap_err().to_string().contains("as alloc::string::String"));
    });
}

#[test]
fn readers_share_one_wait_and_one_that_is_not_polled_delays_no_other() {
    simulate(1, async |simulator| {
        let mut config = Config::default();
        config.pending_reads_max = 2;
        let mut test = TestCluster::with(&simulator, config, Machine::default);
        let leader = test.start_all().await.0;
        let node = test.node(leader);
        let mut readers = Vec::new();
        for _ in 0..100 {
            readers.push(node.follow::<u64>(None).await.unwrap());
        }
        let (stuck, others) = readers.split_first_mut().unwrap();
        let mut stuck = Box::pin(stuck.next());
        assert!(stuck.as_mut().now_or_never().is_none());
        let write = async {
            test.cluster.sleep(Duration::from_secs(2)).await;
            node.write(Command::Push(0, 1)).await
        };
        let (events, _) = tokio::join!(biased; join_all(others.iter_mut().map(|it| it.next())), write);
        assert!(events.into_iter().all(|event| event.unwrap().value == 1));
    });
}

#[test]
fn lagging_readers_take_turns_in_any_order_and_delay_no_current_one() {
    for is_ascending in [true, false] {
        simulate(1, async |simulator| {
            // The shared fetch, and four for the lagging readers. A sixth would fail.
            let mut config = Config::default();
            config.pending_reads_max = 5;
            let mut test = TestCluster::with(&simulator, config, Machine::default);
            let leader = test.start_all().await.0;
            let node = test.node(leader);
            node.write(Command::Push(0, 400)).await.unwrap();
            let last = node.read(|counter| counter.outbox.feed().last_number()).await.unwrap();
            let mut current = node.follow::<u64>(None).await.unwrap();
            let mut lagging = Vec::new();
            for place in 1..400 {
                let lag = if is_ascending { 400 - place } else { place };
                lagging.push((lag, node.follow::<u64>(Some(last - lag)).await.unwrap()));
            }
            node.write(Command::Push(0, 1)).await.unwrap();
            let served = AtomicU64::new(0);
            let catch_up = join_all(lagging.iter_mut().map(async |(lag, reader)| {
                assert_eq!(reader.next().await.unwrap().value, 401 - *lag);
                served.fetch_add(1, Ordering::Relaxed);
            }));
            let keep_up = async {
                assert_eq!(current.next().await.unwrap().value, 401);
                assert!(served.load(Ordering::Relaxed) < 100, "{served:?}");
            };
            tokio::join!(biased; catch_up, keep_up);
        });
    }
}

#[test]
fn readers_at_any_pace_get_each_event_once() {
    for seed in 1..=seeds(3) {
        simulate(seed, async |simulator| {
            let (test, _) = started(&simulator).await;
            let read = async |id: u64| {
                let mut random = fastrand::Rng::with_seed(seed * 100 + id);
                test.cluster.sleep(Duration::from_millis(random.u64(..400))).await;
                let mut reader = test.node(1).follow::<u64>(Some(0)).await.unwrap();
                for count in 1..=500 {
                    // A call that is dropped loses nothing.
                    let event = reader.next().now_or_never();
                    let event = if let Some(event) = event { event } else { reader.next().await };
                    assert_eq!(event.unwrap().value, count, "seed {seed}");
                    if random.u64(..100) < id {
                        test.cluster.sleep(Duration::from_millis(random.u64(..50))).await;
                    }
                }
            };
            let write = async {
                for events in [1; 100].into_iter().chain([300]).chain([5; 20]) {
                    assert_eq!(test.node(2).write(Command::Push(0, events)).await, Ok(true));
                }
            };
            tokio::join!(biased; join_all((0..10).map(read)), write);
        });
    }
}

#[test]
fn a_reader_on_a_node_that_is_cut_off_gets_an_error() {
    simulate(1, async |simulator| {
        let (test, leader) = started(&simulator).await;
        let mut reader = test.node(leader).follow::<u64>(None).await.unwrap();
        for other in (1..=3).filter(|other| *other != leader) {
            test.cluster.network().cut(NodeId(other), NodeId(leader));
        }
        let error = reader.next().await.unwrap_err();
        assert!(
            matches!(error, FeedError::Read(ReadError::NotLeader { .. } | ReadError::TimedOut)),
            "{error}"
        );
    });
}

#[test]
fn a_full_outbox_pushes_back_and_raises_an_alarm_until_the_receiver_returns() {
    simulate(1, async |simulator| {
        let (mut test, leader) = started(&simulator).await;
        let receiver = Arc::new(Mutex::new(Receiver { is_down: true, ..Receiver::default() }));
        (1..=3).for_each(|id| test.node(id).deliver("hook", Command::Delivered, send_to(&receiver)));
        assert_eq!(test.node(1).write(Command::Push(0, 500)).await, Ok(true));
        assert_eq!(test.node(1).write(Command::Push(0, 1)).await, Ok(false));
        test.cluster.sleep(Duration::from_secs(60)).await;
        assert!(
            test.node(leader).status().await.failing_tasks["hook"].ends_with(": not sent: no connection")
        );
        assert!(receiver.lock().unwrap().calls < 15, "the delay grows");

        test.crash(leader);
        let leader = test.cluster.leader().await.0;
        receiver.lock().unwrap().is_down = false;
        test.cluster.sleep(Duration::from_secs(10)).await;
        assert_eq!(test.node(leader).write(Command::Push(0, 500)).await, Ok(true));
        test.cluster.sleep(Duration::from_secs(10)).await;
        assert_eq!(test.node(leader).status().await.failing_tasks, BTreeMap::new());
        let receiver = receiver.lock().unwrap();
        assert_eq!((receiver.counts[&None], &receiver.mistakes), (1000, &Vec::new()));
    });
}

#[test]
fn a_delivery_names_what_keeps_it_from_progressing() {
    for expected in ["does not call `Outbox::acknowledge`", "no result within 60 seconds", "panicked: a bug"]
    {
        simulate(1, async |simulator| {
            let (test, leader) = started(&simulator).await;
            let send = move |_: FeedEvent<u64>| async move {
                assert!(!expected.starts_with("panicked"), "a bug");
                if expected.starts_with("no result") { pending().await } else { Ok(()) }
            };
            test.node(leader).deliver("hook", |_| Command::Nothing, send);
            test.node(leader).write(Command::Push(0, 1)).await.unwrap();
            test.cluster.sleep(Duration::from_secs(125)).await;
            let status = test.node(leader).status().await;
            assert!(status.failing_tasks["hook"].contains(expected), "{:?}", status.failing_tasks);
            assert!(status.last_log_id.index.0 < 30, "the delay grows");
        });
    }
}

/// The event 13 can't be encoded. The command 0 takes the feed back, as the recovery of a shard does.
#[derive(Default)]
struct Fragile {
    feed: Feed<Unlucky>,
    after_first: Feed<Unlucky>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
struct Unlucky(u64);

impl Serialize for Unlucky {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if self.0 == 13 { Err(serde::ser::Error::custom("unlucky")) } else { to.serialize_u64(self.0) }
    }
}

impl StateMachine for Fragile {
    type Command = u64;
    type Output = ();

    fn apply(&mut self, at: Position, event: u64) {
        match event {
            0 => self.feed = self.after_first.clone(),
            _ => _ = self.feed.push(at, Unlucky(event)),
        }
        if event == 1 {
            self.after_first = self.feed.clone();
        }
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.feed.view())
    }
}

#[test]
fn a_new_reader_gets_neither_discarded_events_nor_the_error_of_an_old_reader() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = Cluster::start(runtime, 1, Config::default(), Fragile::default).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        let mut old = node.follow::<Unlucky>(None).await.unwrap();
        for event in 1..=3 {
            node.write(event).await.unwrap();
            assert_eq!(old.next().await.unwrap().value, Unlucky(event));
        }
        node.write(0).await.unwrap();
        let mut second = node.follow::<Unlucky>(None).await.unwrap();
        node.write(4).await.unwrap();
        assert_eq!(second.next().await.unwrap().value, Unlucky(4));
        assert_eq!(old.next().await, Err(FeedError::Behind));

        node.write(13).await.unwrap();
        assert!(second.next().await.unwrap_err().to_string().contains("unlucky"));
        let mut third = node.follow::<Unlucky>(None).await.unwrap();
        node.write(5).await.unwrap();
        assert_eq!(third.next().await.unwrap().value, Unlucky(5));
        assert!(second.next().await.is_err());
    });
}

/// Has a queue for readers, and one for a receiver. Each deadline pushes an event.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Lots {
    bids: Feed<char>,
    closed: Closed,
    ends: Vec<ClusterTime>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Closed(Outbox<u64>, u64);

impl Default for Closed {
    fn default() -> Closed {
        Closed(Outbox::new(1), 0)
    }
}

impl StateMachine for Lots {
    type Command = Command;
    type Output = ();

    fn apply(&mut self, at: Position, command: Command) {
        match command {
            Command::Push(_, lots) => self.ends.extend(vec![at.time; lots]),
            Command::Delivered(number) => self.closed.0.acknowledge(number),
            Command::Nothing => _ = self.bids.push(at, 'b'),
        }
    }

    fn next_deadline(&self) -> Option<ClusterTime> {
        self.ends.first().copied()
    }

    fn fire(&mut self, at: Position) {
        while !self.ends.is_empty() && self.closed.0.push(at, self.closed.1 + 1).is_ok() {
            self.closed.1 += 1;
            self.ends.remove(0);
        }
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.bids.view())
    }

    fn outbox_view(&self) -> Option<FeedView<'_>> {
        Some(self.closed.0.view())
    }
}

#[test]
fn a_full_outbox_stops_no_separate_feed_and_a_deadline_waits_for_room() {
    simulate(1, async |simulator| {
        let mut test = TestCluster::with(&simulator, Config::default(), SerdeMachine::<Lots>::default);
        let leader = test.start_all().await.0;
        let node = test.node(leader);
        let mut bids = node.follow::<char>(None).await.unwrap();
        node.write(Command::Push(0, 3)).await.unwrap();
        assert_eq!(node.status().await.failing_tasks, BTreeMap::new());
        test.cluster.sleep(Duration::from_secs(15)).await;
        assert!(node.status().await.failing_tasks["outbox"].ends_with("has not called `deliver`"));
        node.write(Command::Nothing).await.unwrap();
        assert_eq!(bids.next().await.unwrap().value, 'b');

        let receiver = Arc::default();
        node.deliver("hook", Command::Delivered, send_to(&receiver));
        test.cluster.sleep(Duration::from_secs(10)).await;
        assert_eq!(node.status().await.failing_tasks, BTreeMap::new());
        assert_eq!(receiver.lock().unwrap().counts[&None], 3);
    });
}

/// Stops polling the tasks that run apart once the flag is set, as if they had blocked their threads.
struct Blocking(SharedRuntime, Arc<AtomicBool>);

impl Runtime for Blocking {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        self.0.spawn(name, place, task);
    }

    fn spawn_apart(&self, name: &'static str, mut task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        let is_blocked = self.1.clone();
        let task =
            poll_fn(
                move |it| {
                    if is_blocked.load(Ordering::Relaxed) { Poll::Pending } else { task.poll_unpin(it) }
                },
            );
        self.0.spawn_apart(name, Box::pin(task))
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        self.0.blocking(name, work)
    }

    fn now(&self) -> Time {
        self.0.now()
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }

    fn random(&self) -> u64 {
        self.0.random()
    }
}

#[test]
fn a_delivery_that_blocks_its_thread_raises_an_alarm() {
    simulate_on_one_machine(1, async |runtime| {
        let is_blocked = Arc::new(AtomicBool::new(false));
        let runtime: SharedRuntime = Arc::new(Blocking(runtime, is_blocked.clone()));
        let cluster = Cluster::start(runtime, 1, Config::default(), Machine::default).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        node.deliver("hook", Command::Delivered, move |_: FeedEvent<u64>| {
            is_blocked.store(true, Ordering::Relaxed);
            pending()
        });
        node.write(Command::Push(0, 1)).await.unwrap();
        cluster.sleep(Duration::from_secs(50)).await;
        assert_eq!(node.status().await.failing_tasks, BTreeMap::new());
        cluster.sleep(Duration::from_secs(30)).await;
        assert!(node.status().await.failing_tasks["hook"].contains("has blocked its thread"));
    });
}

#[test]
fn a_read_on_any_node_knows_the_time_without_a_write() {
    simulate(1, async |simulator| {
        let (test, leader) = started(&simulator).await;
        test.cluster.sleep(Duration::from_secs(100)).await;
        let before = test.node(leader).status().await.last_log_id;
        let mut times = Vec::new();
        for id in 1..=3 {
            times.push(test.node(id).read_with_time(Consistency::Linearizable, |_, now| now).await.unwrap());
        }
        assert_eq!(test.node(leader).status().await.last_log_id, before);
        test.node(leader).write(Command::Nothing).await.unwrap();
        let written = test.node(leader).status().await.last_log_time;
        assert!(times.iter().all(|time| (written.0 - 200..=written.0).contains(&time.0)), "{times:?}");
    });
}

#[test]
#[should_panic(expected = "`deliver` was called twice")]
fn an_outbox_has_one_receiver() {
    simulate(1, async |simulator| {
        let (test, _) = started(&simulator).await;
        for name in ["mail", "hook"] {
            test.node(1).deliver(name, Command::Delivered, send_to(&Arc::default()));
        }
    });
}
