//! A node is ready for systemd only after it has replayed its own log.

use std::{
    env, fs,
    os::unix::net::UnixDatagram,
    path::Path,
    process::{Command, ExitCode, Stdio},
};

use raft_harness::{process::Process, wait_until};
use raft_service::{
    Position, Queries, Service, Sharded, ShardedService, StateMachine,
    actix_web::{App, HttpServer},
    raft_net_http::run::EXIT_FAILED,
    store::{self, AnyTable, Store, StoreResult, Transaction},
};
use serde::{Deserialize, Deserializer, Serialize, de::Error};
use tempfile::TempDir;

use crate::support::{TIMEOUT, connect, eventually, exchange, settings};

const READY: &str = "READY=1\n";
const EXTEND: &str = "EXTEND_TIMEOUT_USEC=90000000\n";

/// Files in the working directory of the node make this command slow or unreadable.
#[derive(Clone, PartialEq, Serialize)]
struct Order(String);

impl<'de> Deserialize<'de> for Order {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Order, D::Error> {
        let text = String::deserialize(input)?;
        if Path::new("unreadable").exists() {
            Err(D::Error::custom("an older build"))
        } else {
            Ok(Order(text))
        }
    }
}

fn apply() {
    wait_until(TIMEOUT, "the end of the command", || !Path::new("slow").exists());
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Orders;

impl StateMachine for Orders {
    type Command = Order;
    type Output = ();

    fn apply(&mut self, _: Position, _: Order) {
        apply();
    }
}

impl Queries for Orders {
    type Query = String;
    type Answer = ();

    fn answer(&self, _: String) {}
}

impl Sharded for Orders {
    fn command_key(order: &Order) -> Option<impl AsRef<[u8]>> {
        Some(&order.0)
    }

    fn query_key(query: &String) -> Option<impl AsRef<[u8]>> {
        Some(query)
    }
}

impl Store for Orders {
    type Command = Order;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[];
    /// Only a logged command runs again at a start, and can make it slow.
    const LOGS_ROWS: bool = false;

    fn apply(_: &mut Transaction, _: Position, _: Order) -> StoreResult<()> {
        apply();
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

async fn serve(form: &str, address: &str) -> ExitCode {
    // A sharded node waits for the leader of the map for two election timeouts.
    let election_timeout: &str = if form == "sharded" { "10s" } else { "600ms" };
    let flags = [("address", address), ("election_timeout_max_ms", election_timeout)];
    let mut settings = settings("data".as_ref(), &flags);
    settings.raft.notify_systemd = form != "silent";
    match form {
        "stored" => {
            let raft = store::builder::<Orders>().settings(settings).start().await.unwrap();
            raft.with_client_routes().serve(|_| {}).await
        }
        "sharded" => {
            let builder = ShardedService::<Orders>::builder().initial_groups(1).shards(2);
            builder.settings(settings).start().await.unwrap().with_client_routes().serve(|_| {}).await
        }
        "mounted" => {
            let raft = Service::builder(Orders).settings(settings).start().await.unwrap();
            let raft = raft.with_client_routes();
            let routes = raft.routes();
            let server = HttpServer::new(move || App::new().configure(routes.clone()));
            let server = server.workers(1).bind(address).unwrap();
            raft.serve_mounted(|stop| server.shutdown_signal(stop).run()).await
        }
        _ => {
            let raft = Service::builder(Orders).settings(settings).start().await.unwrap();
            raft.with_client_routes().serve(|_| {}).await
        }
    }
}

struct Unit {
    form: &'static str,
    address: String,
    directory: TempDir,
    manager: UnixDatagram,
}

impl Unit {
    /// Leaves a stopped node with a command in its log, and returns the messages of that run.
    fn with_command(form: &'static str) -> (Unit, Vec<String>) {
        let (directory, address) = (tempfile::tempdir().unwrap(), crate::ports::reserve().to_string());
        let manager = UnixDatagram::bind(directory.path().join("notify")).unwrap();
        manager.set_nonblocking(true).unwrap();
        let unit = Unit { form, address, directory, manager };
        unit.write_and_stop();
        crate::support::undo_last_snapshots(unit.directory.path());
        let messages = unit.messages();
        (unit, messages)
    }

    fn write_and_stop(&self) {
        let (process, json) = (self.start(), ["content-type: application/json"]);
        let write = || exchange(connect(&self.address), "POST /raft/v1/write", &json, r#""tea""#);
        eventually(|| (write().status == 200).then_some(()));
        process.signal("TERM");
        assert!(process.wait_for_exit(TIMEOUT).success());
    }

    /// Adds a command that only the log has. After a clean stop, the database would have it too.
    fn outdate_database(&self) {
        let [store, earlier] = ["data/store", "earlier"].map(|name| self.directory.path().join(name));
        assert!(Command::new("cp").arg("-a").args([&store, &earlier]).status().unwrap().success());
        self.write_and_stop();
        fs::remove_dir_all(&store).and_then(|()| fs::rename(&earlier, &store)).unwrap();
        self.messages();
    }

    fn start(&self) -> Process {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "systemd::a_node_extends_its_timeout_until_it_has_replayed_its_log"]);
        command.env("NOTIFYING_FORM", self.form).env("NOTIFYING_ADDRESS", &self.address);
        command.env("NOTIFY_SOCKET", self.directory.path().join("notify")).current_dir(&self.directory);
        Process::spawn(command.stdout(Stdio::null())).unwrap()
    }

    fn next_message(&self) -> Option<String> {
        let mut message = [0; 64];
        let length = self.manager.recv(&mut message).ok()?;
        Some(String::from_utf8_lossy(&message[..length]).into_owned())
    }

    fn messages(&self) -> Vec<String> {
        std::iter::from_fn(|| self.next_message()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_extends_its_timeout_until_it_has_replayed_its_log() {
    if let Ok(form) = env::var("NOTIFYING_FORM") {
        let code = serve(&form, &env::var("NOTIFYING_ADDRESS").unwrap()).await;
        let is_fatal: bool = code == ExitCode::from(EXIT_FAILED);
        std::process::exit(if is_fatal { EXIT_FAILED.into() } else { (code != ExitCode::SUCCESS).into() });
    }
    for form in ["plain", "stored", "sharded", "mounted"] {
        let (unit, _) = Unit::with_command(form);
        if form == "stored" {
            unit.outdate_database();
        }
        let slow = unit.directory.path().join("slow");
        fs::write(&slow, "").unwrap();
        let _process = unit.start();
        for _ in 0..2 {
            assert_eq!(eventually(|| unit.next_message()), EXTEND, "{form}");
        }
        fs::remove_file(slow).unwrap();
        eventually(|| unit.next_message().filter(|message| message == READY));
    }
}

#[test]
fn a_node_that_fails_at_its_own_log_is_never_ready() {
    for form in ["plain", "mounted"] {
        let (unit, _) = Unit::with_command(form);
        fs::write(unit.directory.path().join("unreadable"), "").unwrap();
        assert_eq!(unit.start().wait_for_exit(TIMEOUT).code(), Some(EXIT_FAILED.into()), "{form}");
        assert!(unit.messages().iter().all(|message| message == EXTEND), "{form}");
    }
}

#[test]
fn a_sharded_node_that_outlives_a_failed_group_is_ready() {
    let (unit, _) = Unit::with_command("sharded");
    fs::write(unit.directory.path().join("unreadable"), "").unwrap();
    let _process = unit.start();
    eventually(|| unit.next_message().filter(|message| message == READY));
}

#[test]
fn a_program_can_turn_the_messages_off() {
    assert_eq!(Unit::with_command("silent").1, [""; 0]);
}
