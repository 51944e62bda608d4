//! Reads that run beside the commands.

use std::sync::{Mutex, mpsc};

use raft_service::{
    ClusterTime, Consistency, ErrorKind, Position,
    raft_actor::{client::Connection, node::AnyNode},
    store::{self, AnyTable, Store, StoreQueries, StoreResult, StoreService, Table, Transaction, View},
};
use tokio::sync::oneshot;

use super::{alone, start};
use crate::support::{connect, eventually, exchange, settings};

const VALUES: Table<u32, u32> = Table::new("values");
const ROWS: u32 = 3000;

/// A command gives all rows its value.
struct Values;

impl Store for Values {
    type Command = u32;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&VALUES];

    fn apply(tables: &mut Transaction, _: Position, value: u32) -> StoreResult<()> {
        (0..ROWS).try_for_each(|key| tables.insert(VALUES, &key, &value))
    }

    fn is_refusal(_: &Self::Output) -> bool {
        false
    }
}

static PAUSE_OF_QUERY: Mutex<Option<Pause>> = Mutex::new(None);

impl StoreQueries for Values {
    type Query = ();
    type Answer = u32;

    fn answer(tables: &View, _: ClusterTime, (): ()) -> StoreResult<u32> {
        let pause = PAUSE_OF_QUERY.lock().unwrap().take().unwrap();
        Ok(sum(tables, pause))
    }
}

struct Pause(oneshot::Sender<()>, mpsc::Receiver<()>);

/// Returns a pause, the sign that a read has reached it, and the sender whose drop ends it.
fn pause() -> (Pause, oneshot::Receiver<()>, mpsc::Sender<()>) {
    let ((reached, is_reached), (resume, resumed)) = (oneshot::channel(), mpsc::channel());
    (Pause(reached, resumed), is_reached, resume)
}

/// Pauses in the middle of a scan, and ignores errors.
fn sum(tables: &View, Pause(reached, resumed): Pause) -> u32 {
    let mut values = tables.range(VALUES, ..).unwrap().flatten().map(|(_, value)| value);
    let first: u32 = values.by_ref().take(100).sum();
    reached.send(()).unwrap();
    _ = resumed.recv();
    first + values.sum::<u32>()
}

async fn write_and_read(raft: &StoreService<Values>, value: u32) {
    raft.write(value).await.unwrap();
    assert_eq!(raft.read(|tables| tables.get(VALUES, &7)).await.unwrap().unwrap(), Some(value));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_a_query_and_a_leader_task_each_keep_their_view_while_writes_and_short_reads_pass_them() {
    for inline in ["false", "true"] {
        let data = tempfile::tempdir().unwrap();
        let raft = start::<Values>(settings(data.path(), &[("apply_inline", inline)])).await.unwrap();
        write_and_read(&raft, 1).await;

        let ((at, is_reached, first), reader) = (pause(), raft.clone());
        let read = tokio::spawn(async move { reader.read(|tables| sum(tables, at)).await.unwrap() });
        is_reached.await.unwrap();
        write_and_read(&raft, 2).await;

        let ((at, is_reached, second), node) = (pause(), raft.node().clone());
        *PAUSE_OF_QUERY.lock().unwrap() = Some(at);
        let query = tokio::spawn(async move { node.query(Consistency::Linearizable, ()).await.unwrap() });
        is_reached.await.unwrap();
        write_and_read(&raft, 3).await;

        let ((at, is_reached, third), (report, task)) = (pause(), oneshot::channel());
        let mut parts = Some((at, report));
        raft.while_leading("sum", move |leading| {
            let (at, report) = parts.take().unwrap();
            async move { report.send(leading.read(|tables| sum(tables, at)).await.unwrap()).unwrap() }
        });
        is_reached.await.unwrap();
        write_and_read(&raft, 4).await;
        raft.node().snapshot().await.unwrap();

        drop((first, second, third));
        assert_eq!(
            [read.await.unwrap(), query.await.unwrap(), task.await.unwrap()],
            [ROWS, 2 * ROWS, 3 * ROWS]
        );
        raft.node().shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_never_ends_fails_at_its_timeout_and_gets_a_notice_on_a_healthy_node() {
    let data = tempfile::tempdir().unwrap();
    let settings = settings(data.path(), &[("request_timeout_ms", "10000")]);
    let raft = store::builder::<Values>().settings(settings).start().await.unwrap();
    tokio::spawn(raft.clone().serve(|_| {}));
    write_and_read(&raft, 1).await;
    let ((at, _is_reached, resume), (report, seen)) = (pause(), oneshot::channel());
    let error = raft.read(|tables| report.send(sum(tables, at))).await.unwrap_err();
    assert!(error.to_string().contains("ended the read at `request_timeout_ms`"), "{error}");
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    write_and_read(&raft, 1).await;
    eventually(|| {
        let cluster = exchange(connect(&raft.settings().address), "GET /raft/v1/cluster", &[], "");
        let is_shown = ["read_is_slow", "a_read_that_never_ends"].iter().all(|it| cluster.body.contains(it));
        (is_shown && cluster.json()["is_healthy"] == true).then_some(())
    });
    drop(resume);
    assert!(seen.await.unwrap() < ROWS, "the scan has ended early");
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_ignores_errors_fails_after_a_purge_or_a_stop_and_delays_neither() {
    let data = tempfile::tempdir().unwrap();
    for (stops, cause) in [(false, "replaced its database"), (true, "stopped")] {
        let mut raft = alone::<Values>(data.path()).await.unwrap();
        write_and_read(&raft, 1).await;
        let ((at, is_reached, resume), reader) = (pause(), raft.clone());
        let read = tokio::spawn(async move { reader.read(|tables| sum(tables, at)).await });
        is_reached.await.unwrap();
        write_and_read(&raft, 2).await;
        if stops {
            raft.node().shutdown().await;
            raft = alone::<Values>(data.path()).await.unwrap();
        } else {
            raft.node().purge_log().await.unwrap();
        }
        write_and_read(&raft, 3).await;
        drop(resume);
        let error = read.await.unwrap().unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
        raft.node().shutdown().await;
    }
}
