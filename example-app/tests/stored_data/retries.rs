//! The formats of release 0.1.4: idempotency keys, skipped commands, named outboxes, exports, and the
//! capacities and page checksums of the store. Release 0.1.5 has other commands for keys, and counts the rows
//! in an export. Release 0.1.6 adds packed keys, a first snapshot, the log archive, and plain floats.
//! Release 0.2.0 adds receipts, the origin, and the shapes of keys.
//!
//! `record/shop.rs` writes two rounds of requests. Snapshots, backups and exports have only the first one.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use raft_actor::{ClusterId, shards::shard_of};
use raft_service::{
    FeedEvent, Position, Settings,
    store::{self, AnyTable, Key, Store, StoreResult, Table, Transaction},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tracing::instrument::WithSubscriber;

use super::{
    Files, below, checksum, fixture, orders,
    shop::{ACCOUNT, Form, OUTBOXES, SHARDS, STORED_CAPACITIES, Shop, delivered, purchases},
    unpack,
};

/// In the shard of this account, only the claim of a key can reveal its reuse.
const OTHER_ACCOUNT: &str = "ben";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    DataDirectory,
    LogAlone,
    /// The log, without its first entry, and no later snapshot.
    FirstSnapshot,
    Backup,
    Export,
    Archive,
}

const SOURCES: [Source; 4] = [Source::DataDirectory, Source::LogAlone, Source::Backup, Source::Export];

async fn check_retries(shop: &Shop, files: &Files, round: usize) {
    for (path, item, stored) in purchases(round) {
        // This comes before the retry, which would replace a lost key or claim.
        for account in [OTHER_ACCOUNT, ACCOUNT] {
            assert_eq!(shop.buy(path, &item, account, "other").await, Err(422), "{item} for {account}");
        }
        assert_eq!(shop.buy(path, &item, ACCOUNT, &item).await, stored, "{item}");
    }
    // The log has freed this key, although this build has no retryable output.
    assert_eq!(shop.reserve(round).await, Ok(json!(null)));
    // A session compares no commands, and only its stored output can make this one fail.
    let session = str::from_utf8(&files["/session.json"]).unwrap();
    assert_eq!(shop.buy_in_session(session, round, "other").await, Err(400));
}

/// Returns the settings of a node that has only this source, and the directory with its files.
fn prepare(mut files: Files, form: Form, source: Source) -> (Settings, TempDir) {
    // A node would refuse to replay the log with the capacity of this build.
    files.remove("/data/.initial-state");
    if matches!(source, Source::LogAlone | Source::FirstSnapshot) {
        let first = below(&files, "/first-snapshot").map(|(path, bytes)| (path.to_owned(), bytes.to_vec()));
        let first = Files::from_iter(first);
        assert_eq!(first.is_empty(), source == Source::LogAlone);
        files.retain(|path, _| !path.ends_with(".snap") && !path.starts_with("/data/store/"));
        files.extend(first);
    }
    let root = unpack(&files);
    let path = |name: &str| root.path().join(name).display().to_string();
    let mut settings = orders::settings(path("data").as_ref());
    match source {
        Source::DataDirectory => form.run_offline(&["replay", &path("data")]),
        Source::LogAlone | Source::FirstSnapshot => {}
        Source::Backup => settings.restore = Some(path("backup").into()),
        Source::Export => {
            // jq prints a whole float in this way.
            let export = str::from_utf8(&files["/export.jsonl"]).unwrap().replace(":2.0,", ":2,");
            fs::write(path("export.jsonl"), export).unwrap();
            form.run_offline(&["import", &path("export.jsonl"), "--out", &path("imported")]);
            settings.restore = Some(path("imported").into());
        }
        Source::Archive => {
            form.run_offline(&["replay", &path("backups"), "--out", &path("replayed"), "--other-build"]);
            settings.restore = Some(path("replayed").into());
        }
    }
    if settings.restore.is_some() {
        (settings.data, settings.cluster_id) = (path("restored").into(), ClusterId(2));
    }
    (settings, root)
}

