//! Tests what only the simulator guarantees: reproducible runs, crashes and pauses of nodes, and a clear
//! message if a run cannot finish.

use std::{
    future::pending,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_actor::{
    internal::actor::{Actor, Addr, Context, start, yield_once},
    runtime::{Affinity, Runtime, SharedRuntime, on_worker, sleep, sleep_until},
    types::Time,
};
use raft_actor_testkit::{SimNode, SimRuntime};

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Starts a task that increments a counter on `node` every millisecond.
fn count(node: &SimNode) -> Arc<AtomicU64> {
    let counter = Arc::new(AtomicU64::new(0));
    let (mine, runtime) = (counter.clone(), node.clone());
    let task = async move {
        loop {
            sleep(&runtime, Duration::from_millis(1)).await;
            mine.fetch_add(1, Ordering::SeqCst);
        }
    };
    node.spawn("count", Affinity::Any, Box::pin(task));
    counter
}

/// An actor that records each number and forwards it to the next actor after a random delay.
struct Passer {
    next: Addr<u64>,
    seen: Arc<Mutex<Vec<(usize, u64)>>>,
    number: usize,
    held: Vec<u64>,
}

impl Actor for Passer {
    type Message = u64;

    async fn handle(&mut self, batch: &mut Vec<u64>, context: &mut Context<u64>) {
        if batch.is_empty() {
            // The deadline has passed.
            return self.held.drain(..).for_each(|number| self.next.send(number));
        }
        for number in batch.drain(..) {
            self.seen.lock().expect("no thread panics while it holds the lock").push((self.number, number));
            self.held.push(number + 1);
        }
        let wait = Duration::from_nanos(context.runtime().random() % 1_000_000);
        context.set_deadline(context.now().after(wait));
    }
}

/// Runs five actors that pass ten numbers around for a second.
fn busy_second(seed: u64) -> (u64, Vec<(usize, u64)>) {
    let simulator = SimRuntime::new(seed);
    let node: SharedRuntime = Arc::new(simulator.node("one"));
    let addresses: Vec<_> = (0..5).map(|_| Addr::new(100)).collect();
    let seen = Arc::new(Mutex::new(Vec::new()));
    for (number, address) in addresses.iter().enumerate() {
        let next = addresses[(number + 1) % 5].clone();
        let passer = Passer { next, seen: seen.clone(), number, held: Vec::new() };
        start(&node, "passer", Affinity::Any, address, passer, |_| {});
    }
    (0..10).for_each(|number| addresses[number % 5].send(1000 * number as u64));
    simulator.run_for(seconds(1));
    let seen = seen.lock().expect("no thread panics while it holds the lock").clone();
    (simulator.trace_hash(), seen)
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let runs: Vec<_> = (1..=8).map(busy_second).collect();
    for (seed, run) in (1..=8).zip(&runs) {
        assert!(run.1.len() > 1000, "the run has more than 1000 messages: {}", run.1.len());
        assert!(busy_second(seed) == *run, "two runs with seed {seed} are the same");
    }
    for (place, run) in runs.iter().enumerate() {
        assert!(
            runs[..place].iter().all(|other| other.0 != run.0 && other.1 != run.1),
            "runs with different seeds differ"
        );
    }
}

#[test]
fn the_seed_decides_in_which_order_ready_tasks_run() {
    let order = |seed| {
        let simulator = SimRuntime::new(seed);
        let order = Arc::new(Mutex::new(Vec::new()));
        for number in 0..10 {
            let order = order.clone();
            let task =
                async move { order.lock().expect("no thread panics while it holds the lock").push(number) };
            simulator.spawn("one of ten", Affinity::Any, Box::pin(task));
        }
        simulator.run_for(seconds(1));
        order.lock().expect("no thread panics while it holds the lock").clone()
    };
    let orders: std::collections::BTreeSet<_> = (0..20).map(order).collect();
    // There are 3.6 million possible orders, so 20 seeds practically never produce the same one twice.
    assert!(orders.len() >= 19, "20 seeds give at least 19 different orders: {}", orders.len());
    for mut order in orders {
        order.sort_unstable();
        assert_eq!(order, (0..10).collect::<Vec<_>>(), "each task runs once");
    }
}

#[test]
fn random_numbers_come_from_the_seed_and_not_from_the_order() {
    let numbers = |seed, polls| {
        let simulator = SimRuntime::new(seed);
        simulator.run_until(async {
            for _ in 0..polls {
                yield_once().await;
            }
        });
        (0..5).map(|_| simulator.random()).collect::<Vec<_>>()
    };
    assert_eq!(numbers(3, 0), numbers(3, 1000));
    assert_ne!(numbers(3, 0), numbers(4, 0));
}

#[test]
fn virtual_time_jumps_to_the_next_timer() {
    let simulator = SimRuntime::new(1);
    let woken = simulator.run_until(async {
        sleep_until(&simulator, Time(7_200_000_000_123)).await;
        simulator.now()
    });
    // Polling the task takes a microsecond of virtual time.
    assert_eq!(woken, Time(7_200_000_001_123));
    simulator.run_for(seconds(60));
    assert_eq!(simulator.now(), woken.after(seconds(60)));
}

#[test]
fn a_task_that_is_always_ready_does_not_stop_time() {
    let simulator = SimRuntime::new(1);
    let busy = async {
        loop {
            yield_once().await;
        }
    };
    simulator.spawn("busy", Affinity::Any, Box::pin(busy));
    let before = simulator.now();
    simulator.run_until(sleep(&simulator, Duration::from_millis(5)));
    let late = simulator.now().since(before);
    assert!(late >= Duration::from_millis(5) && late < Duration::from_millis(6), "{late:?}");
}

fn panic_of(run: impl FnOnce()) -> String {
    let panic = catch_unwind(AssertUnwindSafe(run)).expect_err("the simulator panics");
    panic.downcast_ref::<String>().expect("the panic has a message").clone()
}

#[test]
fn a_deadlock_is_reported_with_the_seed_and_the_tasks() {
    let simulator = SimRuntime::new(77);
    simulator.node("left").spawn("endless", Affinity::Any, Box::pin(pending()));
    let message = panic_of(|| simulator.run_until(pending()));
    for part in ["seed 77", "deadlock", "endless of left"] {
        assert!(message.contains(part), "{message}");
    }
    assert_eq!(simulator.run_until(async { 5 }), 5, "the simulator still works");
}

#[test]
fn a_run_without_progress_is_reported_with_the_seed() {
    let simulator = SimRuntime::new(78);
    let node = simulator.node("beating");
    let runtime = node.clone();
    let beat = async move {
        loop {
            sleep(&runtime, seconds(30)).await;
        }
    };
    node.spawn("beat", Affinity::Any, Box::pin(beat));
    let message = panic_of(|| simulator.run_until(pending()));
    assert!(message.contains("seed 78") && message.contains("not completed"), "{message}");
}

#[test]
fn a_crash_stops_all_tasks_of_one_machine() {
    let simulator = SimRuntime::new(5);
    let (one, two) = (simulator.node("one"), simulator.node("two"));
    let (first, second, other) = (count(&one), count(&one), count(&two));
    let address = Addr::<u64>::new(10);
    let shared: SharedRuntime = Arc::new(one.clone());
    let passer = Passer { next: address.clone(), seen: Arc::default(), number: 0, held: Vec::new() };
    let ended = Arc::new(AtomicU64::new(0));
    let counter = ended.clone();
    start(&shared, "passer", Affinity::Any, &address, passer, move |_| {
        counter.fetch_add(1, Ordering::SeqCst);
    });
    simulator.run_for(seconds(1));
    one.crash();
    assert!(address.is_closed(), "the mailbox of a crashed actor is closed");
    assert_eq!(ended.load(Ordering::SeqCst), 0, "no code of a crashed machine runs");
    let at_crash = [&first, &second, &other].map(|counter| counter.load(Ordering::SeqCst));
    assert!(at_crash.iter().all(|count| (900..=1000).contains(count)), "{at_crash:?}");
    simulator.run_for(seconds(1));
    let later = [&first, &second, &other].map(|counter| counter.load(Ordering::SeqCst));
    assert_eq!(later[..2], at_crash[..2]);
    assert!(later[2] >= at_crash[2] + 900, "the other machine continues");

    let restarted = count(&one);
    simulator.run_for(seconds(1));
    assert!(restarted.load(Ordering::SeqCst) >= 900, "a crashed machine can run new tasks");
    assert_eq!(first.load(Ordering::SeqCst), at_crash[0]);
}

#[test]
fn a_task_can_crash_its_own_machine() {
    let simulator = SimRuntime::new(6);
    let node = simulator.node("one");
    let counter = count(&node);
    let (itself, after) = (node.clone(), Arc::new(AtomicU64::new(0)));
    let seen = after.clone();
    let fuse = async move {
        sleep(&itself, Duration::from_millis(10)).await;
        itself.crash();
        yield_once().await;
        seen.fetch_add(1, Ordering::SeqCst);
    };
    node.spawn("fuse", Affinity::Any, Box::pin(fuse));
    simulator.run_for(seconds(1));
    assert!(counter.load(Ordering::SeqCst) <= 10);
    assert_eq!(after.load(Ordering::SeqCst), 0, "the task ends with its machine");
    assert_eq!(simulator.tasks(), 0);
}

/// Spawns a task when it is dropped.
struct SpawnOnDrop(SimNode, Arc<AtomicU64>);

impl Drop for SpawnOnDrop {
    fn drop(&mut self) {
        let seen = self.1.clone();
        self.0.spawn(
            "late task",
            Affinity::Any,
            Box::pin(async move { _ = seen.fetch_add(1, Ordering::SeqCst) }),
        );
    }
}

#[test]
fn tasks_that_destructors_spawn_during_a_crash_do_not_run() {
    let simulator = SimRuntime::new(7);
    let node = simulator.node("one");
    let late_tasks = Arc::new(AtomicU64::new(0));
    let spawn_on_drop = SpawnOnDrop(node.clone(), late_tasks.clone());
    let task = async move {
        let _spawn_on_drop = spawn_on_drop;
        pending::<()>().await;
    };
    node.spawn("task", Affinity::Any, Box::pin(task));
    simulator.run_for(seconds(1));
    node.crash();
    simulator.run_for(seconds(1));
    assert_eq!(late_tasks.load(Ordering::SeqCst), 0);
}

#[test]
fn a_paused_machine_does_nothing_while_time_passes() {
    let simulator = SimRuntime::new(8);
    let (one, two) = (simulator.node("one"), simulator.node("two"));
    let (paused, other) = (count(&one), count(&two));
    simulator.run_for(seconds(1));
    one.pause();
    let before = paused.load(Ordering::SeqCst);
    simulator.run_for(seconds(1));
    assert_eq!(paused.load(Ordering::SeqCst), before);
    assert!(other.load(Ordering::SeqCst) >= 1900);
    two.pause();
    one.resume();
    let (before, unchanged) = (paused.load(Ordering::SeqCst), other.load(Ordering::SeqCst));
    simulator.run_for(seconds(1));
    assert!(paused.load(Ordering::SeqCst) >= before + 900, "a resumed machine continues");
    assert_eq!(other.load(Ordering::SeqCst), unchanged);
    two.resume();
    two.crash();
    simulator.run_for(seconds(1));
    assert_eq!(other.load(Ordering::SeqCst), unchanged);
}

/// Runs work that takes a second on a machine, and crashes the machine after half a second. Returns whether
/// the work was done, and whether its caller has got an answer.
fn crash_during_work(seed: u64) -> (bool, bool) {
    let simulator = SimRuntime::new(seed);
    let node = simulator.node("one");
    node.set_work_time(seconds(1)..=seconds(1));
    let counts = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
    let (runtime, count) = (node.clone(), counts.clone());
    let task = async move {
        let work = count.clone();
        on_worker(&runtime, "work", move || work[0].fetch_add(1, Ordering::SeqCst)).await;
        count[1].fetch_add(1, Ordering::SeqCst);
    };
    node.spawn("caller", Affinity::Any, Box::pin(task));
    simulator.run_for(Duration::from_millis(500));
    node.crash();
    simulator.run_for(seconds(10));
    let [done, answered] = [0, 1].map(|place: usize| counts[place].load(Ordering::SeqCst) > 0);
    (done, answered)
}

#[test]
fn a_crash_loses_blocking_work_or_only_its_answer() {
    let runs: Vec<_> = (0..50).map(crash_during_work).collect();
    assert!(runs.iter().all(|(_, answered)| !answered), "no caller gets an answer after the crash");
    let done = runs.iter().filter(|(done, _)| *done).count();
    assert!((10..=40).contains(&done), "the seed decides whether the work is done: {done} of 50");
}

#[test]
fn a_paused_machine_does_no_blocking_work() {
    let simulator = SimRuntime::new(8);
    let node = simulator.node("one");
    node.set_work_time(seconds(1)..=seconds(2));
    let done = Arc::new(AtomicU64::new(0));
    let count = done.clone();
    let work = node.blocking("work", Box::new(move || _ = count.fetch_add(1, Ordering::SeqCst)));
    node.pause();
    simulator.run_for(seconds(100));
    assert_eq!(done.load(Ordering::SeqCst), 0);
    node.resume();
    simulator.run_until(work);
    assert_eq!(done.load(Ordering::SeqCst), 1);
}

#[test]
fn dropping_the_simulator_drops_its_tasks() {
    let simulator = SimRuntime::new(9);
    let alive = Arc::new(());
    for label in ["one", "two"] {
        let node = simulator.node(label);
        let (held, runtime) = (alive.clone(), node.clone());
        let task = async move {
            sleep(&runtime, seconds(3600)).await;
            drop(held);
        };
        node.spawn("holder", Affinity::Any, Box::pin(task));
    }
    simulator.run_for(seconds(1));
    assert_eq!(Arc::strong_count(&alive), 3);
    drop(simulator);
    assert_eq!(Arc::strong_count(&alive), 1);
}

#[test]
fn the_order_in_which_a_library_wakes_tasks_does_not_change_the_run() {
    let run = |order: [usize; 4]| {
        let simulator = SimRuntime::new(1);
        let mut senders = order.map(|_| {
            let (sender, woken) = tokio::sync::oneshot::channel::<()>();
            simulator.spawn("waiter", Affinity::Any, Box::pin(async { _ = woken.await }));
            Some(sender)
        });
        simulator.run_for(Duration::from_secs(1));
        order.into_iter().for_each(|task| senders[task] = None);
        simulator.run_for(Duration::from_secs(1));
        simulator.trace_hash()
    };
    assert_eq!(run([0, 1, 2, 3]), run([3, 0, 2, 1]));
}
