//! The handover in APPLIED. The node of 0.1.5 has stopped before it applied several commands that panic.

use std::time::Duration;

use raft_service::{Position, Service, StateMachine};
use serde::{Deserialize, Serialize};

use super::{fixture, orders, unpack};

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Sum(u64);

impl StateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, amount: u64) -> u64 {
        assert!(amount < 100, "a deliberate panic");
        self.0 += amount;
        self.0
    }
}

#[actix_web::test]
async fn only_the_stored_handover_lets_the_next_run_skip_the_commands() {
    for has_handover in [true, false] {
        let mut files = fixture("sixth-handover");
        if !has_handover {
            files.get_mut("/data/raft/APPLIED").unwrap().truncate(40);
        }
        let root = unpack(&files);
        let mut settings = orders::settings(&root.path().join("data"));
        if !has_handover {
            settings.raft.request_timeout = Duration::from_secs(5);
        }
        let raft = Service::builder(Sum::default()).settings(settings).start().await.unwrap();
        assert_eq!(raft.write(1).await.ok(), has_handover.then_some(8));
        raft.node().shutdown().await;
    }
}

#[actix_web::test]
async fn the_handover_keeps_the_previous_snapshot_and_the_idle_time() {
    let root = unpack(&fixture("eighth-handover"));
    let data = root.path().join("data");
    // No command follows the snapshot of the stop.
    let arguments = ["replay", data.to_str().unwrap()];
    let summary = Service::builder(Sum::default()).run_offline(&arguments, &mut Vec::new()).unwrap();
    assert!(summary.contains("applied 1 commands"), "{summary}");

    let raft = Service::builder(Sum::default()).settings(orders::settings(&data)).start().await.unwrap();
    assert_eq!(raft.write(1).await.unwrap(), 8);
    let time = raft.node().status().await.last_log_time;
    assert!(time.0 >= 20_000, "{time:?}");
    raft.node().shutdown().await;
}
