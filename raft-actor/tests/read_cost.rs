//! Measures the round trips and the messages of linearizable reads, in simulated time.

use std::{
    cell::{Cell, RefCell},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::{join, join_all};
use raft_actor::{
    core::{Effect, Raft},
    message::Message,
    observer::{Observer, Step},
    runtime::Runtime,
    types::Time,
};
use raft_actor_testkit::SimRuntime;

use crate::support::{TestCluster, simulate};

const READERS: usize = 64;
const READS_EACH: usize = 20;

/// The messages of all cores.
#[derive(Default)]
struct Sent(Mutex<Vec<Message>>);

impl Sent {
    fn take(&self) -> Vec<Message> {
        std::mem::take(&mut self.0.lock().expect("no observer panics"))
    }
}

impl Observer for Sent {
    fn started(&self, _: Time, _: &Raft) {}

    fn stepped(&self, step: Step<'_>) {
        for effect in step.effects {
            if let Effect::Send { message, .. } = effect {
                self.0.lock().expect("no observer panics").push(message.clone());
            }
        }
    }
}

/// Starts three nodes, and also returns the leader.
async fn start(simulator: &Arc<SimRuntime>, sent: Arc<Sent>) -> (TestCluster, u64) {
    let mut test = TestCluster::new(simulator);
    test.cluster.observe(move |_| sent.clone());
    let leader = test.start_all().await.0;
    test.node(leader).write(0).await.expect("the write succeeds");
    (test, leader)
}

/// Returns the median latency in round trips, and the messages per read, including those of the writes.
fn measure(round_trip: Duration, on_leader: bool, writers: usize) -> (f64, f64) {
    simulate(1, async |simulator| {
        let (sent, clock) = (Arc::new(Sent::default()), simulator.node("clients"));
        let (test, leader) = start(&simulator, sent.clone()).await;
        let node = if on_leader { leader } else { leader % 3 + 1 };
        test.cluster.network().delay(round_trip / 2..=round_trip / 2);
        sent.take();
        let (latencies, acknowledged) = (RefCell::new(Vec::new()), Cell::new(0));
        // Without a pause, all clients would stay in one batch.
        let pause = || test.cluster.sleep(round_trip * (clock.random() % 100) as u32 / 1000);
        let read = async |_| {
            for _ in 0..READS_EACH {
                pause().await;
                let (began, expected) = (clock.now(), acknowledged.get());
                assert!(test.sum_on(node).await >= expected, "the read is stale");
                latencies.borrow_mut().push(clock.now().since(began));
            }
        };
        let write = async |_| {
            while latencies.borrow().len() < READERS * READS_EACH {
                pause().await;
                test.node(leader).write(1).await.expect("the write succeeds");
                acknowledged.set(acknowledged.get() + 1);
            }
        };
        join(join_all((0..READERS).map(&read)), join_all((0..writers).map(&write))).await;
        let mut latencies = latencies.take();
        latencies.sort();
        let median = latencies[latencies.len() / 2].div_duration_f64(round_trip);
        let messages = sent.take().len() as f64 / latencies.len() as f64;
        println!("{round_trip:?}, leader: {on_leader}, {writers} writers: {median:.2}, {messages:.2}");
        (median, messages)
    })
}

#[test]
fn concurrent_reads_take_about_one_round_trip() {
    let cases = [(true, 0), (false, 0), (true, 8), (false, 8)];
    let medians = cases.map(|(on_leader, writers)| measure(Duration::from_millis(20), on_leader, writers).0);
    assert!(medians.iter().all(|median| (1.0..=1.4).contains(median)), "{medians:?}");
}

#[test]
fn reads_on_a_fast_network_cost_few_messages() {
    let [leader, follower] = [true, false].map(|on_leader| measure(Duration::from_millis(1), on_leader, 0).1);
    // Every read gets into one of two rounds, each with four messages.
    assert!(leader < 9.0 / READERS as f64, "{leader}");
    assert!(follower < 2.01, "{follower}");
}

#[test]
fn overlapping_rounds_keep_their_minimum_interval() {
    let (round_trips, messages) = measure(Duration::from_millis(4), true, 0);
    // A round trip has room for two rounds, each with four messages.
    assert!(messages * (READERS as f64) < 10.0 * round_trips, "{messages} in {round_trips}");
}

/// Otherwise, the reply to a request from before the restart could confirm a new read.
#[test]
fn a_restarted_follower_uses_new_read_ids() {
    simulate(1, async |simulator| {
        let sent = Arc::new(Sent::default());
        let (mut test, leader) = start(&simulator, sent.clone()).await;
        let follower = leader % 3 + 1;
        for _ in 0..2 {
            test.crash(follower);
            test.start(follower).await;
            test.cluster.sleep(Duration::from_secs(2)).await;
            test.sum_on(follower).await;
        }
        let mut requests = sent.take();
        requests.retain(|message| matches!(message, Message::ReadIndex(_)));
        let [Message::ReadIndex(old), Message::ReadIndex(new)] = requests[..] else { panic!("{requests:?}") };
        assert_ne!(old.id, new.id);
    });
}
