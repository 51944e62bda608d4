//! The simulator: a runtime with one thread, virtual time, and an order of events that depends on a seed.
//!
//! The simulator always runs a random task among those that are ready. Each poll takes one microsecond of
//! virtual time. If no task is ready, the time jumps to the next timer, so hours pass in seconds. Blocking
//! work takes a random time ([`SimNode::set_work_time`]). The same seed always leads to the same run.
//! [`SimRuntime::trace_hash`] shows whether two runs were the same.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::Future,
    ops::RangeInclusive,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use raft_actor::{
    Unsupported,
    runtime::{Affinity, BlockingWork, BoxFuture, Runtime, Timer, sleep},
    types::Time,
};
use tokio::sync::oneshot;

/// The maximum virtual time for one call of [`SimRuntime::run_until`]. This limit ends runs that make no
/// progress.
const RUN_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long blocking work takes, unless [`SimNode::set_work_time`] changes it.
pub(crate) const WORK_TIME: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_micros(100);

thread_local! {
    /// `None` outside of blocking work.
    static EXTRA_WORK: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Prolongs the blocking work that calls this by a virtual time, for example to make one command slow. Only
/// that work sees the clock advance at once. The node sees no progress until the work has ended.
pub fn take_time(time: Duration) {
    EXTRA_WORK.set(EXTRA_WORK.get().map(|extra| extra + time));
}

/// The simulator. Dropping it drops all its tasks.
///
/// Start each node of a cluster on its own [`SimNode`], so that each node can crash alone. The simulator
/// itself is a runtime, too. But don't store an `Arc` of the simulator in one of its own tasks. Otherwise,
/// the simulator would never be dropped.
pub struct SimRuntime {
    main_node: SimNode,
    seed: u64,
    /// Whether a panic in a task ends the run, and not only that task.
    pub(crate) forwards_panics: bool,
}

impl SimRuntime {
    /// Creates a simulator at time 0.
    pub fn new(seed: u64) -> SimRuntime {
        let main_node = SimNode::new(Executor::new(seed), 0, "simulator");
        SimRuntime { main_node, seed, forwards_panics: false }
    }

    /// Returns the seed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Creates a machine. `label` appears in error messages.
    pub fn node(&self, label: &str) -> SimNode {
        let number = {
            let mut state = self.state();
            state.nodes += 1;
            state.nodes
        };
        SimNode::new(self.main_node.shared.executor.clone(), number, label)
    }

    /// Runs all tasks until `future` completes, and returns its result.
    ///
    /// # Panics
    ///
    /// * If no task is ready and no timer is set, which is a deadlock.
    /// * If `future` has not completed after a day of virtual time.
    /// * If a task of the simulator calls this.
    ///
    /// The panic message contains the seed.
    pub fn run_until<T>(&self, future: impl Future<Output = T>) -> T {
        let _running = self.enter();
        let limit = self.now().after(RUN_MAX);
        let mut future = pin!(future);
        let alarm = Alarm::new(&self.main_node.shared.executor, MAIN);
        let waker = Waker::from(alarm.clone());
        waker.wake_by_ref();
        loop {
            match self.next(limit) {
                Next::Main => {
                    alarm.waiting.store(false, Ordering::Release);
                    if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                        return value;
                    }
                }
                Next::Task(number, body) => self.poll(number, body),
                Next::Nothing => self.fail("deadlock: no task is ready and no timer is set"),
                Next::TimeIsUp => self.fail("the future has not completed after a day of virtual time"),
            }
        }
    }

    /// Runs all tasks for `duration` of virtual time.
    ///
    /// # Panics
    ///
    /// If a task of the simulator calls this.
    pub fn run_for(&self, duration: Duration) {
        let _running = self.enter();
        let end = self.now().after(duration);
        loop {
            match self.next(end) {
                Next::Task(number, body) => self.poll(number, body),
                // A wake-up that is left from an earlier `run_until`.
                Next::Main => {}
                Next::Nothing | Next::TimeIsUp => break,
            }
        }
        let mut state = self.state();
        state.now = state.now.max(end);
    }

    /// Returns a hash of the tasks and times of all polls so far. The same program with the same seed has the
    /// same hash.
    pub fn trace_hash(&self) -> u64 {
        self.state().trace
    }

    /// Returns the number of tasks.
    pub fn tasks(&self) -> usize {
        self.state().tasks.len()
    }

    fn enter(&self) -> Running<'_> {
        let before = std::mem::replace(&mut self.state().running, true);
        assert!(!before, "run_until and run_for cannot be called by a task of the simulator");
        Running(self)
    }

    fn fail(&self, why: &str) -> ! {
        let (now, names) = {
            let state = self.state();
            (state.now, state.tasks.values().map(|task| task.title()).collect::<Vec<_>>().join(", "))
        };
        let at = Duration::from_nanos(now.0);
        panic!("simulation with seed {}, at {at:?}: {why}; tasks: [{names}]", self.seed)
    }

    /// Chooses what runs next. Stops at `limit`.
    fn next(&self, limit: Time) -> Next {
        loop {
            let mut state = self.state();
            let due = state.due_timers();
            if !due.is_empty() {
                drop(state);
                due.into_iter().for_each(Waker::wake);
                continue;
            }
            if state.now >= limit {
                return Next::TimeIsUp;
            }
            if state.ready.is_empty() {
                let Some((at, _)) = state.timers.first_key_value().map(|(key, _)| *key) else {
                    return Next::Nothing;
                };
                state.now = at.min(limit);
                continue;
            }
            if let Some(next) = state.pick() {
                return next;
            }
        }
    }

    fn poll(&self, number: u64, mut body: Body) {
        body.alarm.waiting.store(false, Ordering::Release);
        let polled = catch_unwind(AssertUnwindSafe(|| {
            let mut context = Context::from_waker(&body.waker);
            body.future.as_mut().poll(&mut context)
        }));
        let ended = {
            let mut state = self.state();
            match state.tasks.get_mut(&number) {
                Some(task) if matches!(polled, Ok(Poll::Pending)) => {
                    task.body = Some(body);
                    return;
                }
                // The task has completed or panicked, or has crashed its own machine.
                _ => state.tasks.remove(&number),
            }
        };
        drop_quietly((body, ended));
        if self.forwards_panics
            && let Err(panic) = polled
        {
            resume_unwind(panic);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.main_node.shared.executor.0.lock()
    }
}

