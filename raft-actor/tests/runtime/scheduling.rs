//! Tests which threads get the policy `SCHED_BATCH`.

use std::{fs, thread};

use actix_rt::{Arbiter, System};
use raft_actor::{
    runtime::{ActixRuntime, Affinity, Runtime, TokioRuntime, on_worker, use_batch_scheduling},
    types::GroupId,
};
use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy, set_thread_priority_and_policy,
    thread_native_id,
};
use tokio::sync::oneshot;

const SCHED_BATCH: i32 = 3;

/// Returns the niceness and the policy of the calling thread.
fn scheduling() -> [i32; 2] {
    let stat = fs::read_to_string("/proc/thread-self/stat").expect("Linux has this file");
    let fields: Vec<&str> = stat.rsplit_once(')').expect("the name ends").1.split_whitespace().collect();
    [16, 38].map(|field| fields[field].parse().expect("the field is a number"))
}

/// Returns what a thread of a node has. The tests themselves may run under `nice`, `chrt` or systemd.
fn expected() -> [i32; 2] {
    let status = fs::read_to_string("/proc/thread-self/status").expect("Linux has this file");
    let is_filtered = std::env::var_os("INVOCATION_ID").is_some() && status.contains("\nSeccomp:\t2");
    if scheduling() == [0, 0] && !is_filtered { [0, SCHED_BATCH] } else { scheduling() }
}

/// Returns the scheduling of the tasks of two groups, and of blocking work.
async fn scheduling_of(runtime: &dyn Runtime) -> Vec<[i32; 2]> {
    let mut seen = Vec::new();
    for group in 0..2 {
        let (reply, result) = oneshot::channel();
        runtime.spawn(
            "look",
            Affinity::Group(GroupId(group)),
            Box::pin(async { _ = reply.send(scheduling()) }),
        );
        seen.push(result.await.expect("the task runs"));
    }
    seen.extend(on_worker(runtime, "look", scheduling).await);
    seen
}

#[test]
fn only_the_threads_that_a_runtime_starts_use_batch_scheduling() {
    let (before, expected) = (scheduling(), expected());
    let outside = ActixRuntime::new(2).expect("the arbiters start");
    System::new().block_on(async {
        assert_eq!(scheduling_of(&outside).await, [expected; 3]);
        assert_eq!(scheduling_of(&ActixRuntime::new(2).expect("the arbiters start")).await, [expected; 3]);
        assert_eq!(scheduling_of(&TokioRuntime::owned(2).expect("the threads start")).await, [expected; 3]);
        assert_eq!(scheduling_of(&ActixRuntime::on_arbiter(Arbiter::current())).await, [before; 3]);
        assert_eq!(scheduling_of(&TokioRuntime::current()).await, [before; 3]);
    });
    assert_eq!(scheduling(), before);
}

#[test]
fn a_thread_keeps_what_the_operator_has_set() {
    // These have the effect of `renice -n 19` and of `chrt --idle`.
    for policy in [NormalThreadSchedulePolicy::Other, NormalThreadSchedulePolicy::Idle] {
        let check = move || {
            let policy = ThreadSchedulePolicy::Normal(policy);
            set_thread_priority_and_policy(thread_native_id(), ThreadPriority::Min, policy)
                .expect("a thread can lower its priority");
            let set = scheduling();
            assert_ne!(set, [0, 0]);
            use_batch_scheduling();
            assert_eq!(scheduling(), set);
        };
        thread::spawn(check).join().expect("the check passes");
    }
}
