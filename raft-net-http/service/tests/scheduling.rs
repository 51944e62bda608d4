//! The threads of a service share one scheduling policy.

use std::fs;

use raft_service::{raft_actor::runtime::use_batch_scheduling, web};

use crate::support::Single;

/// Returns the policy of a thread, from its directory in `/proc`.
fn policy(thread: &str) -> Option<String> {
    let stat = fs::read_to_string(format!("{thread}/stat")).ok()?;
    Some(stat.rsplit_once(')')?.1.split_whitespace().nth(38)?.to_owned())
}

fn own_policy() -> String {
    policy("/proc/thread-self").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_the_state_machine_and_the_log_use_batch_scheduling_but_the_caller_does_not() {
    let before = own_policy();
    // The tests themselves may run under `nice` or `chrt`.
    let batch = std::thread::spawn(|| {
        use_batch_scheduling();
        own_policy()
    });
    let batch = batch.join().unwrap();
    let node = Single::start(&[]).await;
    tokio::spawn(
        node.raft.clone().serve(|app| _ = app.route("/policy", web::get().to(async || own_policy()))),
    );

    assert_eq!(node.send("GET /policy", &[], "").parts(), (200, batch.as_str()));
    assert_eq!(node.raft.read(|_| own_policy()).await.unwrap(), batch);
    let threads = fs::read_dir("/proc/self/task").unwrap().map(|entry| entry.unwrap().path());
    let mut logs = threads.filter(|it| fs::read(it.join("comm")).is_ok_and(|name| name == b"raft-log-1\n"));
    assert!(logs.any(|log| policy(log.to_str().unwrap()).as_ref() == Some(&batch)));
    assert_eq!(own_policy(), before);
}