async fn check_source(files: Files, form: Form, source: Source) {
    println!("opening {source:?}");
    let (settings, _root) = prepare(files.clone(), form, source);
    let rounds = if matches!(source, Source::Backup | Source::Export) { 1 } else { 2 };
    let received = Arc::new(Mutex::new([Vec::new(), Vec::new()]));
    let shared = received.clone();
    let shop = Shop::start(form, settings, move |outbox, event: FeedEvent<String>| {
        let (events, event) = (&mut shared.lock().unwrap()[outbox], (event.idempotency_key(), event.value));
        // Delivery is at least once.
        if !events.contains(&event) {
            events.push(event);
        }
        Ok(())
    })
    .await;

    let items = &["tea-1", "pot-1", "erased-1", "tea-2", "pot-2", "erased-2"][..3 * rounds];
    let summary = shop.wait_for(|_| true).await;
    assert_eq!(summary.items, items);
    assert_eq!(summary.note, files.get("/note.json").map(|it| serde_json::from_slice(it).unwrap()));
    for round in 1..=rounds {
        check_retries(&shop, &files, round).await;
    }
    // The key of the refused write is free, this build does not panic, and no retry has taken a number.
    assert_eq!(shop.buy("/buy", "refused", ACCOUNT, "poison").await, Ok(json!([items.len() + 1, "poison"])));

    for (outbox, name) in OUTBOXES.into_iter().enumerate() {
        // The new event follows all recorded ones.
        let events = || received.lock().unwrap()[outbox].clone();
        shop.wait_for(|_| events().iter().any(|it| it.1 == "poison")).await;
        let (keys, values): (Vec<_>, Vec<_>) = events().into_iter().take_while(|it| it.1 != "poison").unzip();
        assert_eq!(values, items[delivered(rounds)[outbox]..], "{name}");
        let waiting = &files[&format!("/waiting-{name}-{rounds}.json")];
        assert_eq!(keys, serde_json::from_slice::<Vec<String>>(waiting).unwrap());
        // The log lacks a capacity that the recorder has only declared.
        if (source, name) != (Source::LogAlone, "charges") {
            shop.wait_for(|it| it.room[outbox] == STORED_CAPACITIES[outbox]).await;
        }
    }
    shop.shutdown.await;
}

async fn check(name: &str, form: Form, sources: &[Source]) {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    for source in sources {
        check_source(fixture(name), form, *source).await;
    }
}

#[actix_web::test]
async fn a_plain_state_keeps_its_keys_its_skips_and_its_named_outboxes() {
    check("fifth-plain", Form::Plain, &SOURCES).await;
}

#[actix_web::test]
async fn the_store_keeps_its_keys_its_skips_and_its_named_outboxes() {
    check("fifth-tables", Form::Tables, &SOURCES).await;
}

#[actix_web::test]
async fn shards_keep_their_keys_their_skips_and_their_named_outboxes() {
    assert_ne!(shard_of(ACCOUNT.as_bytes(), SHARDS), shard_of(OTHER_ACCOUNT.as_bytes(), SHARDS));
    check("fifth-shards", Form::Shards, &SOURCES).await;
}

