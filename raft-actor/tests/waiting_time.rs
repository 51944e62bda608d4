//! Admission by waiting time, with the settings of a `Service`. All times are virtual.

use std::{
    cell::RefCell,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{join, join_all, join3};
use raft_actor::{
    Config, FeedEvent, NamedOutbox, Node, NodeId, Outbox, Position, Queries, ReadError, Sessions, Sharded,
    SnapshotView, StateMachine, StateMachineError, WriteError,
    internal::KeyedRequest,
    node::AnyNode,
    outbox,
    runtime::{Runtime, sleep},
    sessions::SessionCommand,
    status::Health,
};
use raft_actor_testkit::{
    SimRuntime, seeds,
    simulation::{Coverage, mixed},
    simulator::take_time,
};
use raft_storage_file::simulation::SimulatedStorage;
use serde::{Deserialize, Serialize};

use crate::support::{TestCluster, simulate};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// This command takes no time, and is the only one for another shard.
pub(crate) const ELSEWHERE: u32 = u32::MAX;

/// A command or query is its duration in milliseconds.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Shop {
    applied: u64,
    mails: Outbox<u64>,
}

impl StateMachine for Shop {
    type Command = u32;
    type Output = ();
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("mails" => mails)];

    fn apply(&mut self, at: Position, millis: u32) {
        take_time(MILLISECOND * (millis % ELSEWHERE));
        self.applied += 1;
        if self.applied.is_multiple_of(100) {
            self.mails.push(at, self.applied).unwrap();
        }
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let bytes: Vec<u8> = postcard::to_vec(self).unwrap();
        Some(Box::new(move |writer| writer.write_all(&bytes)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes: Vec<u8> = Vec::new();
        reader.read_to_end(&mut bytes)?;
        *self = postcard::from_bytes(&bytes)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Shop::default(), reader)
    }
}

impl Queries for Shop {
    type Query = u32;
    type Answer = u64;

    fn answer(&self, millis: u32) -> u64 {
        take_time(MILLISECOND * millis);
        self.applied
    }
}

impl Sharded for Shop {
    fn command_key(millis: &u32) -> Option<impl AsRef<[u8]>> {
        Some(if *millis == ELSEWHERE { "elsewhere" } else { "shop" })
    }

    fn query_key(_: &u32) -> Option<impl AsRef<[u8]>> {
        Some("shop")
    }
}

type Test = TestCluster<Sessions<Shop>>;

/// The milliseconds of each command, and their mean.
type Mix = (fn(u32) -> u32, Duration);

const UNIFORM: Mix = (|_| 5, Duration::from_millis(5));
/// The slow commands are irregular, because a period could match that of the admitted writes.
const RARELY_SLOW: Mix =
    (|number| if number % 100 == (number / 100).pow(2) % 97 { 200 } else { 5 }, Duration::from_micros(6950));

/// Also returns the leader.
async fn start(simulator: &Arc<SimRuntime>) -> (Test, u64) {
    let mut config = Config::default();
    (config.skip_panics, config.snapshot_entries) = (Some(true), 300);
    let mut test: Test = TestCluster::with(simulator, config, || Sessions::new(Shop::default()));
    let leader: u64 = test.start_all().await.0;
    test.cluster.sleep(SECOND).await;
    (test, leader)
}

async fn write(node: &Node<Sessions<Shop>>, millis: u32) -> Result<(), WriteError> {
    node.write(SessionCommand::WithoutSession(millis)).await.map(drop)
}

async fn read(node: &Node<Sessions<Shop>>, millis: u32) -> Result<u64, ReadError> {
    node.read(move |it| it.machine().answer(millis)).await
}

fn any_node(test: &Test, number: u32) -> &Node<Sessions<Shop>> {
    test.node(u64::from(number) % 3 + 1)
}

pub(crate) fn key(number: u32, fingerprint: u64) -> KeyedRequest {
    KeyedRequest { key: u128::from(number).to_be_bytes(), user: None, fingerprint }
}

/// The times count from the beginning of the load.
pub(crate) struct Call<E> {
    began: Duration,
    ended: Duration,
    pub(crate) result: Result<(), E>,
}

/// Begins a request after each `interval`, however long the earlier ones take.
pub(crate) async fn offer<E>(
    simulator: &SimRuntime,
    interval: Duration,
    time: Duration,
    request: impl AsyncFn(u32) -> Result<(), E>,
) -> Vec<Call<E>> {
    let zero = simulator.now();
    let call = async |number: u32| {
        sleep(simulator, interval * number).await;
        let (began, result) = (simulator.now().since(zero), request(number).await);
        Call { began, ended: simulator.now().since(zero), result }
    };
    join_all((0..time.div_duration_f64(interval) as u32).map(call)).await
}

