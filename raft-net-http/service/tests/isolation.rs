//! Application code that blocks or panics does not disturb its node, and ends with it.

use std::{
    sync::{Arc, Mutex, Weak, mpsc},
    time::{Duration, Instant},
};

use raft_harness::wait_until;
use raft_service::{
    Error, EventStream, FeedEvent, Service, Sharded, ShardedService,
    axum::{Router, extract::State, routing},
    raft_actor::TokioRuntime,
    testing::Cluster,
    web,
};
use tokio::time::sleep;

use crate::{
    board::{Board, ELECTION_TIMEOUT_MAX, calm, elect},
    sharded::until,
    support::{FRAMEWORKS, Framework, TIMEOUT, connect, eventually, exchange, patient, settings},
};

/// Three election timeouts fit into this time.
const BLOCKS_FOR: Duration = Duration::from_secs(10);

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
    while writes < 9 || began.elapsed() <= BLOCKS_FOR {
        cluster.node(writes % 3 + 1).write(format!("text {writes}")).await.unwrap();
        writes += 1;
        sleep(ELECTION_TIMEOUT_MAX / 20).await;
    }
    for id in 1..=3 {
        assert_eq!(cluster.node(id).node().status().await.term, term, "node {id}");
    }
    println!("{writes} writes in term {term}");

    drop(release);
    let has_continued = |board: &Board| board.1.contains_key("released");
    until(async || cluster.node(leader).read(has_continued).await.unwrap()).await;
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
        assert_eq!(failed.json()["reason"], "application_failed");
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
        tokio::spawn(builder.settings(patient(settings)).start().await?.with_client_routes().serve(|_| {}));
        Ok(())
    });
    assert_queries_survive_a_panic(cluster.addresses());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_of_the_application_does_not_reveal_the_text_of_a_panic_in_a_query() {
    async fn ask(raft: ShardedService<Board>) -> Result<String, Error> {
        Ok(raft.query(String::new()).await?.to_string())
    }
    async fn follow(raft: ShardedService<Board>) -> EventStream {
        EventStream::new(Err(ask(raft).await.unwrap_err()), |event: FeedEvent<String>| Some(event.value))
    }
    for framework in FRAMEWORKS {
        let directory = tempfile::tempdir().unwrap();
        let builder = ShardedService::<Board>::builder().initial_groups(1).shards(1);
        let raft = builder.settings(settings(directory.path(), &[])).start().await.unwrap();
        let public = raft.clone().with_public_routes("/");
        match framework {
            Framework::Actix => tokio::spawn(public.serve(|app| {
                app.route("/ask", web::get().to(ask)).route("/follow", web::get().to(follow));
            })),
            Framework::Axum => {
                let router = Router::new()
                    .route("/ask", routing::get(async |State(raft)| ask(raft).await))
                    .route("/follow", routing::get(async |State(raft)| follow(raft).await));
                tokio::spawn(public.serve_axum(router.with_state(raft.clone())))
            }
        };
        // The application itself can read the text.
        until(async || ask(raft.clone()).await.unwrap_err().to_string().contains("the text is empty")).await;
        for (request, hint) in [("GET /ask", "panicked"), ("GET /follow", "its log has the cause")] {
            let body = exchange(connect(&raft.settings().address), request, &[], "").body;
            assert!(body.contains(hint) && !body.contains("the text is empty"), "{framework:?} {body}");
        }
        raft.groups().shutdown().await;
    }
}