impl Drop for SimRuntime {
    fn drop(&mut self) {
        let (tasks, timers) = {
            let mut state = self.state();
            // From now on, `spawn` drops new tasks. The destructors of the old tasks may call `spawn`.
            state.nodes = u64::MAX;
            (std::mem::take(&mut state.tasks), std::mem::take(&mut state.timers))
        };
        tasks.into_values().for_each(drop_quietly);
        drop(timers);
    }
}

/// Marks the simulator as running until it is dropped.
struct Running<'a>(&'a SimRuntime);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.state().running = false;
    }
}

/// A machine in the simulator. All its tasks can be stopped together. Clones refer to the same machine.
#[derive(Clone)]
pub struct SimNode {
    shared: Arc<Node>,
}

struct Node {
    executor: Arc<Executor>,
    number: u64,
    label: Arc<str>,
    crashing: AtomicBool,
    work_time: Mutex<RangeInclusive<Duration>>,
    /// How many milliseconds the wall clock is ahead.
    skew: AtomicI64,
}

impl SimNode {
    fn new(executor: Arc<Executor>, number: u64, label: &str) -> SimNode {
        let (crashing, work_time) = (AtomicBool::new(false), Mutex::new(WORK_TIME));
        let skew = AtomicI64::new(0);
        SimNode {
            shared: Arc::new(Node { executor, number, label: label.into(), crashing, work_time, skew }),
        }
    }

    /// Returns the label.
    pub fn label(&self) -> &str {
        &self.shared.label
    }

    /// Simulates a power failure: drops all tasks of the machine. Tasks that are spawned later run normally,
    /// as after a restart.
    pub fn crash(&self) {
        self.shared.crashing.store(true, Ordering::Release);
        let dropped: BTreeMap<_, _> = {
            let mut state = self.shared.executor.0.lock();
            let number = self.shared.number;
            state.paused.remove(&number);
            let (dropped, rest) =
                std::mem::take(&mut state.tasks).into_iter().partition(|(_, task)| task.node == number);
            state.tasks = rest;
            dropped
        };
        dropped.into_values().for_each(drop_quietly);
        self.shared.crashing.store(false, Ordering::Release);
    }

