//! Conformance suite for [`Runtime`](raft_actor::runtime::Runtime), including the guarantees that actors rely
//! on.
//!
//! Implement [`Host`] and call [`check_strict`] in a test. The checks measure time on the runtime's own
//! clock, with limits that are wide enough for a busy machine.

mod blocking;
pub(crate) mod mail;
pub(crate) mod time;

use std::{
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::{
    blocking::{
        blocking_work_can_start_on_any_thread, blocking_work_delays_nothing_else,
        blocking_work_needs_no_caller, blocking_work_returns_its_result,
    },
    mail::{
        a_full_mailbox_rejects_messages, actors_of_two_groups_exchange_messages,
        messages_of_a_sender_arrive_in_order_and_once, messages_to_itself_arrive_as_one_batch,
        wake_ups_from_other_threads_are_not_lost,
    },
    time::{
        a_busy_actor_does_not_block_other_tasks, a_timer_can_be_reset, a_timer_never_fires_early,
        deadlines_expire_despite_many_messages, deadlines_expire_despite_many_messages_from_other_threads,
        the_clock_advances_and_random_numbers_differ,
    },
};
use super::optional::allow_only;
use raft_actor::{
    internal::{
        actor::{Actor, Addr, Context, Exit, SendError, start, yield_once},
        missing::{Method, MissingMethods},
    },
    runtime::{Affinity, BoxFuture, SharedRuntime, sleep, timeout},
    types::GroupId,
};

/// A check that runs on the given runtime.
pub type Check = fn(SharedRuntime) -> BoxFuture<'static, ()>;

/// Runs checks on the runtime under test.
pub trait Host {
    /// Creates a new runtime, runs the check on it, and blocks the calling thread until the check is done.
    /// Must propagate a panic of the check.
    fn run(&self, check: Check);

    /// Returns whether other threads can wake tasks of the runtime. This is false for a simulator and true
    /// for all other runtimes.
    fn threads(&self) -> bool {
        true
    }
}

/// Checks the contract, and every optional method that is not [`omitted`](crate::suite).
///
/// # Panics
///
/// Panics if the runtime violates the contract. The message describes the problem.
pub fn check_strict(host: &dyn Host, omitted: &[&str]) {
    host.run(|runtime| {
        let year = 1970 + runtime.unix_time().as_secs() / 31_556_952;
        assert!(
            (2020..3000).contains(&year),
            "`unix_time` is the time since 1970, but shows the year {year}"
        );
        Box::pin(async {})
    });
    if host.threads() && !omitted.contains(&Method::SpawnApart.name()) {
        host.run(blocked_tasks_delay_no_other_task);
    }
    let checks: [Check; 14] = [
        messages_of_a_sender_arrive_in_order_and_once,
        messages_to_itself_arrive_as_one_batch,
        a_busy_actor_does_not_block_other_tasks,
        deadlines_expire_despite_many_messages,
        a_timer_never_fires_early,
        a_timer_can_be_reset,
        a_panic_stops_one_actor_and_is_reported,
        a_panic_stops_no_other_task,
        a_stopped_actor_rejects_messages,
        a_full_mailbox_rejects_messages,
        actors_of_two_groups_exchange_messages,
        the_clock_advances_and_random_numbers_differ,
        blocking_work_returns_its_result,
        blocking_work_needs_no_caller,
    ];
    checks.into_iter().for_each(|check| host.run(check));
    if host.threads() {
        host.run(wake_ups_from_other_threads_are_not_lost);
        host.run(deadlines_expire_despite_many_messages_from_other_threads);
        host.run(blocking_work_delays_nothing_else);
        host.run(blocking_work_can_start_on_any_thread);
    }
}

/// A timeout that a correct runtime never reaches.
const TIMEOUT: Duration = Duration::from_secs(30);
const GROUP: Affinity = Affinity::Group(GroupId(0));
const LARGE: usize = 1 << 20;

/// Waits until `condition` is true. Panics after [`TIMEOUT`].
async fn until(runtime: &SharedRuntime, what: &str, condition: impl Fn() -> bool) {
    let start = runtime.now();
    while !condition() {
        assert!(runtime.now().since(start) < TIMEOUT, "timeout while waiting for {what}");
        sleep(&**runtime, Duration::from_millis(1)).await;
        // If the runtime is faulty and timers fire immediately, other tasks must still get a chance to run.
        yield_once().await;
    }
}

/// An actor that calls a closure for each batch.
struct Closure<M, H> {
    /// When to call the closure for the first time, even if no message arrives.
    first: Option<Duration>,
    on_batch: H,
    mail: PhantomData<fn(M)>,
}

impl<M, H> Actor for Closure<M, H>
where
    M: Send + 'static,
    H: FnMut(&mut Vec<M>, &mut Context<M>) + Send + 'static,
{
    type Message = M;

    fn started(&mut self, context: &mut Context<M>) {
        if let Some(wait) = self.first {
            context.set_deadline(context.now().after(wait));
        }
    }

    async fn handle(&mut self, batch: &mut Vec<M>, context: &mut Context<M>) {
        (self.on_batch)(batch, context);
    }
}

/// Starts an actor that only handles messages and sets no timer.
fn reader<M: Send + 'static>(
    runtime: &SharedRuntime,
    place: Affinity,
    address: &Addr<M>,
    on_batch: impl FnMut(&mut Vec<M>, &mut Context<M>) + Send + 'static,
) -> Arc<Mutex<Option<Exit>>> {
    let actor = Closure { first: None, on_batch, mail: PhantomData };
    let exit = Arc::new(Mutex::new(None));
    let (seen, mailbox) = (exit.clone(), address.clone());
    start(runtime, "reader", place, address, actor, move |how| {
        assert!(mailbox.is_closed(), "the mailbox must be closed before the end is reported");
        *seen.lock() = Some(how);
    });
    exit
}

