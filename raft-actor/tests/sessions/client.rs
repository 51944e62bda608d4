//! Tests how the client handles nodes that reject requests, do not answer, or have crashed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::{join, join_all};
use raft_actor::{
    client::{Client, ClientConfig, Connection, WriteAnswer},
    config::Config,
    error::{ClientError, ReadError, WriteError},
    node::Consistency,
    runtime::{Affinity, Runtime, SharedRuntime, sleep},
    sessions::{SessionCommand, SessionLimits, SessionOutput, Sessions},
    state_machine::Queries,
    types::NodeId,
};
use raft_actor_testkit::Cluster;

use crate::support::{Journal, simulate, simulate_on_one_machine};

/// The answer contains all values.
impl Queries for Journal {
    type Query = ();
    type Answer = Vec<u64>;

    fn answer(&self, (): ()) -> Vec<u64> {
        self.values.clone()
    }
}

/// Forwards requests to a real node. The test can make it lose answers and reject requests.
struct UnreliableNode {
    inner: Arc<dyn Connection<Journal>>,
    runtime: SharedRuntime,
    /// How many of the next answers are lost. Their writes are still applied.
    lose: AtomicU64,
    /// How many of the next requests are rejected.
    reject: AtomicU64,
    writes: AtomicU64,
}

impl UnreliableNode {
    fn new(cluster: &Cluster<Sessions<Journal>>, runtime: &SharedRuntime) -> Arc<UnreliableNode> {
        Arc::new(UnreliableNode {
            inner: Arc::new(cluster.node(NodeId(1)).clone()),
            runtime: runtime.clone(),
            lose: AtomicU64::new(0),
            reject: AtomicU64::new(0),
            writes: AtomicU64::new(0),
        })
    }
}

fn take_one(count: &AtomicU64) -> bool {
    count.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
}

struct UnreliableConnection(Arc<UnreliableNode>);

#[async_trait]
impl Connection<Journal> for UnreliableConnection {
    fn node(&self) -> NodeId {
        self.0.inner.node()
    }

    async fn write(&self, command: SessionCommand<u64>) -> WriteAnswer<Journal> {
        self.0.writes.fetch_add(1, Ordering::Relaxed);
        if take_one(&self.0.reject) {
            return Err(WriteError::Overloaded);
        }
        let answer = self.0.inner.write(command).await;
        if take_one(&self.0.lose) {
            // Much longer than any client waits.
            sleep(&*self.0.runtime, Duration::from_secs(3600)).await;
        }
        answer
    }

    async fn query(&self, consistency: Consistency, (): ()) -> Result<Vec<u64>, ReadError> {
        if take_one(&self.0.reject) {
            return Err(ReadError::Overloaded);
        }
        self.0.inner.query(consistency, ()).await
    }
}

async fn cluster(runtime: &SharedRuntime, count: u64) -> Cluster<Sessions<Journal>> {
    let new_state = || Sessions::new(Journal::default());
    Cluster::start(runtime.clone(), count, Config::default(), new_state).await.expect("the cluster starts")
}

async fn values(cluster: &Cluster<Sessions<Journal>>) -> Vec<u64> {
    let node = cluster.node(cluster.leader().await);
    node.read(|sessions| sessions.machine().values.clone()).await.expect("the read succeeds")
}

async fn client_of(
    runtime: &SharedRuntime,
    node: &Arc<UnreliableNode>,
    config: ClientConfig,
) -> Client<Journal> {
    let connections: Vec<Arc<dyn Connection<Journal>>> = vec![Arc::new(UnreliableConnection(node.clone()))];
    Client::open_with(runtime.clone(), connections, config).await.expect("the session is opened")
}

#[test]
fn a_write_is_applied_once_although_its_answer_is_lost() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let node = UnreliableNode::new(&cluster, &runtime);
        let client = client_of(&runtime, &node, ClientConfig::default()).await;
        node.lose.store(2, Ordering::Relaxed);
        assert_eq!(client.write(70).await, Ok(1));
        assert!(
            node.writes.load(Ordering::Relaxed) >= 4,
            "the client opens a session and sends the write three times"
        );
        assert_eq!(values(&cluster).await, [70]);
    });
}

#[test]
fn a_rejected_write_is_retried_until_it_succeeds() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let node = UnreliableNode::new(&cluster, &runtime);
        let client = client_of(&runtime, &node, ClientConfig::default()).await;
        node.reject.store(4, Ordering::Relaxed);
        assert_eq!(client.write(70).await, Ok(1));
    });
}