/// Checks a load that has lasted for `time`, and returns how many requests have succeeded. A refusal
/// normally takes less than `prompt`.
pub(crate) fn check_overload<E: PartialEq + std::fmt::Debug>(
    calls: &[Call<E>],
    overloaded: E,
    cost: Duration,
    time: Duration,
    prompt: Duration,
) -> u64 {
    let (served, refused): (Vec<_>, Vec<_>) = calls.iter().partition(|it| it.result.is_ok());
    assert_eq!(refused.iter().filter_map(|it| it.result.as_ref().err()).find(|it| **it != overloaded), None);
    let share: f64 = served.iter().filter(|it| it.ended <= time).count() as f64 / time.div_duration_f64(cost);
    let at_once: usize = refused.iter().filter(|it| it.ended - it.began < prompt).count();
    let last: Duration = calls.iter().map(|it| it.ended).max().unwrap();
    println!("{share:.3} of the capacity, {at_once} of {} refused at once, until {last:.2?}", refused.len());
    assert!(share >= 0.8, "{share}");
    assert!(at_once > refused.len() * 3 / 4, "{at_once} of {}", refused.len());
    assert!(last < time + REQUEST_TIMEOUT, "{last:?}");
    served.len() as u64
}

fn assert_all_succeed<E: PartialEq + std::fmt::Debug>(calls: &[Call<E>]) {
    assert_eq!(calls.iter().find(|it| it.result.is_err()).map(|it| (it.began, &it.result)), None);
}

fn serves_its_capacity((millis, cost): Mix) {
    for factor in [3, 10] {
        simulate(factor.into(), async |simulator| {
            let ((test, leader), time) = (start(&simulator).await, SECOND * 10);
            let request = async |number| write(any_node(&test, number), millis(number)).await;
            let afterwards = async {
                test.cluster.sleep(time + REQUEST_TIMEOUT).await;
                offer(&simulator, cost * 2, SECOND / 4, async |it| write(any_node(&test, it), 5).await).await
            };
            let (calls, later) = join(offer(&simulator, cost / factor, time, request), afterwards).await;
            let served: u64 = check_overload(&calls, WriteError::Overloaded, cost, time, SECOND / 10);
            assert!(later.iter().all(|it| it.result.is_ok() && it.ended - it.began < SECOND / 10));
            assert_eq!(read(test.node(leader), 0).await, Ok(served + later.len() as u64));
            let meters = test.node(leader).meters().await.unwrap();
            assert_eq!(meters.writes_refused, calls.len() as u64 - served);
        });
    }
}

#[test]
fn an_overloaded_cluster_serves_its_capacity_and_refuses_the_rest() {
    serves_its_capacity(UNIFORM);
}

#[test]
fn rare_costly_commands_count_for_the_capacity() {
    serves_its_capacity(RARELY_SLOW);
}

#[test]
fn a_burst_of_unknown_cost_gets_no_timeout() {
    simulate(1, async |simulator| {
        let (test, leader) = start(&simulator).await;
        let calls = offer(&simulator, MILLISECOND / 100, MILLISECOND * 10, async |_| {
            write(test.node(leader), 20).await
        });
        let results = Vec::from_iter(calls.await.into_iter().map(|it| it.result));
        assert!(results.iter().all(|it| matches!(it, Ok(()) | Err(WriteError::Overloaded))));
        assert!(results[..100].iter().all(Result::is_ok), "two seconds of work fit");
    });
}

#[test]
fn a_costlier_kind_of_command_after_many_cheap_ones_causes_no_outage() {
    simulate(1, async |simulator| {
        let (test, leader) = start(&simulator).await;
        assert_all_succeed(
            &offer(&simulator, SECOND / 2000, SECOND * 2, async |_| write(test.node(leader), 0).await).await,
        );
        let calls =
            offer(&simulator, MILLISECOND * 2, SECOND * 10, async |_| write(test.node(leader), 20).await);
        let calls = calls.await;
        assert!(calls.iter().all(|it| it.result != Err(WriteError::Unknown)));
        assert!(calls.iter().filter(|it| it.result.is_ok()).count() >= 400);
    });
}

#[test]
fn commands_are_answered_as_they_finish() {
    simulate(1, async |simulator| {
        let ((test, leader), began) = (start(&simulator).await, simulator.now());
        let writes = (1..=20).map(async |position| {
            write(test.node(leader), 100).await.unwrap();
            assert!(simulator.now().since(began) < MILLISECOND * 100 * (position + 1), "{position}");
        });
        join_all(writes).await;
    });
}

