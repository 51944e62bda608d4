//! Nodes log that their replicas have diverged.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raft_service::{Position, Queries, Sharded, ShardedService, StateMachine, testing::Cluster, web};
use serde::{Deserialize, Serialize};
use tracing_subscriber::util::SubscriberInitExt;

use crate::{sharded::until, support::patient};

/// Has another state on each replica.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Ticket(u64);

impl StateMachine for Ticket {
    type Command = ();
    type Output = ();

    fn apply(&mut self, _: Position, (): ()) {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        self.0 = NEXT.fetch_add(1, Ordering::Relaxed);
    }
}

impl Queries for Ticket {
    type Query = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

impl Sharded for Ticket {
    fn command_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("key")
    }

    fn query_key((): &()) -> Option<impl AsRef<[u8]>> {
        Some("key")
    }
}

static LOG: Mutex<String> = Mutex::new(String::new());

struct Log;

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs on the thread of a server, and copies its messages to [`LOG`].
fn record_log(_: &mut web::ServiceConfig) {
    std::mem::forget(tracing_subscriber::fmt().with_ansi(false).with_writer(|| Log).finish().set_default());
}

fn errors_of(node: u64) -> usize {
    let fields = format!("node={node} group=1 ");
    let is_error = |line: &&str| line.contains("replicas have diverged") && line.contains(&fields);
    LOG.lock().unwrap().lines().filter(is_error).count()
}

#[tokio::test]
async fn each_node_logs_a_divergence_once_without_being_asked() {
    // Each survey reads the alarms of all three nodes.
    let responses = Arc::new(AtomicU64::new(0));
    let counter = responses.clone();
    let cluster = Cluster::start(async move |mut settings| {
        settings.raft.digest_interval = Duration::from_secs(1);
        let builder = ShardedService::<Ticket>::builder().initial_groups(1).shards(1);
        let counter = counter.clone();
        let raft = builder.settings(patient(settings)).start().await?.with_alarms(move || {
            counter.fetch_add(1, Ordering::Relaxed);
            async { Vec::new() }
        });
        tokio::spawn(raft.clone().serve(record_log));
        Ok(raft)
    });
    // A write can fail during an election.
    let write = async || drop(cluster.node(1).write(()).await);
    until(async || {
        write().await;
        (1..=3).all(|node| errors_of(node) > 0)
    })
    .await;
    let two_rounds_later = responses.load(Ordering::Relaxed) + 18;
    until(async || {
        write().await;
        responses.load(Ordering::Relaxed) >= two_rounds_later
    })
    .await;
    assert_eq!([1, 2, 3].map(errors_of), [1; 3], "{}", LOG.lock().unwrap());
}