#[actix_web::test]
async fn each_form_keeps_its_keys_of_the_second_format_and_imports_its_row_counts() {
    for (name, form) in
        [("sixth-plain", Form::Plain), ("sixth-tables", Form::Tables), ("sixth-shards", Form::Shards)]
    {
        let export = String::from_utf8(fixture(name).remove("/export.jsonl").unwrap()).unwrap();
        assert!(export.contains(r#""format":2"#) && export.contains(r#""rows":"#), "{export}");
        check(name, form, &SOURCES).await;
    }
}

#[actix_web::test]
async fn each_form_opens_what_0_1_6_has_stored_without_its_recommended_defaults() {
    check("seventh-plain", Form::Plain, &SOURCES).await;
    check("seventh-tables", Form::Tables, &SOURCES).await;
    check("seventh-shards", Form::Shards, &SOURCES).await;
}

#[actix_web::test]
async fn each_form_opens_its_first_snapshot_its_archive_and_its_plain_floats() {
    // The first snapshot of a store has no state, and shards have no archive.
    for (name, form, sources) in [
        ("seventh-plain-v2", Form::Plain, &[Source::FirstSnapshot, Source::Archive][..]),
        ("seventh-tables-v2", Form::Tables, &[Source::Archive]),
        ("seventh-shards-v2", Form::Shards, &[Source::FirstSnapshot]),
    ] {
        let export = String::from_utf8(fixture(name).remove("/export.jsonl").unwrap()).unwrap();
        assert!(export.contains(r#""format":3"#) && export.contains(":2.0,"), "{export}");
        check(name, form, &[&[Source::DataDirectory, Source::Backup, Source::Export], sources].concat())
            .await;
    }
}

#[actix_web::test]
async fn each_form_keeps_its_origin_and_reproduces_its_recorded_results() {
    for (name, form, sources) in [
        ("eighth-plain", Form::Plain, &[][..]),
        ("eighth-tables", Form::Tables, &[Source::Archive]),
        ("eighth-shards", Form::Shards, &[]),
    ] {
        let files = fixture(name);
        let export = str::from_utf8(&files["/export.jsonl"]).unwrap();
        let keys: Vec<String> = serde_json::from_slice(&files["/waiting-mails-1.json"]).unwrap();
        let origin = format!(r#""origin":"{}""#, keys[0].rsplit_once('-').unwrap().1);
        assert!(export.contains(r#""format":4"#) && export.contains(&origin), "{export}");
        check(name, form, &[&[Source::DataDirectory, Source::Backup, Source::Export], sources].concat())
            .await;
    }
}

#[test]
fn the_stored_receipts_reveal_another_output() {
    for (name, form, source) in [
        ("eighth-plain", Form::Plain, "data"),
        ("eighth-plain", Form::Plain, "backups"),
        ("eighth-shards", Form::Shards, "data"),
    ] {
        let (_, root) = prepare(fixture(name), form, Source::FirstSnapshot);
        let result = form.try_offline(&["replay", root.path().join(source).to_str().unwrap()]);
        let error = result.unwrap_err().to_string();
        assert!(error.contains("Reserve") && error.contains("gets another result"), "{error}");
    }
}

/// A build whose items have the key `K`, and whose commands change no row.
struct OtherTables<K>(K);

impl<K: Key + 'static> Store for OtherTables<K> {
    type Command = Value;
    type Output = Value;
    const TABLES: &[&dyn AnyTable] = &[&Table::<K, String>::new("items")];

    fn apply(_: &mut Transaction, _: Position, _: Value) -> StoreResult<Value> {
        Ok(Value::Null)
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[actix_web::test]
async fn the_store_refuses_other_rows_and_another_key() {
    let (settings, root) = prepare(fixture("eighth-tables"), Form::Tables, Source::DataDirectory);
    let [data, backup] = ["data", "backup"].map(|name| root.path().join(name).display().to_string());
    let replayed = store::builder::<OtherTables<u64>>().run_offline(&["replay", &data], &mut Vec::new());
    let error = replayed.unwrap_err().to_string();
    assert!(error.contains("gets another result"), "{error}");

    let signed = || store::builder::<OtherTables<i64>>();
    let in_backup = signed().run_offline(&["replay", &backup], &mut Vec::new()).unwrap_err().to_string();
    let in_database = signed().settings(settings).start().await.err().unwrap().to_string();
    for error in [in_backup, in_database] {
        assert!(error.contains("`items` has rows with the key `(u64)`"), "{error}");
    }
}

#[test]
fn the_stores_of_0_1_6_have_single_and_packed_keys() {
    for (name, expected) in [("seventh-tables", [true, false]), ("seventh-tables-v2", [false, true])] {
        let database = &fixture(name)["/data/store/state.redb"];
        let prefixes = [0xff, 0xfe].map(|last| [&b"session/"[..], &[0xff; 7], &[last]].concat());
        assert_eq!(prefixes.map(|prefix| database.windows(prefix.len()).any(|it| it == prefix)), expected);
    }
}

/// A store also opens if it rejects its checksums, so only a log message shows the difference.
async fn verifies_whole_database(files: &Files) -> bool {
    let root = unpack(files);
    let (settings, log) = (orders::settings(&root.path().join("data")), root.path().join("messages"));
    let subscriber = tracing_subscriber::fmt().with_writer(fs::File::create(&log).unwrap()).finish();
    let shop = Shop::start(Form::Tables, settings, |_, _| Ok(())).with_subscriber(subscriber).await;
    assert_eq!(shop.wait_for(|_| true).await.items.len(), 6);
    shop.shutdown.await;
    fs::read_to_string(log).unwrap().contains("reading the whole database")
}

#[actix_web::test]
async fn the_store_checks_its_pages_against_the_stored_checksums() {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    let mut files = fixture("fifth-tables");
    assert!(!verifies_whole_database(&files).await);

    // The sector stays valid, but has a wrong checksum for each page.
    let (pages, own) = files.get_mut("/data/store/checksums").unwrap()[512..1024].split_at_mut(508);
    let sector_checksum = |pages: &[u8]| checksum(&[&1_u64.to_le_bytes(), pages].concat()).to_le_bytes();
    assert_eq!(own, sector_checksum(pages));
    pages.fill(7);
    own.copy_from_slice(&sector_checksum(pages));
    assert!(verifies_whole_database(&files).await);
}
