//! Records `eighth-handover.txt`. See `../README.md`.

use std::time::Duration;

use raft_service::{Position, Service, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Sum(u64);

impl StateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

/// Run it with `--node-id 1 --address 127.0.0.1:26801 --members 1=127.0.0.1:26801 --data data --join=false`.
#[actix_web::main]
async fn main() {
    let raft = Service::builder(Sum::default()).start().await.unwrap();
    raft.write(3).await.unwrap();
    raft.node().snapshot().await.unwrap();
    raft.write(4).await.unwrap();
    // Only the handover contains this idle time.
    actix_web::rt::time::sleep(Duration::from_secs(30)).await;
    raft.node().shutdown().await;
}
