//! Records `eighth-indexes.txt`. See `../README.md`.

#![allow(dead_code, reason = "the tests use the rest of the shared modules")]

#[path = "../club.rs"]
mod club;
#[path = "../orders.rs"]
mod orders;

use std::{process, time::Duration};

use tokio::time::sleep;

/// Long enough for a snapshot or a receipt.
const SETTLE: Duration = Duration::from_secs(5);

#[actix_web::main]
async fn main() {
    let raft = club::start("data".as_ref()).await;
    for (done, (key, command, output)) in club::requests().into_iter().enumerate() {
        if done == club::FLUSHED {
            sleep(SETTLE).await;
            raft.node().snapshot().await.unwrap();
            sleep(SETTLE).await;
        }
        assert_eq!(club::write(&raft, key, &command).await, output);
    }
    sleep(SETTLE).await;
    // Without a shutdown, the last writes are only in the log.
    process::exit(0);
}
