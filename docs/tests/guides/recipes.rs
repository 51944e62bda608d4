//! The recipes for a store, and keys of your own types.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{SHA256, digest};
use raft_harness::http::send;
use raft_service::{
    Caller, ClusterTime, Consistency, Error, ErrorKind, Login, Position,
    store::{
        self, AnyTable, CustomKey, Index, Schedule, Standalone, Store, StoreResult, StoreService, Table,
        Transaction,
    },
    testing::Cluster,
    tokio, web,
};
use serde::{Deserialize, Serialize};

// ANCHOR: tables
/// The tenant, and the id of the note.
type NoteKey = (u64, u64);

store::tables! {
    /// The user of each key's hash.
    const API_KEYS: Table<[u8; 32], String> = Table::new("api_keys");
    const TENANTS: Table<u64, String> = Table::new("tenants");
    const NOTES: Table<NoteKey, String> = Table::new("notes");
    const BY_WORD: Index<NoteKey, String, (u64, String)> = NOTES.multi_index("by_word", |key, text| {
        text.split_whitespace().map(|word| (key.0, word.to_lowercase())).collect()
    });
    const DELETIONS: Schedule<u64> = Schedule::new("deletions", delete_notes);
    const REWRITE: Schedule<NoteKey> = Schedule::new("rewrite", rewrite_notes);
}

/// Commands wait for a step, so it must be short.
const STEP_ROWS: usize = 200;
// ANCHOR_END: tables

