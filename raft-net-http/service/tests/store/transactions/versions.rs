//! A version that replaces a unique index with a stricter one.

use raft_harness::any_program::raftctl;
use raft_service::{
    ClusterTime, Position,
    raft_actor::{Consistency, ReadError, client::Connection},
    store::{AnyTable, Index, Store, StoreQueries, StoreResult, StoreService, Table, Transaction, View},
};

use super::{
    assert_error,
    bank::{health, serve, write},
};
use crate::support::{eventually, settings};

const NAMES: Table<u64, String> = Table::new("names").correctable();
const EXACT: Index<u64, String, String> = NAMES.index("exact", |_, name| name.clone()).unique();
const CASELESS: Index<u64, String, String> =
    NAMES.index("caseless", |_, name| name.to_lowercase()).unique().since(2);

struct Names<const VERSION: u32>;

impl<const VERSION: u32> Store for Names<VERSION> {
    /// The user, and the rows to create. A command without rows needs version 2.
    type Command = (String, Vec<(u64, String)>);
    /// The version in force.
    type Output = u32;
    const TABLES: &[&dyn AnyTable] =
        if VERSION == 1 { &[&NAMES, &EXACT] } else { &[&NAMES, &EXACT.until(2), &CASELESS] };
    const VERSION: u32 = VERSION;

    fn apply(tables: &mut Transaction, at: Position, (_, rows): Self::Command) -> StoreResult<u32> {
        let index: Index<u64, String, String> = if at.version >= 2 { CASELESS } else { EXACT };
        assert!(tables.index(index)?.is_ok(), "the index of version {} is not ready", at.version);
        rows.iter().try_for_each(|(id, name)| tables.create(NAMES, id, name))?;
        Ok(at.version)
    }

    fn since((_, rows): &Self::Command) -> u32 {
        if rows.is_empty() { 2 } else { 1 }
    }

    fn is_refusal(_: &u32) -> bool {
        false
    }
}

/// Counts the entries of the new index.
impl StoreQueries for Names<2> {
    type Query = ();
    type Answer = usize;

    fn answer(tables: &View, _: ClusterTime, (): ()) -> StoreResult<usize> {
        Ok(tables.index(CASELESS)??.keys()?.count())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_delays_a_version_until_its_correction_and_the_old_index_holds_meanwhile() {
    let data = tempfile::tempdir().unwrap();
    let old: StoreService<Names<1>> = serve(settings(data.path(), &[])).await.unwrap();
    // The fill takes several steps, and the last of them finds the duplicate.
    let mut rows: Vec<(u64, String)> = Vec::from_iter((10..1000).map(|id| (id, id.to_string())));
    rows.extend([(1, "Ann".to_owned()), (2, "ann".to_owned())]);
    assert_eq!(write(&old, "rows", &rows).parts(), (200, "1\n"));
    old.node().shutdown().await;

    let raft: StoreService<Names<2>> = serve(settings(data.path(), &[])).await.unwrap();
    let mut attempts: u64 = 0;
    let mut create = |name: &str| {
        attempts += 1;
        write(&raft, &attempts.to_string(), &[(1000 + attempts, name)])
    };
    eventually(|| {
        assert_error(&create("Ann"), 409, "duplicate");
        health(&raft).body.contains("version 2 waits, because the unique index `caseless`").then_some(())
    });
    assert!(health(&raft).body.contains("apply_failed"));
    assert_eq!(create("bob").parts(), (200, "1\n"));
    assert_eq!(raft.read(|tables| tables.version()).await.unwrap().unwrap(), 1);
    let count = async || Connection::query(raft.node(), Consistency::Linearizable, ()).await;
    assert!(matches!(count().await, Err(ReadError::Unreachable { reason }) if reason.contains("`caseless`")));
    let nothing: [(u64, String); 0] = [];
    assert_error(&write(&raft, "early", &nothing), 409, "not_yet");

    raftctl(&raft.settings().address, &["table", "delete", "names", "2"]).unwrap();
    eventually(|| {
        assert_error(&create("Ann"), 409, "duplicate");
        (write(&raft, "early", &nothing).parts() == (200, "2\n")).then_some(())
    });
    assert_error(&create("BOB"), 409, "`caseless`");
    assert_eq!(raft.read(|tables| tables.version()).await.unwrap().unwrap(), 2);
    assert_eq!(count().await, Ok(992));
    eventually(|| (!health(&raft).body.contains("apply_failed")).then_some(()));
    raft.node().shutdown().await;
}