#[test]
fn a_client_returns_the_last_error_at_its_deadline() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let node = UnreliableNode::new(&cluster, &runtime);
        let config = ClientConfig::default().with_deadline(Duration::from_secs(4));
        let client = client_of(&runtime, &node, config).await;
        let began = runtime.now();
        node.reject.store(u64::MAX, Ordering::Relaxed);
        assert_eq!(
            client.write(70).await,
            Err(ClientError::DeadlineExceeded { last: WriteError::Overloaded })
        );
        node.reject.store(0, Ordering::Relaxed);
        node.lose.store(u64::MAX, Ordering::Relaxed);
        assert_eq!(client.write(71).await, Err(ClientError::Unknown));
        let took = runtime.now().since(began);
        assert!(took >= Duration::from_secs(8) && took < Duration::from_secs(9), "{took:?}");
        assert_eq!(values(&cluster).await, [71], "the second write was applied once");
    });
}

#[test]
fn a_query_is_repeated_until_a_node_answers() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let node = UnreliableNode::new(&cluster, &runtime);
        let client = client_of(&runtime, &node, ClientConfig::default()).await;
        client.write(70).await.expect("the write succeeds");
        node.reject.store(4, Ordering::Relaxed);
        assert_eq!(client.query(()).await, Ok(vec![70]));
        node.reject.store(u64::MAX, Ordering::Relaxed);
        assert_eq!(client.query(()).await, Err(ReadError::Overloaded), "the client gives up at its deadline");
    });
}

#[test]
fn a_consistency_can_be_written_as_text() {
    let all = ["linearizable", "lease", "within=500", "local"];
    for text in all {
        let parsed = text.parse::<Consistency>().expect("this is a consistency");
        assert_eq!(parsed.to_string(), text);
    }
    for text in ["", "Local", "within=", "within=-1", "within=1s"] {
        assert!(text.parse::<Consistency>().is_err(), "{text}");
    }
}

#[test]
fn a_command_that_is_too_large_is_rejected_without_a_retry() {
    struct TooLarge;

    #[async_trait]
    impl Connection<Journal> for TooLarge {
        fn node(&self) -> NodeId {
            NodeId(1)
        }

        async fn write(&self, command: SessionCommand<u64>) -> WriteAnswer<Journal> {
            match command {
                SessionCommand::Open(_) => Ok(SessionOutput::Opened(raft_actor::sessions::SessionId(1))),
                _ => Err(WriteError::TooLarge { bytes: 9, bytes_max: 8 }),
            }
        }
    }

    simulate_on_one_machine(5, async |runtime| {
        let connections: Vec<Arc<dyn Connection<Journal>>> = vec![Arc::new(TooLarge)];
        let client = Client::open_with(runtime.clone(), connections, ClientConfig::default()).await;
        let client = client.expect("the session is opened");
        let error = client.write(70).await;
        assert_eq!(error, Err(ClientError::Refused(WriteError::TooLarge { bytes: 9, bytes_max: 8 })));
        let error = client.query(()).await.expect_err("this connection supports only writes");
        assert!(matches!(&error, ReadError::Rejected { .. }), "{error}");
        assert!(runtime.now().0 < 1_000_000, "the client does not wait");
    });
}

#[test]
fn a_write_in_an_expired_session_fails_and_changes_nothing() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let nodes: Vec<_> = cluster.nodes().values().cloned().collect();
        let limits = SessionLimits::default().with_idle_max(Duration::from_secs(60));
        let config = ClientConfig::default().with_limits(limits);
        let client = Client::open(runtime.clone(), nodes, config).await.expect("the session is opened");
        sleep(&*runtime, Duration::from_secs(70)).await;
        assert_eq!(client.write(70).await, Err(ClientError::SessionExpired));
        assert!(values(&cluster).await.is_empty());
    });
}

#[test]
fn a_producer_continues_its_session_after_a_restart() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let open = async || {
            let nodes: Vec<_> = cluster.nodes().values().cloned().collect();
            let limits = SessionLimits::default().with_idle_max(Duration::from_secs(60));
            let config = ClientConfig::default().with_limits(limits);
            let opened = Client::open_named(runtime.clone(), nodes, "orders", config).await;
            opened.expect("the session is opened")
        };
        let first = open().await;
        assert!(!first.is_resumed());
        assert_eq!((first.write_as(30, 70).await, first.write_as(31, 71).await), (Ok(1), Ok(2)));
        let second = open().await;
        assert!(second.is_resumed());
        assert_eq!(first.write_as(32, 72).await, Err(ClientError::SessionExpired));
        assert_eq!((second.write_as(31, 71).await, second.write_as(32, 72).await), (Ok(2), Ok(3)));
        assert_eq!(values(&cluster).await, [70, 71, 72]);
        sleep(&*runtime, Duration::from_secs(70)).await;
        assert!(!open().await.is_resumed(), "the session has expired");
    });
}

