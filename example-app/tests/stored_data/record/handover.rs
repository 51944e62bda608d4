//! Records `sixth-handover.txt`. See `../README.md`.

use std::{thread, time::Duration};

use raft_service::{Position, Service, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Sum(u64);

impl StateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, amount: u64) -> u64 {
        // The node must stop before it has skipped all bad commands.
        thread::sleep(Duration::from_millis(500));
        assert!(amount < 100, "a deliberate panic");
        self.0 += amount;
        self.0
    }
}

/// Run it with `--node-id 1 --address 127.0.0.1:26801 --members 1=127.0.0.1:26801 --data data`.
#[actix_web::main]
async fn main() {
    let raft = Service::builder(Sum::default()).start().await.unwrap();
    raft.write(7).await.unwrap();
    for amount in 100..110 {
        let raft = raft.clone();
        actix_web::rt::spawn(async move { raft.write(amount).await });
    }
    actix_web::rt::time::sleep(Duration::from_millis(200)).await;
    raft.node().shutdown().await;
}
