//! Records the fixtures `plain`, `tables` and `shards`. See `../README.md`.

#![allow(dead_code, reason = "the tests use the rest of the shared modules")]

#[path = "../orders.rs"]
mod orders;
#[path = "../shop.rs"]
mod shop;

use std::{collections::BTreeSet, env, fs, process, sync::Mutex, time::Duration};

use actix_web::test::TestRequest;
use raft_actor::shards::{ShardMap, shard_of};
use raft_service::{FeedEvent, StateMachineError};
use serde_json::{Value, json};
use shop::{ACCOUNT, Form, OUTBOXES, SHARDS, STORED_CAPACITIES, Shop, delivered, purchases};
use tokio::time::sleep;

/// Long enough for a snapshot, a backup, or a file of the log archive.
const SETTLE: Duration = Duration::from_secs(10);

/// The items that the receiver of each outbox accepts.
static ACCEPTED: Mutex<BTreeSet<(usize, String)>> = Mutex::new(BTreeSet::new());

fn receive(outbox: usize, event: FeedEvent<String>) -> Result<(), StateMachineError> {
    let is_accepted = ACCEPTED.lock().unwrap().contains(&(outbox, event.value));
    if is_accepted { Ok(()) } else { Err("the receiver is down".into()) }
}

async fn write(shop: &Shop, action: Value) {
    shop.post("/raft/v1/write", &[], json!([ACCOUNT, action])).await.unwrap();
}

async fn record_round(shop: &Shop, session: &str, round: usize) {
    assert_eq!(shop.buy_in_session(session, round, &format!("poison-session-{round}")).await, Err(400));
    for (path, item, stored) in purchases(round) {
        let result = shop.buy(path, &item, ACCOUNT, &item).await;
        match stored {
            Err(410) => write(shop, json!({"EraseReceipt": item})).await,
            _ => assert_eq!(result, stored),
        }
    }

    let items = shop.wait_for(|_| true).await.items;
    for (outbox, count) in delivered(round).into_iter().enumerate() {
        ACCEPTED.lock().unwrap().extend(items[..count].iter().map(|item| (outbox, item.clone())));
        shop.wait_for(|it| it.room[outbox] == STORED_CAPACITIES[outbox] - items.len() + count).await;
        let name = OUTBOXES[outbox];
        let events = shop.post("/raft/v1/outboxes/events", &[], json!({"outbox": name})).await.unwrap();
        let keys = Value::from_iter(events.as_array().unwrap().iter().map(|event| event["key"].clone()));
        fs::write(format!("waiting-{name}-{round}.json"), keys.to_string()).unwrap();
    }
}

async fn move_shard(shop: &Shop, shard: u32) {
    let map = async || -> ShardMap {
        serde_json::from_slice(&shop.send(TestRequest::get().uri("/raft/v1/shards")).await.1).unwrap()
    };
    let to = 3 - map().await.shards[shard as usize].group.0;
    shop.post("/raft/v1/shards", &[], json!({"move": {"shard": shard, "to": to}})).await.unwrap();
    while !map().await.is_settled() {
        sleep(Duration::from_millis(100)).await;
    }
}

#[actix_web::main]
async fn main() {
    let form = match env::args().nth(1).as_deref() {
        Some("plain") => Form::Plain,
        Some("tables") => Form::Tables,
        Some("shards") => Form::Shards,
        _ => panic!("pass plain, tables or shards"),
    };
    let archive = [("backup_to", "backups"), ("archive_interval", "1s")];
    let more: &[_] = if form == Form::Shards { &[] } else { &archive };
    let mut settings = orders::settings_with("data".as_ref(), more);
    settings.raft.idempotency_user_keys_max = Some(6);
    let shop = Shop::start(form, settings, receive).await;
    write(&shop, json!({"ResizeMails": STORED_CAPACITIES[1]})).await;
    // The first snapshots and the first backup of the archive come before the other commands.
    sleep(SETTLE).await;
    let copy = "find data -name '*.snap' -exec install -D {} first-snapshot/{} ';'";
    assert!(process::Command::new("sh").args(["-c", copy]).status().unwrap().success());
    let note = json!({"float": 2.0, "integer": 2});
    fs::write("note.json", note.to_string()).unwrap();
    write(&shop, json!({"Note": note})).await;
    let shard = shard_of(ACCOUNT.as_bytes(), SHARDS).0;
    let header = ("raft-shard", &*shard.to_string());
    let header = (form == Form::Shards).then_some(header);
    let session = shop.post("/raft/v1/session", header.as_slice(), json!({})).await.unwrap();
    let session = session["session"].to_string().replace('"', "");
    fs::write("session.json", &session).unwrap();

    // The tests get another output for this command, so the snapshot must contain it.
    assert_eq!(shop.reserve(1).await, Ok(json!([0, "later"])));
    record_round(&shop, &session, 1).await;
    if form == Form::Shards {
        move_shard(&shop, shard).await;
        for group in ["0", "1", "2"] {
            shop.post("/raft/v1/snapshot", &[("raft-group", group)], json!({})).await.unwrap();
        }
    } else {
        shop.post("/raft/v1/snapshot", &[], json!({})).await.unwrap();
    }
    fs::write("backup", shop.send(TestRequest::get().uri("/raft/v1/backup")).await.1).unwrap();
    form.run_offline(&["export", "backup", "--out", "export.jsonl"]);
    record_round(&shop, &session, 2).await;
    // The user has too many keys. With shards, the node claims this one and then releases it.
    assert_eq!(shop.buy("/buy", "refused", ACCOUNT, "cup").await, Err(429));
    sleep(SETTLE).await;
    // Without a shutdown, the last writes are only in the log.
    process::exit(0);
}
