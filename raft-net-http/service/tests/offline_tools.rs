//! Exports, replays, conversions, drills and erasure, with an auction house after its first release.

mod archives;
mod conversions;
mod edits;
mod erased_copies;
mod exports;
mod house;
mod logged_rows;
mod replays;
mod scenes;
mod texts;

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use raft_service::{
    BatchStateMachine, Consistency, FeedEvent, Service, ServiceBuilder, Sharded, ShardedService,
    ShardedServiceBuilder,
    raft_actor::{
        ClusterId,
        sessions::{SessionCommand, SessionId, SessionLimits, SessionOutput},
    },
};
use serde_json::Value;
use tempfile::TempDir;

use self::house::{Command, Effect, Output};
use crate::support::settings;

trait Auction: BatchStateMachine<Command = Command, Output = Output> {}

impl<M: BatchStateMachine<Command = Command, Output = Output>> Auction for M {}

/// The directory of a test.
struct Folder(TempDir);

impl Folder {
    fn new() -> Folder {
        Folder(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    /// Starts a single node in the directory `name`.
    async fn start<S: 'static, M: BatchStateMachine>(
        &self,
        builder: ServiceBuilder<S, M>,
        name: &str,
        flags: &[(&str, &str)],
    ) -> Service<S, M> {
        builder.settings(settings(Path::new(&self.path(name)), flags)).start().await.unwrap()
    }

    async fn restore<S: 'static, M: BatchStateMachine>(
        &self,
        builder: ServiceBuilder<S, M>,
        backup: &str,
    ) -> Service<S, M> {
        self.start(
            builder,
            &format!("from-{backup}"),
            &[("restore", &self.path(backup)), ("cluster_id", "2")],
        )
        .await
    }

    async fn start_sharded<S: 'static, M: Sharded>(
        &self,
        builder: ShardedServiceBuilder<S, M>,
        name: &str,
        flags: &[(&str, &str)],
    ) -> ShardedService<S, M> {
        let builder = builder.shards(4).initial_groups(2);
        builder.settings(settings(Path::new(&self.path(name)), flags)).start().await.unwrap()
    }

    async fn save<S: 'static, M: BatchStateMachine>(&self, raft: &Service<S, M>, name: &str) -> String {
        let backup = raft.node().backup(Consistency::Linearizable).await.unwrap();
        backup.write_to(raft.settings().cluster_id, &mut File::create(self.path(name)).unwrap()).unwrap();
        self.path(name)
    }

    async fn save_shards<S: 'static, M: Sharded>(&self, raft: &ShardedService<S, M>, name: &str) -> String {
        let mut backup = raft.node().backup(ClusterId(1), Consistency::Linearizable).await.unwrap();
        let mut bytes = Vec::new();
        while let Some(piece) = backup.next_piece().await.unwrap() {
            bytes.extend(piece);
        }
        fs::write(self.path(name), bytes).unwrap();
        self.path(name)
    }

    /// Imports this text into the backup `name`.
    fn import(&self, program: impl Program, text: impl AsRef<[u8]>, name: &str) -> Result<String, String> {
        let (file, out) = (self.path("import.jsonl"), self.path(name));
        fs::write(&file, text).unwrap();
        let before = files(self.0.path());
        let result = program.run(&["import", &file, "--out", &out]);
        assert!(result.is_ok() || files(self.0.path()) == before, "a failed import leaves nothing behind");
        result.map(|_| out)
    }
}

/// A builder that runs subcommands.
trait Program: Sized {
    /// Returns the summary or the error.
    fn run_with(self, arguments: &[&str], out: &mut Vec<u8>) -> Result<String, String>;

    /// Returns the standard output.
    fn run(self, arguments: &[&str]) -> Result<String, String> {
        let mut out = Vec::new();
        let result = self.run_with(arguments, &mut out);
        assert!(result.is_ok() || out.is_empty() || arguments[0] == "replay", "the output is partial");
        result.map(|_| String::from_utf8(out).unwrap())
    }
}

impl<S: 'static, M: BatchStateMachine> Program for ServiceBuilder<S, M> {
    fn run_with(self, arguments: &[&str], out: &mut Vec<u8>) -> Result<String, String> {
        self.run_offline(arguments, out).map_err(|error| error.to_string())
    }
}

impl<S: 'static, M: Sharded> Program for ShardedServiceBuilder<S, M> {
    fn run_with(self, arguments: &[&str], out: &mut Vec<u8>) -> Result<String, String> {
        self.run_offline(arguments, out).map_err(|error| error.to_string())
    }
}

fn values(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the path and the content of each file below a directory.
fn files(folder: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        // A running node can delete a file in the meantime.
        all.extend(if path.is_dir() {
            files(&path)
        } else {
            vec![(path.clone(), fs::read(path).unwrap_or_default())]
        });
    }
    all.sort();
    all
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, parts: &[&str]) {
    let Err(error) = result.map_err(|error| error.to_string()) else { panic!("expected {parts:?}") };
    assert!(parts.iter().all(|part| error.contains(part)), "expected {parts:?} in: {error}");
}

/// The keys and the events that a receiver has got.
type Received = Arc<Mutex<Vec<(String, Effect)>>>;

fn deliver<S: 'static, M: Auction>(raft: &Service<S, M>, received: &Received) {
    let received = received.clone();
    raft.deliver("effects", Command::Delivered, move |event: FeedEvent<Effect>| {
        received.lock().unwrap().push((event.idempotency_key(), event.value));
        async { Ok(()) }
    });
}

/// Opens or resumes the session of a producer.
fn open_named<C>(client: u64) -> SessionCommand<C> {
    SessionCommand::OpenNamed { name: "office".to_owned(), client, limits: SessionLimits::default() }
}

/// Writes in the named session, as a producer that has just started.
async fn write_as<S: 'static, M: BatchStateMachine>(
    raft: &Service<S, M>,
    sequence: u64,
    command: M::Command,
) -> SessionOutput<M::Output> {
    let session: SessionId = match raft.node().write(open_named(fastrand::u64(..))).await.unwrap() {
        SessionOutput::Opened(session) | SessionOutput::Resumed(session) => session,
        _ => panic!("the session is not open"),
    };
    raft.node()
        .write(SessionCommand::InSession { session, sequence, lowest_awaited: 1, command })
        .await
        .unwrap()
}
