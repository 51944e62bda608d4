//! A build that declares another key for a table.

use std::path::Path;

use raft_service::{
    ClusterTime, Position, StateMachine,
    store::{AnyTable, Key, Standalone, Store, StoreResult, Table, Transaction, newtype_key},
};

use super::alone;

/// Has the table only if `IS_LISTED`. A command inserts or removes the row with the default key.
struct Notes<K, const IS_LISTED: bool = true>(K);

impl<K: Key + Default + 'static, const IS_LISTED: bool> Store for Notes<K, IS_LISTED> {
    type Command = bool;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = if IS_LISTED { &[&Table::<K, u8>::new("notes")] } else { &[] };

    fn apply(tables: &mut Transaction, _: Position, inserts: bool) -> StoreResult<()> {
        let (table, key) = (Table::<K, u8>::new("notes"), K::default());
        if inserts { tables.insert(table, &key, &7) } else { tables.remove(table, &key).map(drop) }
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

#[derive(Default)]
struct Id(u64);
newtype_key!(Id(u64));

fn assert_names(error: &str, stored: &str, declared: &str) {
    let expected = format!("`notes` has rows with the key `{stored}`, but this build declares `{declared}`");
    assert!(error.contains(&expected), "{error}");
}

fn snapshot<S: Store>(store: &Standalone<S>) -> Vec<u8> {
    let mut bytes = Vec::new();
    store.snapshot().unwrap()(&mut bytes).unwrap();
    bytes
}

fn restored<S: Store>(mut snapshot: &[u8]) -> Result<Standalone<S>, String> {
    let mut store = Standalone::new();
    store.restore(&mut snapshot).map(|()| store).map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_start_refuses_another_key_while_the_table_has_rows() {
    async fn run<K: Key + Default + 'static>(data: &Path, inserts: bool) -> Result<(), String> {
        let raft = alone::<Notes<K>>(data).await.map_err(|error| error.to_string())?;
        raft.write(inserts).await.unwrap();
        raft.node().shutdown().await;
        Ok(())
    }
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    run::<(u64, u64)>(data, true).await.unwrap();
    assert_names(&run::<(u64, i64)>(data, true).await.unwrap_err(), "(u64, u64)", "(u64, i64)");
    let replay = ["replay", data.to_str().unwrap()];
    let replayed = raft_service::store::builder::<Notes<(u64, i64)>>().run_offline(&replay, &mut Vec::new());
    assert_names(&replayed.unwrap_err().to_string(), "(u64, u64)", "(u64, i64)");
    assert_names(&run::<u8>(data, true).await.unwrap_err(), "(u64, u64)", "(u8)");
    run::<((Id, ()), u64)>(data, false).await.unwrap();
    run::<(u64, i64)>(data, true).await.unwrap();
    assert_names(&run::<(u64, u64)>(data, true).await.unwrap_err(), "(u64, i64)", "(u64, u64)");
}

#[test]
fn a_restore_refuses_another_key_while_the_table_has_rows() {
    let mut store = Standalone::<Notes<(u64, u64, u8)>>::new();
    restored::<Notes<String>>(&snapshot(&store)).unwrap();
    store.apply_at(ClusterTime(0), true).unwrap();
    let direct = snapshot(&store);
    let while_unlisted = snapshot(&restored::<Notes<(), false>>(&direct).unwrap());
    for bytes in [direct, while_unlisted] {
        restored::<Notes<(Id, (u64, u8))>>(&bytes).unwrap();
        let error = restored::<Notes<(u64, i64, u8)>>(&bytes).unwrap_err();
        assert_names(&error, "(u64, u64, u8)", "(u64, i64, u8)");
        assert_names(&restored::<Notes<Vec<u8>>>(&bytes).unwrap_err(), "(u64, u64, u8)", "(Vec<u8>)");
    }
}

/// Release 0.1.6 reads the last row as the capacities of queues.
#[test]
fn rows_without_a_shape_take_that_of_the_first_build_and_keep_their_digest() {
    type First = Notes<(i8, String)>;
    let rows: &[u8] = b"\xC1store\xC1\x01\x0A\0\0\0notes\0\0\x80\0\0\x01\0\0\0\x07";
    let shapes: &[u8] = b"\x06\0\0\0\xF4\x8F\xBF\xBF\0\0\x4E\0\0\0\x82\xACis_inherited\xC3\xA6queues\x81\
        \xB9\xF4\x8F\xBF\xBFnotes\xF4\x8F\xBF\xBF(i8, String)\x83\xA6events\0\xA6source\xA3Set\xA7version\0";
    let mut upgraded = restored::<First>(&[rows, &[0; 4]].concat()).unwrap();
    let bytes = snapshot(&upgraded);
    assert_eq!(bytes, [rows, shapes, &[0; 4]].concat());
    assert_names(&restored::<Notes<(u8, String)>>(&bytes).unwrap_err(), "(i8, String)", "(u8, String)");

    // The first entry stores the version.
    upgraded.advance_to(ClusterTime(0)).unwrap();
    let mut applied = Standalone::<First>::new();
    applied.apply_at(ClusterTime(0), true).unwrap();
    let [first, second] = [upgraded, applied].map(|it| it.digest().unwrap().compute().unwrap());
    assert_eq!(first, second);
}
