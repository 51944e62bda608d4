//! Tests how a follower reacts when the leader's process exits and its connections close.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    config::Config,
    entry::Entries,
    message::{AppendEntries, Envelope, Message},
    node::Node,
    runtime::{BoxFuture, Runtime, SharedRuntime, sleep},
    status::Evidence,
    transport::{PeerLink, Transport, TransportError},
    types::{GroupId, LogId, LogIndex, NodeId, SenderIdentity, Term, Time, Unsupported},
};
use raft_actor_testkit::{MemoryLog, SimRuntime};
use tokio::sync::SetOnce;

use crate::support::Sum;

const LEADER: NodeId = NodeId(3);

/// Node 1's transport to the other two nodes. The test decides when the leader exits. The other node never
/// answers.
#[derive(Clone)]
struct Others {
    runtime: SharedRuntime,
    /// Is set when the leader exits, which closes its connections.
    exited: Arc<SetOnce<()>>,
    /// How many more connections the leader accepts and immediately closes, before it stops listening.
    accepted_yet: Arc<AtomicU32>,
    /// The times at which node 1 sent vote requests.
    vote_requests: Arc<Mutex<Vec<Time>>>,
}

struct Link {
    others: Others,
    closed: BoxFuture<'static, ()>,
}

fn disconnected(peer: NodeId) -> TransportError {
    TransportError::Unreachable { peer, address: String::new(), source: "the connection was closed".into() }
}

#[async_trait]
impl Transport for Others {
    async fn connect(&self, to: NodeId, _: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        if to == LEADER && self.exited.initialized() {
            let left = self.accepted_yet.fetch_sub(1, Ordering::Relaxed);
            let not_listening = || TransportError::NotListening { peer: to, address: String::new() };
            return Err(if left > 0 { disconnected(to) } else { not_listening() });
        }
        let exited = self.exited.clone();
        let closed =
            async move { if to == LEADER { *exited.wait().await } else { std::future::pending().await } };
        Ok(Box::new(Link { others: self.clone(), closed: Box::pin(closed) }))
    }

    async fn evidence(&self, _: NodeId, _: &str) -> Result<Evidence, TransportError> {
        Err(TransportError::Unsupported)
    }
}

#[async_trait]
impl PeerLink for Link {
    async fn send(&mut self, batch: &mut Vec<Envelope>) -> Result<(), TransportError> {
        for envelope in batch.drain(..) {
            if matches!(envelope.message, Message::RequestVote(_)) {
                self.others
                    .vote_requests
                    .lock()
                    .expect("no thread panics while it holds the lock")
                    .push(self.others.runtime.now());
            }
        }
        Ok(())
    }

    fn poll_closed(&mut self, task: &mut Context<'_>) -> Poll<TransportError> {
        self.closed.as_mut().poll(task).map(|()| disconnected(LEADER))
    }

    fn disk(&self) -> Result<Option<(GroupId, u64)>, Unsupported> {
        Err(Unsupported)
    }
}

fn heartbeat() -> Envelope {
    let append = AppendEntries {
        term: Term(2),
        prev_log_id: LogId::default(),
        entries: Entries::empty(),
        leader_commit: LogIndex(0),
        round: 0,
        match_index: LogIndex(0),
    };
    let message = Message::AppendEntries(append);
    Envelope {
        group: GroupId::default(),
        from: LEADER,
        to: NodeId(1),
        identity: SenderIdentity::default(),
        message,
    }
}

#[test]
fn a_follower_starts_an_election_soon_after_the_leaders_process_has_exited() {
    let config = Config::default();
    for seed in 0..10 {
        let simulator = SimRuntime::new(seed);
        let runtime: SharedRuntime = Arc::new(simulator.node("machine"));
        let exited = Arc::default();
        let (accepted_yet, vote_requests) = (Arc::new(AtomicU32::new(2)), Arc::default());
        let others = Others { runtime: runtime.clone(), exited, accepted_yet, vote_requests };
        let waited = simulator.run_until({
            let config = config.clone();
            async move {
                let node = Node::builder(NodeId(1), Sum::default())
                    .members([1, 2, 3].map(|number| (NodeId(number), format!("node {number}"))))
                    .storage(MemoryLog::new())
                    .transport(others.clone())
                    .runtime(runtime.clone())
                    .config(config)
                    .start()
                    .await
                    .expect("the node starts");
                for _ in 0..20 {
                    node.inbox().deliver(vec![heartbeat()]);
                    sleep(&*runtime, Duration::from_millis(50)).await;
                }
                assert_eq!(
                    *others.vote_requests.lock().expect("no thread panics while it holds the lock"),
                    []
                );
                let exit_time = runtime.now();
                others.exited.set(()).expect("the leader exits once");
                sleep(&*runtime, Duration::from_millis(250)).await;
                let vote_requests =
                    others.vote_requests.lock().expect("no thread panics while it holds the lock").clone();
                node.shutdown().await;
                vote_requests.first().expect("the node starts an election").since(exit_time)
            }
        });
        // Node 1 is first in line, so it waits only for a random delay of up to half a heartbeat interval,
        // plus the time that it needs to detect the exit.
        assert!(
            waited < config.heartbeat_interval / 2 + Duration::from_millis(10),
            "{waited:?}, seed {seed}"
        );
    }
}
