//! Records `ninth-rows.txt`. See `../README.md`.

#![allow(dead_code, reason = "the tests use the rest of the shared modules")]

#[path = "../desks.rs"]
mod desks;
#[path = "../orders.rs"]
mod orders;

use std::{fs::File, process, time::Duration};

use raft_service::{Consistency, store};
use tokio::time::sleep;

/// Long enough for a snapshot, a backup, or a file of the log archive.
const SETTLE: Duration = Duration::from_secs(5);

#[actix_web::main]
async fn main() {
    let archive = [("backup_to", "backups"), ("archive_interval", "1s")];
    let raft = desks::start::<false>(orders::settings_with("data".as_ref(), &archive)).await;
    tokio::spawn(raft.clone().serve(|_| {}));
    // The first backup of the archive comes before the commands.
    sleep(SETTLE).await;
    for (done, (key, command, response)) in desks::requests().into_iter().enumerate() {
        if done == desks::FLUSHED {
            raft.node().snapshot().await.unwrap();
            let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
            backup.write_to(raft.settings().cluster_id, &mut File::create("backup").unwrap()).unwrap();
            let export = ["export", "backup", "--out", "export.jsonl"];
            store::builder::<desks::Desks<false>>().run_offline(&export, &mut Vec::new()).unwrap();
            sleep(SETTLE).await;
        }
        assert_eq!(desks::write(&raft, key, &command).await, response);
    }
    sleep(SETTLE).await;
    // Without a shutdown, the last writes are only in the log.
    process::exit(0);
}