#[test]
fn nothing_is_refused_at_70_percent_with_snapshots_and_a_failover() {
    for seed in 0..seeds(2) {
        simulate(seed, async |simulator| {
            let ((mut test, leader), (millis, cost)) =
                (start(&simulator).await, [UNIFORM, RARELY_SLOW][seed as usize % 2]);
            let followers = [leader % 3 + 1, (leader + 1) % 3 + 1].map(|it| test.node(it).clone());
            let request = async |number: u32| write(&followers[number as usize % 2], millis(number)).await;
            let failover = async {
                test.cluster.sleep(SECOND * 6).await;
                test.crash(leader);
            };
            let (calls, ()) = join(offer(&simulator, cost * 10 / 7, SECOND * 15, request), failover).await;
            for Call { began, result, .. } in calls {
                let has_met_crash: bool = (SECOND * 5..SECOND * 7).contains(&began);
                assert!(
                    result.is_ok() || (has_met_crash && result == Err(WriteError::Unknown)),
                    "{began:?}: {result:?}"
                );
            }
            assert!(followers[0].meters().await.unwrap().snapshot.count() >= 3);
        });
    }
}

#[test]
fn a_pause_or_one_slow_request_only_delays_the_others() {
    for cause in ["command", "read", "pause"] {
        simulate(1, async |simulator| {
            let (test, leader) = start(&simulator).await;
            let delay = async {
                test.cluster.sleep(SECOND * 2).await;
                match cause {
                    "command" => write(test.node(leader), 3000).await.unwrap(),
                    "read" => drop(read(test.node(leader), 3000).await.unwrap()),
                    _ => {
                        // The next work of the leader waits this long for its thread.
                        let machine = test.machines.machine(NodeId(leader));
                        machine.set_work_time(SECOND * 3..=SECOND * 3);
                        test.cluster.sleep(MILLISECOND * 20).await;
                        machine.set_work_time(Duration::ZERO..=Duration::ZERO);
                    }
                }
            };
            let writes = offer(&simulator, MILLISECOND * 10, SECOND * 9, async |it| {
                write(any_node(&test, it), 5).await
            });
            let reads = offer(&simulator, MILLISECOND * 50, SECOND * 9, async |it| {
                read(any_node(&test, it), 1).await.map(drop)
            });
            let (writes, reads, ()) = join3(writes, reads, delay).await;
            assert_all_succeed(&writes);
            assert_all_succeed(&reads);
            assert!(writes.iter().any(|it| it.ended - it.began > REQUEST_TIMEOUT / 2), "{cause}");
        });
    }
}

#[test]
fn queued_writes_go_to_the_next_leader() {
    simulate(1, async |simulator| {
        let (test, leader) = start(&simulator).await;
        let calls =
            offer(&simulator, MILLISECOND, SECOND / 5, async |it| write(any_node(&test, it), 10).await);
        let transfer = async {
            test.cluster.sleep(SECOND / 2).await;
            test.node(leader).transfer_leadership(None).await.unwrap();
            assert!(
                read(test.node(leader), 0).await.unwrap() < 150,
                "the queue has not delayed the transfer"
            );
        };
        assert_all_succeed(&join(calls, transfer).await.0);
        assert_eq!(read(test.node(leader), 0).await, Ok(200));
    });
}

#[test]
fn a_refused_write_leaves_its_key_unchanged() {
    simulate(1, async |simulator| {
        let (test, leader) = start(&simulator).await;
        let keyed = async |number, fingerprint, millis| {
            any_node(&test, number).write_keyed(key(number, fingerprint), millis).await
        };
        let calls = offer(&simulator, MILLISECOND * 10, SECOND * 3, async |it| {
            keyed(it, 0, 50).await.map(Result::unwrap)
        });
        let mut refused: u32 = 0;
        for (number, call) in (0..).zip(calls.await) {
            refused += u32::from(call.result == Err(WriteError::Overloaded));
            let is_free: bool = keyed(number, u64::MAX, 0).await.unwrap().is_ok();
            assert_eq!(is_free, call.result.is_err(), "{number}");
        }
        assert!(refused > 100, "{refused}");
        assert_eq!(read(test.node(leader), 0).await, Ok(300));
    });
}

