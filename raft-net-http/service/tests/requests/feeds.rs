//! A reader that returns with a position from another history.

use raft_service::{
    EventStream, FeedError, LastEventId, SerdeMachine, ShardedService, raft_actor::Node, raft_actor::Sessions,
};

use super::*;
use crate::{
    board::Board,
    support::{eventually, exchange, read_until, settings},
};

/// Returns the response up to the end of a number of messages. The first one has the position.
fn follow(address: &str, id: &str, messages: usize) -> String {
    let mut stream = connect(address);
    stream.write_all(head("GET /events", &[&format!("last-event-id: {id}")]).as_bytes()).unwrap();
    (0..messages).map(|_| read_until(&mut stream, "\n\n")).collect()
}

fn id_before(text: &str) -> &str {
    text.rsplit("id: ").next().and_then(|rest| rest.lines().next()).unwrap()
}

async fn events(raft: Service<Board>, after: LastEventId) -> EventStream {
    EventStream::new(raft.follow::<String>(after.number()).await, |event| Some(event.value))
}

async fn await_disk(node: &Node<Sessions<SerdeMachine<Board>>>) {
    while node.status().await.membership.incarnation(node.id()) == 0 {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_says_behind_only_to_the_reader_of_another_cluster() {
    for framework in FRAMEWORKS {
        let (directory, mut ids) = (tempfile::tempdir().unwrap(), Vec::<String>::new());
        // The clusters have the same id, members and numbers.
        for (data, expected) in [("old", "data: \"5\""), ("old", "data: \"5\""), ("new", "event: behind")] {
            let settings = settings(&directory.path().join(data), &[]);
            let address = settings.address.clone();
            let raft = Service::builder(Board::default()).settings(settings).start().await.unwrap();
            await_disk(raft.node()).await;
            let router = Router::new()
                .route("/events", routing::get(async |State(raft), after| events(raft, after).await));
            let serving = match framework {
                Framework::Axum => tokio::spawn(raft.clone().serve_axum(router.with_state(raft.clone()))),
                Framework::Actix => {
                    tokio::spawn(raft.clone().serve(|app| _ = app.route("/events", web::get().to(events))))
                }
            };
            for text in 0..10 {
                raft.write(text.to_string()).await.unwrap();
            }
            let all = follow(&address, "0", 6);
            assert!(all.contains("cache-control: no-store, no-transform"), "{all}");
            ids.push(id_before(&all).to_owned());
            let (number, _) = ids[0].split_once('-').unwrap();
            let resumed = follow(&address, &ids[0], if data == "new" { 1 } else { 2 });
            assert!(resumed.contains(expected), "{resumed}");
            assert!(follow(&address, number, 2).contains("data: \""), "a plain number is known");

            let next = raft.follow_from::<String>(&ids[0]).await.unwrap().next().await;
            assert_eq!(
                next.map(|it| it.value),
                if data == "old" { Ok("5".into()) } else { Err(FeedError::Behind) }
            );
            for wrong in [&format!("{0}, {0}", ids[0]), "7-", "7-abc", "-00000000", "7\r\nlast-event-id: 8"] {
                let refusal =
                    exchange(connect(&address), "GET /events", &[&format!("last-event-id: {wrong}")], "");
                assert_eq!(refusal.status, 400, "{wrong}");
            }
            raft.node().shutdown().await;
            _ = serving.await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reader_of_a_shard_notices_another_cluster() {
    let (directory, mut ids) = (tempfile::tempdir().unwrap(), Vec::new());
    for (data, expected) in [("old", Ok("b".to_owned())), ("new", Err(FeedError::Behind))] {
        let builder = ShardedService::<Board>::builder().shards(1).initial_groups(1);
        let raft = builder.settings(settings(&directory.path().join(data), &[])).start().await.unwrap();
        raft.write("a".to_owned()).await.unwrap();
        let reader = raft.follow::<String>(b"a", None).await.unwrap();
        ids.push(eventually(|| Some(reader.last_id()).filter(|id| id.contains('-'))));
        raft.write("b".to_owned()).await.unwrap();
        let next = raft.follow_from::<String>(b"a", &ids[0]).await.unwrap().next().await;
        assert_eq!(next.map(|event| event.value), expected);
        raft.groups().shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_does_not_judge_an_id() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), &[("join", "true"), ("request_timeout_ms", "1h")]);
    let raft = Service::builder(Board::default()).settings(settings).start().await.unwrap();
    let result =
        tokio::time::timeout(crate::support::TIMEOUT, raft.follow_from::<String>("7-00000001")).await;
    assert!(result.unwrap().unwrap_err().to_string().contains("does not know its cluster yet"));
}