#[test]
fn concurrent_writes_in_a_session_are_applied_once() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let nodes: Vec<_> = cluster.nodes().values().cloned().collect();
        let limits = SessionLimits::default().with_answers_max(8);
        let config = ClientConfig::default().with_limits(limits);
        let client = Client::open(runtime.clone(), nodes, config).await.expect("the session is opened");
        let done = Arc::new(AtomicU64::new(0));
        for value in 0..200 {
            let (client, done) = (client.clone(), done.clone());
            let work = async move {
                client.write(value).await.expect("the write succeeds");
                done.fetch_add(1, Ordering::Relaxed);
            };
            runtime.spawn("writer", Affinity::Any, Box::pin(work));
        }
        while done.load(Ordering::Relaxed) < 200 {
            sleep(&*runtime, Duration::from_millis(5)).await;
        }
        let mut values = values(&cluster).await;
        values.sort_unstable();
        assert_eq!(values, (0..200).collect::<Vec<u64>>());
        let kept = cluster.node(cluster.leader().await).read(|sessions| sessions.table().answers()).await;
        assert!(kept.expect("the read succeeds") <= 8, "a session keeps no more answers than its limit");
    });
}

#[test]
fn a_client_finds_the_next_leader() {
    simulate(6, async |simulator| {
        let machines = [1, 2, 3].map(|number| simulator.node(&format!("machine {number}")));
        let runtime: SharedRuntime = Arc::new(simulator.node("client"));
        let new_state = || Sessions::new(Journal::default());
        let mut cluster = Cluster::new(runtime.clone(), 3, Config::default(), new_state);
        for (id, machine) in (1..).map(NodeId).zip(&machines) {
            cluster.start_node(id, Arc::new(machine.clone())).await.expect("the node starts");
        }
        let nodes: Vec<_> = cluster.nodes().values().cloned().collect();
        let client = Client::open(runtime.clone(), nodes, ClientConfig::default())
            .await
            .expect("the session is opened");
        assert_eq!(client.write(1).await, Ok(1));
        let leader = cluster.leader().await;
        machines[leader.0 as usize - 1].crash();
        cluster.forget_node(leader);
        assert_eq!(client.write(2).await, Ok(2));
        assert_eq!(values(&cluster).await, [1, 2]);
    });
}

fn with_sessions_max(sessions_max: u64) -> ClientConfig {
    ClientConfig::default().with_limits(SessionLimits::default().with_sessions_max(sessions_max))
}

/// Ends all sessions without a name, as a client of release 9cbe1214 can.
async fn evict_all(cluster: &Cluster<Sessions<Journal>>) {
    let open = SessionCommand::Open(SessionLimits::default().with_sessions_max(1));
    assert!(matches!(cluster.node(NodeId(1)).write(open).await, Ok(SessionOutput::Opened(_))));
}

async fn session_count(cluster: &Cluster<Sessions<Journal>>) -> usize {
    cluster.node(NodeId(1)).read(|sessions| sessions.table().len()).await.unwrap()
}

#[test]
fn a_full_table_evicts_old_sessions_and_not_new_ones() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let open =
            |id| Client::open(runtime.clone(), [cluster.node(NodeId(id)).clone()], with_sessions_max(100));
        for _ in 0..200 {
            for client in [open(1).await.unwrap(), open(2).await.unwrap()] {
                let session = client.session();
                client.write(0).await.unwrap();
                assert_eq!(client.session(), session, "the next client has not evicted this session");
            }
            assert!(session_count(&cluster).await <= 112);
        }
    });
}

#[test]
fn many_clients_that_start_together_can_all_write_although_the_table_is_full() {
    for sessions_max in [4, 100] {
        simulate_on_one_machine(1, async |runtime| {
            let cluster = cluster(&runtime, 3).await;
            let write = async |value: u64| {
                let node = cluster.node(NodeId(value % 3 + 1)).clone();
                Client::open(runtime.clone(), [node], with_sessions_max(sessions_max))
                    .await?
                    .write(value)
                    .await
            };
            for round in 0..10 {
                let results = join_all((round * 40..).take(40).map(&write)).await;
                assert!(results.iter().all(Result::is_ok), "{results:?}");
            }
            let mut values = values(&cluster).await;
            values.sort_unstable();
            assert_eq!(values, Vec::from_iter(0..400));
        });
    }
}

#[test]
fn the_limit_of_one_client_does_not_end_the_sessions_of_all_others() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = cluster(&runtime, 1).await;
        let open = |config| Client::open(runtime.clone(), [cluster.node(NodeId(1)).clone()], config);
        let busy = open(ClientConfig::default()).await.unwrap();
        assert_eq!(busy.write(1).await, Ok(1));
        open(with_sessions_max(1)).await.unwrap();
        assert_eq!(busy.write(1).await, Ok(2));
        for _ in 0..20 {
            open(ClientConfig::default()).await.unwrap().write(1).await.unwrap();
        }
        let before = session_count(&cluster).await;
        open(with_sessions_max(1)).await.unwrap();
        assert_eq!(session_count(&cluster).await, before, "it has evicted one session");
    });
}

