//! A store for usage events in two versions, and a cluster of it.

use std::{
    error::Error,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use raft_harness::any_program::raftctl;
use raft_service::{
    Position, Settings,
    store::{self, AnyTable, FeedTable, Index, Sequence, Store, StoreResult, Table, Transaction},
    testing::Cluster,
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::support::{patient, slow_elections};

/// Each field has a type that JSON could change.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Event {
    subject: String,
    units: u64,
    share: f32,
    place: Place,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Place {
    city: String,
}

const EVENTS: Table<(String, i64), Event> = Table::new("events").correctable();
const BY_SUBJECT: Index<(String, i64), Event, (String, String)> =
    EVENTS.index("by_subject", |(tenant, _), event| (tenant.clone(), event.subject.clone()));
const USERS: Table<u32, String> = Table::new("users").correctable();
const BY_EMAIL: Index<u32, String, String> =
    USERS.index("by_email", |id, email| email_of(*id, email)).unique().since(2);
const FILES: Table<Vec<u8>, u8> = Table::new("files").correctable();
const TOTALS: Table<String, u64> = Table::new("totals");
const IDS: Sequence = Sequence::new("ids");
const NEWS: FeedTable<i64> = FeedTable::new("news", 10);

/// Holds the leader before the last step of the new index, so that the status can't miss the progress.
pub(super) static FILL_WAITS: AtomicBool = AtomicBool::new(false);

fn email_of(id: u32, email: &str) -> String {
    while id == 0 && FILL_WAITS.load(SeqCst) {
        thread::sleep(Duration::from_millis(10));
    }
    email.to_owned()
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) enum Command {
    /// The tenant, the id and the subject.
    Record(String, i64, String),
    /// The first id, the number of users, and the difference between an id and the number in its email.
    Register(u32, u32, u32),
}

pub(super) struct Meter<const VERSION: u32>;

impl<const VERSION: u32> Store for Meter<VERSION> {
    type Command = Command;
    type Output = ();
    const VERSION: u32 = VERSION;
    const TABLES: &[&dyn AnyTable] = match VERSION {
        1 => &[&EVENTS, &BY_SUBJECT, &USERS, &FILES, &TOTALS, &IDS, &NEWS],
        _ => &[&EVENTS, &BY_SUBJECT, &USERS, &FILES, &TOTALS.until(2), &IDS, &NEWS, &BY_EMAIL],
    };

    fn apply(tables: &mut Transaction, at: Position, command: Command) -> StoreResult<()> {
        match command {
            Command::Record(tenant, id, subject) => {
                let total: u64 = tables.next_id(IDS)?;
                tables.insert(TOTALS, &tenant, &total)?;
                tables.insert(FILES, &vec![1, 2], &0)?;
                tables.insert(EVENTS, &(tenant, id), &Event { subject, ..Event::default() })?;
                tables.publish(NEWS, at, &id)?;
            }
            Command::Register(first, count, difference) => {
                for id in first..first + count {
                    tables.insert(USERS, &id, &format!("{:04}@example.org", id - difference))?;
                }
            }
        }
        Ok(())
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

async fn serve<const VERSION: u32>(settings: Settings) -> Result<(), Box<dyn Error>> {
    // A start also calls the function of the index. The fill begins only once the last new node serves.
    let hold_fill = |waits: bool| _ = (VERSION == 2).then(|| FILL_WAITS.store(waits, SeqCst));
    hold_fill(false);
    let raft = store::builder::<Meter<VERSION>>().settings(settings).start().await?;
    hold_fill(true);
    tokio::spawn(raft.with_client_routes().serve(|_| {}));
    Ok(())
}

pub(super) struct Site {
    pub(super) cluster: Cluster<Settings>,
    /// The first data directory of node 1.
    pub(super) data: String,
    starts_version_2: Arc<AtomicBool>,
    directory: TempDir,
}

impl Site {
    pub(super) fn start(change: impl Fn(&mut Settings) + Send + Sync + 'static) -> Site {
        let starts_version_2: Arc<AtomicBool> = Arc::default();
        let is_new: Arc<AtomicBool> = starts_version_2.clone();
        let cluster = Cluster::start(async move |mut settings| {
            change(&mut settings);
            let own: Settings = patient(slow_elections(settings.clone()));
            match is_new.load(SeqCst) {
                false => serve::<1>(own).await?,
                true => serve::<2>(own).await?,
            }
            Ok(settings)
        });
        let data: String = cluster.node(1).data.display().to_string();
        Site { cluster, data, starts_version_2, directory: tempfile::tempdir().unwrap() }
    }

    /// Runs another store, whose outbox `mails` stops at the value 2.
    pub(super) fn of<S: Store>(change: fn(&mut Settings)) -> Site {
        let cluster = Cluster::start(async move |mut settings| {
            change(&mut settings);
            let raft =
                store::builder::<S>().settings(patient(slow_elections(settings.clone()))).start().await?;
            raft.deliver_outbox("mails", async |mail: raft_service::FeedEvent<u32>| {
                if mail.value == 2 { Err("the receiver is down".into()) } else { Ok(()) }
            });
            tokio::spawn(raft.with_client_routes().serve(|_| {}));
            Ok(settings)
        });
        let data: String = cluster.node(1).data.display().to_string();
        Site { cluster, data, starts_version_2: Arc::default(), directory: tempfile::tempdir().unwrap() }
    }

    pub(super) fn upgrade(&mut self, node: u64) {
        self.starts_version_2.store(true, SeqCst);
        self.cluster.restart(node);
    }

    pub(super) fn address(&self, node: u64) -> String {
        self.cluster.address(node)
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Uses node 1. An error begins with its exit code.
    pub(super) fn raftctl(&self, arguments: &[&str]) -> Result<String, String> {
        raftctl(&self.address(1), arguments).map_err(|error| format!("{}: {error}", error.exit_code()))
    }

    pub(super) fn write(&self, command: Value) {
        self.raftctl(&["write", &command.to_string()]).unwrap();
    }

    pub(super) fn table(&self, arguments: &str) -> Result<String, String> {
        self.raftctl(&Vec::from_iter(["--json", "table"].into_iter().chain(arguments.split_whitespace())))
    }

    /// Runs a subcommand of `table` with a file.
    pub(super) fn feed(&self, command: &str, lines: &str) -> Result<String, String> {
        fs::write(self.path("lines"), lines).unwrap();
        self.raftctl(&["table", command, &self.path("lines")])
    }
}

/// Gives a node the certificates and the tokens in this directory.
pub(super) fn secure(settings: &mut Settings, directory: &Path) {
    let [certs, tokens] = [format!("certs/node-{}", settings.node_id), "tokens".to_owned()];
    let [certs, tokens] = [certs, tokens].map(|name| directory.join(name).display().to_string());
    let (id, members) = (settings.node_id.to_string(), format!("{}={}", settings.node_id, settings.address));
    let flags = [("node_id", &*id), ("address", &settings.address), ("members", &members)];
    let read = crate::support::settings(
        &settings.data,
        &[&flags[..], &[("certs", &certs), ("tokens", &tokens)]].concat(),
    );
    (settings.tls, settings.tokens) = (read.tls, read.tokens);
}

/// Returns the first digits of what `openssl x509 -fingerprint -sha256` prints.
pub(super) fn fingerprint(directory: &Path) -> String {
    let certificate = CertificateDer::from_pem_file(directory.join("cert.pem")).unwrap();
    Sha256::digest(certificate)[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}