// ANCHOR: login
fn hash(api_key: &str) -> [u8; 32] {
    digest(&SHA256, api_key.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn login(raft: StoreService<App>) -> Login {
    Login::new(async move |headers| {
        let (hash, recent) = (hash(headers.bearer()?), Consistency::Within(Duration::from_secs(1)));
        let read = |level| raft.read_with(level, move |tables| tables.get(API_KEYS, &hash));
        // A key can be newer than the recent state.
        let user = match read(recent).await?? {
            None => read(Consistency::Linearizable).await??,
            user => user,
        };
        user.ok_or_else(|| Error::new(ErrorKind::Unauthenticated, "the API key is unknown"))
    })
}
// ANCHOR_END: login

// ANCHOR: delete
fn delete_tenant(tables: &mut Transaction, tenant: u64) -> StoreResult<()> {
    tables.remove(TENANTS, &tenant)?;
    tables.schedule(DELETIONS, &tenant, tables.now())
}

fn delete_notes(tables: &mut Transaction, _: Position, tenant: u64) -> StoreResult<()> {
    let page = tables.scan(NOTES).prefix(&tenant).page(None, STEP_ROWS)?;
    for (key, _) in &page.rows {
        tables.remove(NOTES, key)?;
    }
    if page.next.is_some() {
        tables.schedule(DELETIONS, &tenant, tables.now())?;
    }
    Ok(())
}
// ANCHOR_END: delete

// ANCHOR: rewrite
fn begin_rewrite(tables: &mut Transaction) -> StoreResult<()> {
    tables.schedule(REWRITE, &(0, 0), tables.now())
}

fn rewrite_notes(tables: &mut Transaction, _: Position, first: NoteKey) -> StoreResult<()> {
    let rows: Vec<_> = tables.range(NOTES, first..)?.take(STEP_ROWS + 1).collect::<StoreResult<_>>()?;
    for (key, text) in rows.iter().take(STEP_ROWS) {
        tables.insert(NOTES, key, &text.trim().to_owned())?;
    }
    if let Some((next, _)) = rows.get(STEP_ROWS) {
        tables.schedule(REWRITE, next, tables.now())?;
    }
    Ok(())
}
// ANCHOR_END: rewrite

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    SetKey([u8; 32], Option<String>),
    AddTenant { tenant: u64, notes: u64 },
    DeleteTenant(u64),
    Rewrite,
}

struct App;

impl Store for App {
    type Command = Command;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = TABLES;

    fn apply(tables: &mut Transaction, _: Position, command: Command) -> StoreResult<()> {
        match command {
            Command::SetKey(hash, Some(user)) => tables.insert(API_KEYS, &hash, &user),
            Command::SetKey(hash, None) => tables.remove(API_KEYS, &hash).map(drop),
            Command::AddTenant { tenant, notes } => {
                tables.create(TENANTS, &tenant, &"Acme".to_owned())?;
                (0..notes).try_for_each(|id| tables.create(NOTES, &(tenant, id), &" A note ".to_owned()))
            }
            Command::DeleteTenant(tenant) => delete_tenant(tables, tenant),
            Command::Rewrite => begin_rewrite(tables),
        }
    }

    fn is_refusal((): &()) -> bool {
        false
    }
}

/// Returns the notes of two tenants after the command and all its steps.
fn notes_after(command: Command) -> (Standalone<App>, Vec<(NoteKey, String)>) {
    let mut store = Standalone::<App>::new();
    for tenant in [1, 2] {
        store.apply_at(ClusterTime(0), Command::AddTenant { tenant, notes: 450 }).unwrap();
    }
    store.apply_at(ClusterTime(0), command).unwrap();
    store.advance_to(ClusterTime(1)).unwrap();
    let notes = store.view().scan(NOTES).rows().unwrap().collect::<StoreResult<_>>().unwrap();
    (store, notes)
}

#[test]
fn a_deleted_tenant_loses_all_its_notes_and_words() {
    let (store, notes) = notes_after(Command::DeleteTenant(1));
    assert!(notes.len() == 450 && notes.iter().all(|((tenant, _), _)| *tenant == 2));
    let view = store.view();
    let found =
        |tenant| view.index(BY_WORD).unwrap().unwrap().prefix(&tenant).prefix("note").keys().unwrap().count();
    assert_eq!([1, 2].map(found), [0, 450]);
}

#[test]
fn a_rewrite_reaches_every_note_and_ends() {
    let (store, notes) = notes_after(Command::Rewrite);
    assert!(notes.len() == 900 && notes.iter().all(|(_, text)| text == "A note"));
    assert_eq!(store.view().scheduled(REWRITE).unwrap().count(), 0);
}

#[tokio::test]
async fn a_new_api_key_works_at_once_and_a_removed_one_ends() {
    let cluster = Cluster::start(async |settings| {
        let raft = store::builder::<App>().settings(settings).start().await?;
        let me = async |Caller(user): Caller<String>| user;
        let routes = move |app: &mut web::ServiceConfig| _ = app.route("/me", web::get().to(me));
        tokio::spawn(raft.clone().with_login(login(raft.clone())).serve(routes));
        Ok(raft)
    });
    let leader = cluster.leader().await;
    let me = || {
        send(
            cluster.address(leader % 3 + 1),
            "GET /me",
            "host: localhost\r\nauthorization: Bearer key\r\n",
            "",
        )
    };
    raft_harness::wait_for(Duration::from_secs(60), "a refusal", || me().contains(" 401 ").then_some(()));
    cluster.node(leader).write(Command::SetKey(hash("key"), Some("ada".to_owned()))).await.unwrap();
    assert!(me().ends_with("ada"));
    cluster.node(leader).write(Command::SetKey(hash("key"), None)).await.unwrap();
    tokio::time::sleep(Duration::from_millis(1100)).await;
    assert!(me().contains(" 401 "));
}

// ANCHOR: keys
#[derive(Clone, Copy, Debug, PartialEq)]
enum Status {
    Open = 0,
    Closed = 1,
}

impl CustomKey for Status {
    type Stored = u8;

    fn to_stored(&self) -> u8 {
        *self as u8
    }

    fn from_stored(stored: u8) -> Option<Status> {
        [Status::Open, Status::Closed].into_iter().find(|it| *it as u8 == stored)
    }
}

/// A date from 1970 on, in whole milliseconds like `tables.now()`.
#[derive(Debug, PartialEq)]
struct Date(SystemTime);

impl CustomKey for Date {
    type Stored = u64;

    fn to_stored(&self) -> u64 {
        self.0.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
    }

    fn from_stored(millis: u64) -> Option<Date> {
        UNIX_EPOCH.checked_add(Duration::from_millis(millis)).map(Date)
    }
}
// ANCHOR_END: keys

#[test]
fn an_enum_and_a_date_survive_as_keys() {
    assert_eq!([0, 1, 2].map(Status::from_stored), [Some(Status::Open), Some(Status::Closed), None]);
    let date = Date(UNIX_EPOCH + Duration::from_millis(1_767_225_600_001));
    assert_eq!((Date::from_stored(date.to_stored()), Status::Closed.to_stored()), (Some(date), 1));
}
