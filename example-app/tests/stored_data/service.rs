//! The data directory of a `Service`, whose commands, outputs and snapshots are in MessagePack.

use std::fs;

use example_app::sharded::Store;
use raft_actor::{
    Position, ShardId, StateMachine,
    sessions::{SessionCommand, SessionId, SessionOutput},
};
use raft_service::{Conversion, Service, ShardedService};
use serde_json::{Value, from_value, json};

use super::{
    below, fixture,
    orders::{self, Orders},
};

#[actix_web::test]
async fn a_service_opens_its_state_and_its_sessions_from_the_snapshot_and_from_the_log_alone() {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    for name in ["service", "third-service"] {
        check_service(name).await;
    }
}

async fn check_service(name: &str) {
    let files = fixture(name);
    let session = SessionId(serde_json::from_slice(&files["/session.json"]).unwrap());
    for has_snapshot in [true, false] {
        let data = tempfile::tempdir().unwrap();
        for (path, bytes) in below(&files, "/data/").filter(|it| has_snapshot || !it.0.ends_with(".snap")) {
            let path = data.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, bytes)).unwrap();
        }
        let (service, mut expected) = (orders::start(data.path()).await, Orders::default());
        let opened = service.read(Orders::clone).await.unwrap();
        for (sequence, command) in (1..).zip(orders::commands()) {
            let output = expected.apply(Position::default(), command.clone());
            let retry = SessionCommand::InSession { session, sequence, lowest_awaited: 1, command };
            assert_eq!(service.node().write(retry).await, Ok(SessionOutput::Output(output)));
        }
        assert_eq!(opened, expected);
        assert_eq!(service.read(Orders::clone).await.unwrap(), expected);
        // From the log alone, the node takes its first snapshot at an earlier entry.
        let snapshot = service.node().status().await.snapshot;
        assert_eq!(snapshot.is_some_and(|it| it.last.index.0 == 7), has_snapshot);
        service.node().shutdown().await;
    }
}

/// A snapshot has the format of a backup.
#[test]
fn a_snapshot_of_release_0_1_2_is_exported_and_imported() {
    let (files, root) = (fixture("third-service"), tempfile::tempdir().unwrap());
    let [old, export, new] =
        ["old", "export", "new"].map(|name| root.path().join(name).display().to_string());
    fs::write(&old, below(&files, "/data/snapshots/").next().unwrap().1).unwrap();
    for arguments in [["export", &old, "--out", &export], ["import", &export, "--out", &new]] {
        Service::builder(Orders::default()).run_offline(&arguments, &mut Vec::new()).unwrap();
    }
    let [before, after] = [old, new].map(|file| Conversion::from_memory(file, Orders::default()).unwrap().0);
    assert!(before == after && after != Orders::default());
}

#[actix_web::test]
async fn a_sharded_service_opens_the_shards_and_the_sessions_of_a_composed_release() {
    let files = fixture("second-shards");
    let checks: Vec<Value> = serde_json::from_slice(&files["/checks.json"]).unwrap();
    assert!(checks.len() > 10);
    // There is no snapshot 0, so that start reads the log alone.
    for snapshot in [0, 2] {
        let data = tempfile::tempdir().unwrap();
        for (path, bytes) in below(&files, "/data/").chain(below(&files, &format!("/snapshot-{snapshot}/"))) {
            let path = data.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, bytes)).unwrap();
        }
        let builder = ShardedService::<Store>::builder().settings(orders::settings(data.path()));
        let service = builder.start().await.unwrap();
        for check in &checks {
            let number = |name: &str| check["headers"][name].as_str().unwrap().parse::<u64>().unwrap();
            let found = if check["path"] == "/raft/v1/query" {
                json!(service.query(from_value(check["body"].clone()).unwrap()).await.unwrap())
            } else {
                let (session, sequence) = (SessionId(number("raft-session")), number("raft-sequence"));
                let command = from_value(check["body"].clone()).unwrap();
                let retry = SessionCommand::InSession { session, sequence, lowest_awaited: 1, command };
                let output = service.node().write_to(ShardId(number("raft-shard") as u32), retry).await;
                let Ok(SessionOutput::Output(output)) = output else { panic!("{output:?}") };
                json!(output)
            };
            assert_eq!(found, check["response"], "from snapshot {snapshot}: {}", check["body"]);
        }
        service.groups().shutdown().await;
    }
}
