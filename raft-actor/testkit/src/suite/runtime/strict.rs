//! Checks of the optional methods.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use super::{GROUP, Host, TIMEOUT, all, until};
use crate::suite::optional::Lacking;
use raft_actor::{
    internal::missing::Method,
    runtime::{BoxFuture, SharedRuntime, sleep},
};

/// Runs [`all`], and also checks every optional method that is not [`omitted`](crate::suite). Panics if a
/// check fails.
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
    all(host);
}

fn blocked_tasks_delay_no_other_task(runtime: SharedRuntime) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let lacking = Lacking::default();
        lacking.defaults.probe(|| runtime.spawn_apart("probe", Box::pin(async {})));
        lacking.allow_only(&[]);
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
            runtime.spawn_apart("blocked", Box::pin(task));
        }
        until(&runtime, "the tasks of `spawn_apart`", || running.load(Ordering::SeqCst) == count).await;
        let last = running.clone();
        runtime.spawn("ordinary", GROUP, Box::pin(async move { _ = last.fetch_add(1, Ordering::SeqCst) }));
        until(&runtime, "an ordinary task", || running.load(Ordering::SeqCst) > count).await;
        assert!(runtime.now() < end, "a task of `spawn_apart` can block without delaying any other task");
    })
}
