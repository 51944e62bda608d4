//! Data directories of programs that compose the crates themselves.

use std::{collections::BTreeMap, fs, io::Read, path::Path};

use raft_service::{
    Position, Service, Settings, SnapshotView, StateMachine, StateMachineError,
    raft_actor::{
        Node, Sessions, ShutdownOutcome,
        sessions::{SessionCommand, SessionId, SessionLimits, SessionOutput},
    },
    raft_storage_file::{FileLog, FileSnapshots, Identity},
};
use serde::{Deserialize, Serialize};

use crate::support::settings;

/// A state machine like that of the template in release 9cbe1214: postcard commands, and JSON snapshots.
/// After its move to `Service`, an application can delete `snapshot`, but must keep `restore`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Seats<const HAS_SNAPSHOT: bool = true>(BTreeMap<String, String>);

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Hold { seat: String, customer: String },
}

impl<const HAS_SNAPSHOT: bool> StateMachine for Seats<HAS_SNAPSHOT> {
    type Command = Command;
    type Output = Result<(), String>;

    fn apply(&mut self, _: Position, Command::Hold { seat, customer }: Command) -> Result<(), String> {
        if let Some(holder) = self.0.get(&seat) {
            return Err(format!("{holder} has the seat"));
        }
        self.0.insert(seat, customer);
        Ok(())
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let copy = HAS_SNAPSHOT.then(|| self.clone())?;
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &copy)?)))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> Result<(), StateMachineError> {
        *self = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

fn hold(seat: &str, customer: &str) -> Command {
    Command::Hold { seat: seat.to_owned(), customer: customer.to_owned() }
}

fn in_session(session: SessionId, sequence: u64, command: Command) -> SessionCommand<Command> {
    SessionCommand::InSession { session, sequence, lowest_awaited: 1, command }
}

/// Writes a snapshot and later entries as the template of release 9cbe1214 does.
async fn write_old_data(settings: &Settings, log: &Path) -> SessionId {
    let identity = Identity { cluster_id: settings.cluster_id, node_id: settings.node_id };
    let node = settings
        .configure(Node::builder(settings.node_id, Sessions::new(Seats::<true>::default())))
        .unwrap()
        .storage(FileLog::open(log, identity).unwrap())
        .snapshots(FileSnapshots::open(settings.data.join("snapshots"), identity).unwrap())
        .start()
        .await
        .unwrap();
    let opened = node.write(SessionCommand::Open(SessionLimits::default())).await.unwrap();
    let SessionOutput::Opened(session) = opened else { panic!("{opened:?}") };
    node.write(in_session(session, 1, hold("A1", "ada"))).await.unwrap();
    node.write(in_session(session, 2, hold("A1", "bob"))).await.unwrap();
    node.snapshot().await.unwrap();
    node.write(in_session(session, 3, hold("B2", "bob"))).await.unwrap();
    node.write(SessionCommand::WithoutSession(hold("C3", "cyd"))).await.unwrap();
    assert_eq!(node.shutdown().await, ShutdownOutcome::Clean);
    session
}

async fn assert_old_data<const HAS_SNAPSHOT: bool>(raft: &Service<Seats<HAS_SNAPSHOT>>, session: SessionId) {
    let holders = raft.read(|seats| ["A1", "B2", "C3"].map(|seat| seats.0[seat].clone())).await.unwrap();
    assert_eq!(holders, ["ada", "bob", "cyd"]);
    for (sequence, command, output) in [
        (1, hold("A1", "ada"), Ok(())),
        (2, hold("A1", "bob"), Err("ada has the seat".to_owned())),
        (3, hold("B2", "bob"), Ok(())),
    ] {
        let retried = raft.node().write(in_session(session, sequence, command)).await.unwrap();
        assert_eq!(retried, SessionOutput::Output(output), "retry of write {sequence}");
    }
}

#[tokio::test]
async fn a_service_continues_with_the_log_the_snapshot_and_the_sessions_of_the_old_template() {
    continue_with_old_data::<true>().await;
    continue_with_old_data::<false>().await;
}

async fn continue_with_old_data<const HAS_SNAPSHOT: bool>() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[("trailing_entries", "0")]);
    let session = write_old_data(&settings, &settings.data.join("raft")).await;
    // The second start reads a log with both encodings, and the third one a snapshot of the service.
    for start in 0..3 {
        let raft = Service::builder(Seats::<HAS_SNAPSHOT>::default())
            .settings(settings.clone())
            .start()
            .await
            .unwrap();
        assert_old_data(&raft, session).await;
        assert_eq!(raft.read(|seats| seats.0.len()).await.unwrap(), 3 + start);
        raft.write(hold(&format!("D{start}"), "dee")).await.unwrap().unwrap();
        if start == 1 {
            raft.node().snapshot().await.unwrap();
        }
        assert_eq!(raft.node().shutdown().await, ShutdownOutcome::Clean);
    }
}

#[tokio::test]
async fn a_service_does_not_start_empty_next_to_a_log_in_another_directory() {
    for name in ["", "log", "wal", "group0/raft", ".log"] {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(directory.path(), &[]);
        let (old, new) = (settings.data.join(name), settings.data.join("raft"));
        let session = write_old_data(&settings, &old).await;
        // An empty directory, such as a mount point, is no log.
        if name == "wal" {
            fs::create_dir_all(new.join("lost+found")).unwrap();
            fs::write(new.join(".gitkeep"), "").unwrap();
        }
        let start =
            async || Service::builder(Seats::<true>::default()).settings(settings.clone()).start().await;
        let error = start().await.unwrap_err().to_string();
        assert!(error.contains("contains a log, but this program keeps its log in"), "{error}");
        let mut joining = settings.clone();
        joining.join = true;
        let refused = Service::builder(Seats::<true>::default()).settings(joining).start().await;
        assert_eq!(refused.unwrap_err().to_string(), error);
        assert!(!new.join("META").exists());
        if name == "log" {
            fs::rename(old, new).unwrap();
            let raft = start().await.unwrap();
            assert_old_data(&raft, session).await;
            raft.node().shutdown().await;
        }
    }
}