    /// Sets how far the wall clock is ahead. The monotonic clock does not change.
    pub(crate) fn set_skew(&self, milliseconds: i64) {
        self.shared.skew.store(milliseconds, Ordering::Relaxed);
    }

    /// Stops running the machine's tasks. Time and all other machines continue.
    pub fn pause(&self) {
        self.shared.executor.0.lock().paused.insert(self.shared.number);
    }

    /// Moves the machine's clock forward by `jump`, and changes its speed to `rate_percent` of the true
    /// speed. The initial speed is 100. The clock never goes backwards.
    pub fn set_clock(&self, rate_percent: u64, jump: Duration) {
        let waiting = self.shared.executor.0.lock().set_clock(self.shared.number, rate_percent, jump);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Sets how long blocking work takes on this machine, for example the batches of a state machine. The
    /// seed selects a duration from this range for each piece of work. Default: up to 100 µs.
    pub fn set_work_time(&self, range: RangeInclusive<Duration>) {
        *self.shared.work_time.lock() = range;
    }

    /// Runs the machine's tasks again after [`SimNode::pause`].
    pub fn resume(&self) {
        let mut state = self.shared.executor.0.lock();
        state.paused.remove(&self.shared.number);
        // `held` also contains tasks of machines that are still paused. `pick` puts them back.
        let held = std::mem::take(&mut state.held);
        state.ready.extend(held);
    }
}

/// Drops a value. If its destructor panics, the simulation continues.
fn drop_quietly<T>(value: T) {
    let _ = catch_unwind(AssertUnwindSafe(|| drop(value)));
}

impl Runtime for SimNode {
    fn spawn(&self, name: &'static str, _place: Affinity, task: BoxFuture<'static, ()>) {
        let waker = {
            let mut state = self.shared.executor.0.lock();
            if state.nodes == u64::MAX || self.shared.crashing.load(Ordering::Acquire) {
                drop(state);
                return drop_quietly(task);
            }
            state.number += 1;
            let number = state.number;
            name.bytes().for_each(|byte| state.mix(u64::from(byte)));
            let alarm = Alarm::new(&self.shared.executor, number);
            let waker = Waker::from(alarm.clone());
            let body = Some(Body { future: task, waker: waker.clone(), alarm });
            let (label, node) = (self.shared.label.clone(), self.shared.number);
            state.tasks.insert(number, Task { name, label, node, body });
            waker
        };
        waker.wake();
    }

    /// Does the work at a random moment of its duration. A crash before that moment loses the work, and a
    /// crash after it only the answer.
    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        let (least, most) = self.shared.work_time.lock().clone().into_inner();
        let draw = |most: Duration| {
            Duration::from_nanos(self.shared.executor.0.lock().work_times.u64(..=most.as_nanos() as u64))
        };
        let whole = least + draw(most.saturating_sub(least));
        let before = draw(whole);
        let (node, (done, end)) = (self.clone(), oneshot::channel::<()>());
        let task = async move {
            sleep(&node, before).await;
            EXTRA_WORK.set(Some(Duration::ZERO));
            let result = catch_unwind(AssertUnwindSafe(work));
            let extra: Duration = EXTRA_WORK.take().unwrap_or_default();
            result.unwrap_or_else(|panic| resume_unwind(panic));
            sleep(&node, whole - before + extra).await;
            drop(done);
        };
        self.spawn(name, Affinity::Any, Box::pin(task));
        Box::pin(async move { drop(end.await) })
    }

    fn now(&self) -> Time {
        self.shared
            .executor
            .0
            .lock()
            .local_time(self.shared.number)
            .after(EXTRA_WORK.get().unwrap_or_default())
    }

    /// Every simulation begins at the start of 2026.
    fn unix_time(&self) -> Duration {
        let start = 1_767_225_600_000_u64.saturating_add_signed(self.shared.skew.load(Ordering::Relaxed));
        Duration::from_millis(start) + self.shared.executor.0.lock().now.since(Time(0))
    }

