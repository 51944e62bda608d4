//! The scheduling policy of the threads that a node starts.

/// Puts the calling thread under Linux's `SCHED_BATCH` policy. Does nothing on other systems.
///
/// By default, a thread that is woken often preempts the one that wakes it, so it finds only the first
/// message of a batch. Under this policy, it waits for an idle core or for the end of the time slice. Its
/// share of CPU time stays the same.
///
/// The runtimes, the file log and the HTTP server call this on the threads that they start. Call it on the
/// threads of your own storage or transport. Threads and child processes inherit the policy.
///
/// A thread keeps its policy if it has another policy or niceness than the default, or if it has a system
/// call filter other than that of its container. An error only costs speed, so it is not reported.
pub fn use_batch_scheduling() {
    #[cfg(target_os = "linux")]
    linux::use_batch_scheduling();
}

#[cfg(target_os = "linux")]
mod linux {
    use std::{env, fs};

    use thread_priority::{
        NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy, set_thread_priority_and_policy,
        thread_native_id,
    };

    /// `thread_priority` always sets a niceness, too. It maps this priority to 0.
    const NICENESS_ZERO: u8 = 47;

    pub(super) fn use_batch_scheduling() {
        let read = |name: &str| fs::read_to_string(format!("/proc/thread-self/{name}")).unwrap_or_default();
        if may_be_killed(&read("status")) || !has_default_scheduling(&read("stat")) {
            return;
        }
        let Ok(priority) = NICENESS_ZERO.try_into().map(ThreadPriority::Crossplatform) else { return };
        let policy: ThreadSchedulePolicy = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch);
        if let Err(error) = set_thread_priority_and_policy(thread_native_id(), priority, policy) {
            tracing::debug!(?error, "cannot set the scheduling policy SCHED_BATCH");
        }
    }

    /// A filter such as systemd's `SystemCallFilter=~@resources` kills the process for the attempt. The
    /// default filter of a container, which its process 1 has too, allows it. Under systemd, the node itself
    /// can be process 1.
    fn may_be_killed(status: &str) -> bool {
        let filters =
            |status: &str| status.lines().filter(|line| line.starts_with("Seccomp")).collect::<String>();
        let of_container = || filters(&fs::read_to_string("/proc/1/status").unwrap_or_default());
        status.contains("\nSeccomp:\t2")
            && (env::var_os("INVOCATION_ID").is_some() || filters(status) != of_container())
    }

    /// Checks the fields 19 (niceness) and 41 (policy) of `proc_pid_stat(5)`. Field 2 can contain spaces.
    fn has_default_scheduling(stat: &str) -> bool {
        let Some((_, fields)) = stat.rsplit_once(')') else { return false };
        [19, 41].into_iter().all(|field| fields.split_whitespace().nth(field - 3) == Some("0"))
    }
}