#[test]
fn too_many_reads_are_refused_and_leave_time_for_writes() {
    for (millis, factor, on_leader) in [(5, 3, true), (20, 10, false), (500, 10, true)] {
        simulate(1, async |simulator| {
            let ((test, leader), cost, time) = (start(&simulator).await, MILLISECOND * millis, SECOND * 15);
            let node = test.node(if on_leader { leader } else { leader % 3 + 1 });
            let reads = offer(&simulator, cost / factor, time, async |_| read(node, millis).await.map(drop));
            let writes = offer(&simulator, SECOND / 10, time, async |_| write(node, 1).await);
            let own = offer(&simulator, SECOND / 10, time, async |_| node.catch_up().await);
            let (reads, writes, own) = join3(reads, writes, own).await;
            // A read first waits for the latest write, which waits for the running read.
            let served: u64 = check_overload(&reads, ReadError::Overloaded, cost, time, cost + SECOND / 4);
            assert!(writes.iter().all(|it| it.result.is_ok() && it.ended - it.began < cost * 2 + SECOND / 4));
            assert!(own.iter().all(|it| it.result.is_ok() && it.ended - it.began < cost * 2 + SECOND / 4));
            assert_eq!(node.meters().await.unwrap().reads_refused, reads.len() as u64 - served);
            assert!(node.status().await.overload.unwrap().starts_with("reads that take about"));
        });
    }
}

/// Starts the delivery of the outbox, and a leader task. Returns their numbers of events and of rounds.
fn start_background_work(node: &Node<Sessions<Shop>>) -> [Arc<AtomicU64>; 2] {
    let counts: [Arc<AtomicU64>; 2] = Default::default();
    let [delivered, rounds] = counts.clone();
    node.deliver_outbox("mails", move |_: FeedEvent<u64>| {
        delivered.fetch_add(1, Relaxed);
        async { Ok(()) }
    });
    node.while_leading("task", move |leading| {
        let rounds = rounds.clone();
        async move {
            while leading.write(SessionCommand::WithoutSession(1)).await.is_ok()
                && leading.read(|_| ()).await.is_ok()
            {
                rounds.fetch_add(1, Relaxed);
            }
        }
    });
    counts
}

#[test]
fn operators_and_the_framework_get_through_and_see_the_overload() {
    simulate(1, async |simulator| {
        let ((test, leader), time) = (start(&simulator).await, SECOND * 12);
        let (node, term) = (test.node(leader), test.node(leader).status().await.term);
        for follower in (1..=3).filter(|it| *it != leader) {
            start_background_work(test.node(follower));
        }
        let ([delivered, rounds], seen) = (start_background_work(node), RefCell::new(Vec::new()));
        let writes = offer(&simulator, MILLISECOND, time, async |it| write(any_node(&test, it), 10).await);
        let reads = offer(&simulator, MILLISECOND * 5, time, async |_| read(node, 10).await.map(drop));
        let probes = offer(&simulator, SECOND, time, async |number| {
            test.cluster.sleep(SECOND).await;
            let began = simulator.now();
            let open = any_node(&test, number).write(SessionCommand::Open(Default::default()));
            let (opened, caught_up) = join(open, any_node(&test, number).catch_up()).await;
            assert!(
                opened.is_ok() && simulator.now().since(began) < SECOND,
                "{number}: {:?}",
                simulator.now().since(began)
            );
            let statuses = test.cluster.nodes().iter().map(async |(id, it)| (*id, it.status().await.into()));
            let health = Health::of(&join_all(statuses).await.into_iter().collect());
            assert!(health.is_healthy(), "{number}: {health:?}");
            seen.borrow_mut().push([delivered.load(Relaxed), rounds.load(Relaxed)]);
            caught_up
        });
        let (writes, reads, probes) = join3(writes, reads, probes).await;
        assert_all_succeed(&probes);
        assert!(writes.iter().all(|it| matches!(it.result, Ok(()) | Err(WriteError::Overloaded))));
        assert!(reads.iter().all(|it| matches!(it.result, Ok(()) | Err(ReadError::Overloaded))));
        let seen: Vec<[u64; 2]> = seen.take();
        assert!(seen.windows(4).all(|it| it[0][0] < it[3][0] && it[0][1] < it[3][1]), "{seen:?}");
        let status = node.status().await;
        assert_eq!(status.term, term);
        assert!(status.overload.is_some_and(|it| it.starts_with("writes that") && it.contains("reads that")));
        test.cluster.sleep(SECOND * 60).await;
        assert_eq!(node.status().await.overload, None);
    });
}

/// The tests of `raft-service` run these seeds with the store.
#[test]
fn overload_beside_panics_snapshots_and_leader_changes_stays_linearizable() {
    let mut coverage = Coverage::default();
    // These seeds have panics, and the even ones have shards.
    for seed in (1..).step_by(3).take(seeds(2) as usize) {
        let run =
            mixed::run(mixed::FIRST_SEED_WITH_OVERLOAD + seed, |it| Arc::new(SimulatedStorage::new(it)));
        coverage.add(&run.unwrap_or_else(|it| panic!("{it}")).0.coverage);
    }
    let least = [("writes refused for overload", 100), ("commands skipped by the leader", 1)];
    assert_eq!(coverage.below(&least), Vec::<String>::new());
}
