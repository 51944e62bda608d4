//! What a client gets for a cursor, in a handler and in a command, before and after the switch.

use raft_service::{
    Error, ErrorKind, Position,
    store::{self, AnyTable, Cursor, Store, StoreResult, Table, Transaction},
};

use crate::support::settings;

const NOTES: Table<u8, ()> = Table::new("notes");

struct Notes<const LOGS_ROWS: bool>;

impl<const LOGS_ROWS: bool> Store for Notes<LOGS_ROWS> {
    type Command = Option<Cursor>;
    type Output = Option<Cursor>;
    const TABLES: &[&dyn AnyTable] = &[&NOTES];
    const LOGS_ROWS: bool = LOGS_ROWS;

    fn apply(tables: &mut Transaction, _: Position, after: Option<Cursor>) -> StoreResult<Option<Cursor>> {
        (1..=3).try_for_each(|id| tables.insert(NOTES, &id, &()))?;
        Ok(tables.scan(NOTES).page(after, 1)?.next)
    }

    fn is_refusal(_: &Option<Cursor>) -> bool {
        false
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_made_up_cursor_is_the_mistake_of_the_client() {
    let directory = tempfile::tempdir().unwrap();
    let raft =
        store::builder::<Notes<true>>().settings(settings(directory.path(), &[])).start().await.unwrap();
    let read = async |after| -> Result<usize, Error> {
        Ok(raft.read(move |tables| tables.scan(NOTES).page(after, 9)).await??.rows.len())
    };
    let (first, made_up) = (raft.write(None).await.unwrap(), Some("null".parse::<Cursor>().unwrap()));
    assert_eq!(read(first.clone()).await.unwrap(), 2);
    assert!(raft.write(first).await.unwrap().is_some());
    for error in [read(made_up.clone()).await.unwrap_err(), raft.write(made_up).await.unwrap_err()] {
        assert!(error.kind() == ErrorKind::Invalid && error.to_string().contains("cursor"), "{error}");
    }
    assert_eq!(raft.node().status().await.recent_apply_failure, None);
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_from_before_the_switch_has_the_cursors_of_its_release() {
    let directory = tempfile::tempdir().unwrap();
    let raft =
        store::builder::<Notes<false>>().settings(settings(directory.path(), &[])).start().await.unwrap();
    let first: Cursor = raft.write(None).await.unwrap().unwrap();
    let second: Cursor = raft.write(Some(first.clone())).await.unwrap().unwrap();
    assert_eq!([first.to_string(), second.to_string()], ["AQ", "Ag"]);
    assert_eq!(raft.write(Some("null".parse().unwrap())).await.unwrap(), None);
    raft.node().shutdown().await;
}
