//! Application code that blocks or panics does not disturb its node, and ends with it.

use std::{
    sync::{Arc, Mutex, Weak, mpsc},
    time::Instant,
};

use raft_harness::wait_until;
use raft_service::{Service, Sharded, ShardedService, raft_actor::TokioRuntime, testing::Cluster};
use tokio::time::sleep;

use crate::{
    board::{Board, ELECTION_TIMEOUT_MAX, calm, elect},
    support::{TIMEOUT, connect, eventually, exchange, patient},
};

/// Returns a reference that expires when the calling thread ends.
pub(crate) fn this_thread() -> Weak<()> {
    thread_local!(static ALIVE: Arc<()> = Arc::new(()));
    ALIVE.with(Arc::downgrade)
}

async fn block_the_leader_task(on_tokio: bool) {
    let ((blocks, blocked), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    let released = Arc::new(Mutex::new(released));
    let mut cluster = Cluster::start(async move |settings| {
        let builder = Service::builder(Board::default()).settings(calm(settings));
        let raft = if on_tokio { builder.runtime(TokioRuntime::current()) } else { builder }.start().await?;
        let (blocks, released) = (blocks.clone(), released.clone());
        raft.while_leading("block", move |leading| {
            let (blocks, released) = (blocks.clone(), released.clone());
            async move {
                let _ = blocks.send((leading.fence(), this_thread()));
                let _ = released.lock().unwrap().recv();
                let _ = leading.write("released".to_owned()).await;
                // The kill must end a task that still runs.
                std::future::pending().await
            }
        });
        tokio::spawn(raft.clone().serve(|_| {}));
        Ok(raft)
    });
    let leader = elect(&cluster).await;
    let term = cluster.node(leader).node().status().await.term;
    let thread = eventually(|| blocked.try_iter().find(|(fence, _)| *fence == term)).1;

    let (began, mut writes) = (Instant::now(), 0);
    while writes < 9 || began.elapsed() <= ELECTION_TIMEOUT_MAX * 2 {
        cluster.node(writes % 3 + 1).write(format!("text {writes}")).await.unwrap();
        writes += 1;
        sleep(ELECTION_TIMEOUT_MAX / 20).await;
    }
    for id in 1..=3 {
        assert_eq!(cluster.node(id).node().status().await.term, term, "node {id}");
    }
    println!("{writes} writes in term {term}");

    drop(release);
    let has_continued = |board: &Board| board.0.iter().any(|(_, text)| text == "released");
    crate::sharded::until(async || cluster.node(leader).read(has_continued).await.unwrap()).await;
    cluster.kill(leader);
    wait_until(TIMEOUT, "the end of the task's thread", || thread.strong_count() == 0);
}

#[tokio::test]
async fn a_leader_task_that_blocks_on_actix_causes_no_failed_write_and_no_election() {
    block_the_leader_task(false).await;
}

#[tokio::test]
async fn a_leader_task_that_blocks_on_tokio_causes_no_failed_write_and_no_election() {
    block_the_leader_task(true).await;
}

impl Sharded for Board {
    fn command_key(text: &String) -> Option<impl AsRef<[u8]>> {
        Some(text)
    }

    fn query_key(text: &String) -> Option<impl AsRef<[u8]>> {
        Some(text)
    }
}

/// Asks every node, so that a sharded service also forwards the error.
fn assert_queries_survive_a_panic(addresses: Vec<String>) {
    for address in addresses {
        let json = ["content-type: application/json"];
        let query = |text| exchange(connect(&address), "POST /raft/v1/query", &json, text);
        // Only an election gives these statuses.
        let settled = |text| eventually(|| Some(query(text)).filter(|it| ![503, 504].contains(&it.status)));
        let failed = settled(r#""""#);
        assert_eq!((failed.status, failed.json()["error"].as_str()), (400, Some("invalid")), "{failed:?}");
        assert!(failed.body.contains("panicked") && failed.body.contains("the text is empty"), "{failed:?}");
        assert_eq!(settled(r#""absent""#).json(), false);
    }
}

#[test]
fn a_panic_in_a_query_gives_a_json_error() {
    let cluster = Cluster::start(async |settings| {
        let raft = Service::builder(Board::default()).settings(patient(settings)).start().await?;
        tokio::spawn(raft.with_queries().serve(|_| {}));
        Ok(())
    });
    assert_queries_survive_a_panic(cluster.addresses());
}

#[test]
fn a_panic_in_a_query_of_a_shard_gives_a_json_error() {
    let cluster = Cluster::start(async |settings| {
        let builder = ShardedService::<Board>::builder().initial_groups(1).shards(1);
        tokio::spawn(builder.settings(patient(settings)).start().await?.serve(|_| {}));
        Ok(())
    });
    assert_queries_survive_a_panic(cluster.addresses());
}