    fn timer(&self) -> Box<dyn Timer> {
        Box::new(SimTimer::new(&self.shared.executor, self.shared.number))
    }

    fn random(&self) -> u64 {
        self.shared.executor.0.lock().chance.u64(..)
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}

impl Runtime for SimRuntime {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        self.main_node.spawn(name, place, task);
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        self.main_node.blocking(name, work)
    }

    fn now(&self) -> Time {
        self.main_node.now()
    }

    fn unix_time(&self) -> Duration {
        self.main_node.unix_time()
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.main_node.timer()
    }

    fn random(&self) -> u64 {
        self.main_node.random()
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}

impl fmt::Debug for SimNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimNode({})", self.shared.label)
    }
}

impl fmt::Debug for SimRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SimRuntime(seed {})", self.seed)
    }
}

/// The virtual time that a poll takes. It is not zero, so that time passes even if a task is always ready.
const POLL: Duration = Duration::from_micros(1);

/// The number of the future that `run_until` waits for. Spawned tasks count from 1.
const MAIN: u64 = 0;

enum Next {
    Main,
    Task(u64, Body),
    Nothing,
    TimeIsUp,
}

struct Executor(Mutex<State>);

impl Executor {
    fn new(seed: u64) -> Arc<Executor> {
        let state = State {
            now: Time(0),
            number: MAIN,
            tasks: BTreeMap::new(),
            ready: Vec::new(),
            timers: BTreeMap::new(),
            clocks: BTreeMap::new(),
            paused: BTreeSet::new(),
            held: Vec::new(),
            nodes: 0,
            order: fastrand::Rng::with_seed(seed),
            // The seeds differ, so that the generators return different numbers.
            chance: fastrand::Rng::with_seed(seed ^ 0x9e37_79b9_7f4a_7c15),
            work_times: fastrand::Rng::with_seed(seed ^ 0xd1b5_4a32_d192_ed03),
            trace: seed,
            running: false,
        };
        Arc::new(Executor(Mutex::new(state)))
    }
}

struct State {
    now: Time,
    /// The last number that was given to a task or a timer.
    number: u64,
    tasks: BTreeMap<u64, Task>,
    /// The numbers of the tasks to poll, each at most once. Some of these tasks may no longer exist.
    ready: Vec<u64>,
    /// All timers, sorted by the simulator's own time. Each timer uses the clock of the machine in its value.
    timers: BTreeMap<(Time, u64), (Waker, u64)>,
    /// The clocks that [`State::set_clock`] has changed, by machine.
    clocks: BTreeMap<u64, Clock>,
    paused: BTreeSet<u64>,
    /// The ready tasks of paused machines.
    held: Vec<u64>,
    nodes: u64,
    order: fastrand::Rng,
    chance: fastrand::Rng,
    work_times: fastrand::Rng,
    trace: u64,
    running: bool,
}

impl State {
    fn due_timers(&mut self) -> Vec<Waker> {
        let mut due = Vec::new();
        while let Some(first) = self.timers.first_entry() {
            if first.key().0 > self.now {
                break;
            }
            due.push(first.remove().0);
        }
        due
    }

    /// Returns the time on a machine's clock.
    fn local_time(&self, node: u64) -> Time {
        self.clocks.get(&node).map_or(self.now, |clock| clock.shows(self.now))
    }

    /// Returns the simulator's time at which a machine's clock shows `local`.
    fn when(&self, node: u64, local: Time) -> Time {
        self.clocks.get(&node).map_or(local, |clock| clock.when(local))
    }

    /// Moves a machine's clock forward by `jump`, and sets its speed. Returns the wakers of all timers that
    /// use this clock.
    fn set_clock(&mut self, node: u64, rate_percent: u64, jump: Duration) -> Vec<Waker> {
        let clock = Clock { set_at: self.now, showed: self.local_time(node).after(jump), rate_percent };
        self.clocks.insert(node, clock);
        let waiting = self.timers.values().filter(|(_, whose)| *whose == node);
        waiting.map(|(waker, _)| waker.clone()).collect()
    }

