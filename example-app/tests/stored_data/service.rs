//! The data directory of a `Service`, whose commands, outputs and snapshots are in MessagePack.

use std::fs;

use raft_actor::{
    Position, StateMachine,
    sessions::{SessionCommand, SessionId, SessionOutput},
};

use super::{
    below, fixture,
    orders::{self, Orders},
};

#[actix_web::test]
async fn a_service_opens_its_state_and_its_sessions_from_the_snapshot_and_from_the_log_alone() {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    let files = fixture("service");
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
        assert_eq!(service.node().status().await.snapshot.is_some(), has_snapshot);
        service.node().shutdown().await;
    }
}