fn read(exit: &Mutex<Option<Exit>>) -> Option<Exit> {
    exit.lock().clone()
}

/// Checks that a panic stops only the actor that caused it. The mailbox closes, pending replies are dropped,
/// and the exit status contains the panic message. Other actors keep running.
fn a_panic_stops_one_actor_and_is_reported(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (bad, good) = (Addr::new(16), Addr::new(16));
        let exit = reader(&runtime, GROUP, &bad, |batch: &mut Vec<(u64, oneshot::Sender<u64>)>, _| {
            for (number, reply) in batch.drain(..) {
                assert!(number != 7, "number 7 causes a panic");
                let _ = reply.send(number);
            }
        });
        reader(&runtime, GROUP, &good, |batch: &mut Vec<(u64, oneshot::Sender<u64>)>, _| {
            batch.drain(..).for_each(|(number, reply)| _ = reply.send(number));
        });
        let ask = |address: &Addr<_>, number| {
            let (reply, answer) = oneshot::channel();
            address.send((number, reply));
            answer
        };
        assert_eq!(timeout(&*runtime, TIMEOUT, ask(&bad, 6)).await, Some(Ok(6)));
        let answers = [ask(&bad, 7), ask(&bad, 8), ask(&bad, 9)];
        for answer in answers {
            let answer = timeout(&*runtime, TIMEOUT, answer).await;
            assert!(
                matches!(answer, Some(Err(_) | Ok(8 | 9))),
                "a caller of a stopped actor does not wait forever: {answer:?}"
            );
        }
        until(&runtime, "the end of the actor", || read(&exit).is_some()).await;
        assert_eq!(read(&exit), Some(Exit::Panicked("number 7 causes a panic".to_owned())));
        let (reply, _) = oneshot::channel();
        assert!(matches!(bad.try_send((1, reply)), Err(SendError::Closed((1, _)))));
        assert!(matches!(timeout(&*runtime, TIMEOUT, ask(&bad, 1)).await, Some(Err(_))));
        assert_eq!(timeout(&*runtime, TIMEOUT, ask(&good, 1)).await, Some(Ok(1)));
    })
}

/// Checks that a panic in a task does not stop other tasks.
fn a_panic_stops_no_other_task(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (go_on, wait) = oneshot::channel::<()>();
        let (done, result) = oneshot::channel();
        let other = async move {
            let _ = wait.await;
            let _ = done.send(());
        };
        runtime.spawn("other", GROUP, Box::pin(other));
        runtime.spawn("panicking", GROUP, Box::pin(async { panic!("this panic is part of the test") }));
        sleep(&*runtime, Duration::from_millis(5)).await;
        let _ = go_on.send(());
        assert_eq!(timeout(&*runtime, TIMEOUT, result).await, Some(Ok(())), "the other task continues");
    })
}

/// Checks that a stopped actor drops its waiting messages with their reply channels, and that its mailbox
/// rejects new messages.
fn a_stopped_actor_rejects_messages(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let address = Addr::new(16);
        let exit = reader(&runtime, GROUP, &address, |batch: &mut Vec<oneshot::Sender<()>>, context| {
            // The actor does not read messages that arrive during its last run.
            batch.drain(..).for_each(|reply| context.address().send(reply));
            context.stop();
        });
        let (reply, answer) = oneshot::channel();
        address.send(reply);
        assert!(
            matches!(timeout(&*runtime, TIMEOUT, answer).await, Some(Err(_))),
            "the reply channel is dropped"
        );
        until(&runtime, "the end of the actor", || read(&exit).is_some()).await;
        assert_eq!(read(&exit), Some(Exit::Stopped));
        assert!(address.is_closed() && address.is_empty());
        assert!(matches!(address.try_send(oneshot::channel().0), Err(SendError::Closed(_))));
    })
}

fn blocked_tasks_delay_no_other_task(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let lacking = MissingMethods::default();
        lacking.or_default(Method::SpawnApart, runtime.spawn_apart("probe", Box::pin(async {})));
        allow_only(&lacking, &[]);
        // More tasks than a pool has threads. Each blocks until all of them, and one ordinary task, have run.
        let count = thread::available_parallelism().map_or(1, usize::from) + 8;
        let (running, end) = (Arc::new(AtomicUsize::new(0)), runtime.now().after(TIMEOUT / 3));
        for _ in 0..count {
            let (running, clock) = (running.clone(), runtime.clone());
            let task = async move {
                sleep(&*clock, Duration::from_millis(1)).await;
                running.fetch_add(1, Ordering::SeqCst);
                while running.load(Ordering::SeqCst) <= count && clock.now() < end {
                    thread::sleep(Duration::from_millis(1));
                }
            };
            runtime.spawn_apart("blocked", Box::pin(task)).expect("`spawn_apart` stays supported");
        }
        until(&runtime, "the tasks of `spawn_apart`", || running.load(Ordering::SeqCst) == count).await;
        let last = running.clone();
        runtime.spawn("ordinary", GROUP, Box::pin(async move { _ = last.fetch_add(1, Ordering::SeqCst) }));
        until(&runtime, "an ordinary task", || running.load(Ordering::SeqCst) > count).await;
        assert!(runtime.now() < end, "a task of `spawn_apart` can block without delaying any other task");
    })
}