    /// Removes a random task from the ready tasks. Returns `None` if this task no longer exists, or if its
    /// machine is paused.
    fn pick(&mut self) -> Option<Next> {
        // The choice must not depend on the order of the wake-ups, which is random in some libraries.
        self.ready.sort();
        let place = self.order.usize(..self.ready.len());
        let number = self.ready.remove(place);
        let next = if number == MAIN {
            Next::Main
        } else {
            let task = self.tasks.get_mut(&number)?;
            if self.paused.contains(&task.node) {
                self.held.push(number);
                return None;
            }
            Next::Task(number, task.body.take()?)
        };
        self.now = self.now.after(POLL);
        self.mix(number);
        self.mix(self.now.0);
        Some(next)
    }

    fn mix(&mut self, value: u64) {
        self.trace = (self.trace.rotate_left(5) ^ value).wrapping_mul(0x517c_c1b7_2722_0a95);
    }
}

/// A clock that differs from the simulator's own time.
struct Clock {
    set_at: Time,
    showed: Time,
    rate_percent: u64,
}

impl Clock {
    fn shows(&self, now: Time) -> Time {
        let passed = u128::from(now.0 - self.set_at.0) * u128::from(self.rate_percent) / 100;
        Time(self.showed.0.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX)))
    }

    /// Returns the simulator's time at which this clock shows `local`. Rounds up, so that no timer fires
    /// early.
    fn when(&self, local: Time) -> Time {
        let wait = u128::from(local.0.saturating_sub(self.showed.0)) * 100;
        let wait = wait.div_ceil(u128::from(self.rate_percent.max(1)));
        Time(self.set_at.0.saturating_add(u64::try_from(wait).unwrap_or(u64::MAX)))
    }
}

struct Task {
    name: &'static str,
    label: Arc<str>,
    node: u64,
    /// `None` while the task is polled.
    body: Option<Body>,
}

impl Task {
    fn title(&self) -> String {
        format!("{} of {}", self.name, self.label)
    }
}

struct Body {
    future: BoxFuture<'static, ()>,
    waker: Waker,
    alarm: Arc<Alarm>,
}

/// Wakes a task: adds its number to the ready tasks, at most once until the task is polled.
struct Alarm {
    executor: Arc<Executor>,
    number: u64,
    waiting: AtomicBool,
}

impl Alarm {
    fn new(executor: &Arc<Executor>, number: u64) -> Arc<Alarm> {
        Arc::new(Alarm { executor: executor.clone(), number, waiting: AtomicBool::new(false) })
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Alarm>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Alarm>) {
        if !self.waiting.swap(true, Ordering::AcqRel) {
            self.executor.0.lock().ready.push(self.number);
        }
    }
}

struct SimTimer {
    executor: Arc<Executor>,
    node: u64,
    at: Option<Time>,
    /// The key of this timer in [`State::timers`].
    set: Option<(Time, u64)>,
}

impl SimTimer {
    fn new(executor: &Arc<Executor>, node: u64) -> SimTimer {
        SimTimer { executor: executor.clone(), node, at: None, set: None }
    }

    fn unset(&mut self) {
        let waker = self.set.take().and_then(|set| self.executor.0.lock().timers.remove(&set));
        // Drop the waker without holding the lock, because this may also drop its task.
        drop(waker);
    }
}

impl Timer for SimTimer {
    fn reset(&mut self, at: Time) {
        if self.at != Some(at) {
            self.unset();
            self.at = Some(at);
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(at) = self.at else { return Poll::Pending };
        let mut state = self.executor.0.lock();
        if state.local_time(self.node) >= at {
            return Poll::Ready(());
        }
        let waker = context.waker().clone();
        let due = state.when(self.node, at);
        // If the clock was changed in the meantime, the timer needs another position.
        let moved = self.set.take_if(|(set, _)| *set != due).and_then(|set| state.timers.remove(&set));
        let set = self.set.unwrap_or_else(|| {
            state.number += 1;
            (due, state.number)
        });
        self.set = Some(set);
        let before = state.timers.insert(set, (waker, self.node));
        drop(state);
        drop((moved, before));
        Poll::Pending
    }
}

impl Drop for SimTimer {
    fn drop(&mut self) {
        self.unset();
    }
}