#[test]
fn concurrent_writes_replace_an_evicted_session_once() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let node = UnreliableNode::new(&cluster, &runtime);
        let limits = SessionLimits::default().with_idle_max(Duration::from_secs(60));
        let client = client_of(&runtime, &node, ClientConfig::default().with_limits(limits)).await;
        // The session is older than `idle_max`, but was never idle for that long.
        for value in 0..2 {
            client.write(value).await.unwrap();
            cluster.sleep(Duration::from_secs(40)).await;
        }
        let evicted = client.session();
        evict_all(&cluster).await;
        assert!(join_all((2..20).map(|value| client.write(value))).await.iter().all(Result::is_ok));
        assert_ne!(client.session(), evicted);
        assert_eq!((values(&cluster).await.len(), session_count(&cluster).await), (20, 2));
    });
}

#[test]
fn a_write_that_may_have_been_applied_is_not_repeated_in_a_new_session() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let node = UnreliableNode::new(&cluster, &runtime);
        let client = client_of(&runtime, &node, ClientConfig::default()).await;
        node.lose.store(1, Ordering::Relaxed);
        // While the first write waits for its lost response, another one replaces the session.
        let other = async {
            cluster.sleep(Duration::from_millis(500)).await;
            evict_all(&cluster).await;
            client.write(71).await
        };
        assert_eq!(join(client.write(70), other).await, (Err(ClientError::Unknown), Ok(2)));
        assert_eq!(values(&cluster).await, [70, 71]);
    });
}

#[test]
fn a_write_is_not_unknown_because_its_new_session_is() {
    simulate_on_one_machine(5, async |runtime| {
        let cluster = cluster(&runtime, 3).await;
        let node = UnreliableNode::new(&cluster, &runtime);
        let mut config = ClientConfig::default();
        (config.backoff_min, config.backoff_max) = (Duration::from_secs(2), Duration::from_secs(2));
        let client = client_of(&runtime, &node, config).await;
        evict_all(&cluster).await;
        let lose_all = async {
            cluster.sleep(Duration::from_millis(500)).await;
            node.lose.store(u64::MAX, Ordering::Relaxed);
        };
        let (result, ()) = join(client.write(70), lose_all).await;
        assert!(matches!(result, Err(ClientError::DeadlineExceeded { .. })), "{result:?}");
        node.lose.store(0, Ordering::Relaxed);
        assert_eq!(client.write(71).await, Ok(1));
    });
}

#[test]
fn a_client_stays_away_from_an_avoided_leader_unless_no_other_node_works() {
    /// Node 1 leads and is avoided. Only the node in `working` accepts writes.
    struct Scripted {
        id: u64,
        working: Arc<AtomicU64>,
        tried: std::sync::mpsc::Sender<u64>,
    }

    #[async_trait]
    impl Connection<Journal> for Scripted {
        fn node(&self) -> NodeId {
            NodeId(self.id)
        }

        fn leader(&self) -> Option<NodeId> {
            Some(NodeId(1))
        }

        fn is_avoided(&self) -> bool {
            self.id == 1
        }

        async fn write(&self, command: SessionCommand<u64>) -> WriteAnswer<Journal> {
            self.tried.send(self.id).unwrap();
            match command {
                _ if self.id != self.working.load(Ordering::Relaxed) => Err(WriteError::Overloaded),
                SessionCommand::Open(_) => Ok(SessionOutput::Opened(raft_actor::sessions::SessionId(1))),
                _ => Ok(SessionOutput::Output(Default::default())),
            }
        }
    }

    simulate_on_one_machine(5, async |runtime| {
        let (working, (tried, attempts)) = (Arc::new(AtomicU64::new(3)), std::sync::mpsc::channel());
        let connect = |id| Arc::new(Scripted { id, working: working.clone(), tried: tried.clone() }) as _;
        let connections: Vec<Arc<dyn Connection<Journal>>> = (1..=3).map(connect).collect();
        let client = Client::open_with(runtime.clone(), connections, ClientConfig::default()).await.unwrap();
        client.write(1).await.unwrap();
        assert_eq!(Vec::from_iter(attempts.try_iter()), [2, 3, 3]);
        working.store(1, Ordering::Relaxed);
        client.write(2).await.unwrap();
        assert_eq!(Vec::from_iter(attempts.try_iter()), [3, 1]);
    });
}
