//! Which node receives the writes of the remote client. It knows the nodes only through proxies.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use raft_service::{
    Client, ClientConfig, Service, ShardedService, connect, connect_sharded,
    raft_actor::{GroupId, NodeId, types::ClusterId},
    raft_actor_client::{
        Operator,
        error::{ApiError, ErrorKind},
    },
    serve_witness,
    testing::Cluster,
};
use tokio::{
    io::{AsyncReadExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

use crate::support::{self, Counters, Single, TIMEOUT, add, eventually, exchange, patient, settings};

struct Site {
    cluster: Cluster<Service<Counters>>,
    /// The node that has received the last write from the client.
    receiver: Arc<AtomicU64>,
    /// The node whose proxy keeps its connections open, but passes nothing on.
    frozen: watch::Sender<u64>,
    /// The error with which node 3 refuses the writes of the client.
    refusal: Arc<OnceLock<ErrorKind>>,
    client: Client<Counters>,
    count: u64,
}

async fn proxy(node: u64, target: String, frozen: watch::Receiver<u64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let Ok(mut server) = TcpStream::connect(&target).await else { continue };
            let mut frozen = frozen.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = frozen.wait_for(|it| *it == node) => {}
                    _ = copy_bidirectional(&mut client, &mut server) => return,
                }
                std::future::pending().await
            });
        }
    });
    address
}

/// No attempt times out before its call.
fn one_attempt() -> ClientConfig {
    let mut config = ClientConfig::default().with_deadline(TIMEOUT);
    config.attempt_timeout = TIMEOUT;
    config
}

impl Site {
    async fn start() -> Site {
        let (receiver, frozen) = (Arc::<AtomicU64>::default(), watch::Sender::new(0));
        let refusal = Arc::<OnceLock<ErrorKind>>::default();
        let shared = (receiver.clone(), refusal.clone());
        let cluster = Cluster::start(async move |settings| {
            let (id, (receiver, refusal)) = (settings.node_id.0, shared.clone());
            let raft = Service::builder(Counters::default()).settings(patient(settings)).start().await?;
            let raft = raft.with_queries().with_command_check(move |_, _| {
                receiver.store(id, Relaxed);
                match refusal.get().filter(|_| id == 3) {
                    Some(kind) => Err(ApiError::new(*kind, "not here").into()),
                    None => Ok(()),
                }
            });
            tokio::spawn(raft.clone().serve(|_| ()));
            Ok(raft)
        });
        let mut addresses = Vec::new();
        // So many addresses precede the last node that an election does not make the client prefer it.
        for node in [1, 2].repeat(8).into_iter().chain([3]) {
            addresses.push(proxy(node, cluster.address(node), frozen.subscribe()).await);
        }
        Site {
            client: connect(addresses, one_attempt()).await.unwrap(),
            cluster,
            receiver,
            frozen,
            refusal,
            count: 0,
        }
    }

    fn lead(&self, node: u64) {
        let (operator, node) = (Operator::new([self.cluster.address(node)], TIMEOUT), Some(NodeId(node)));
        // The transfer is refused if the node leads already.
        eventually(|| {
            (operator.move_leader(node).is_ok() || operator.cluster().ok()?.leader == node).then_some(())
        });
    }

    /// Returns the node that has received the write.
    async fn write(&mut self) -> u64 {
        self.count += 1;
        assert_eq!(self.client.write(add("a", 1)).await.unwrap(), self.count);
        self.receiver.load(Relaxed)
    }

    async fn write_until_the_leader_receives(&mut self) {
        timeout(TIMEOUT, async { while self.write().await != self.cluster.leader().await {} }).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_follow_each_transfer_and_a_failover() {
    let mut site = Site::start().await;
    for node in [3, 2, 1, 3] {
        site.lead(node);
        site.write_until_the_leader_receives().await;
    }
    site.cluster.kill(3);
    site.write_until_the_leader_receives().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_leaves_a_frozen_node_for_the_next_leader_before_its_timeout() {
    let mut site = Site::start().await;
    site.lead(3);
    site.write_until_the_leader_receives().await;
    site.frozen.send_replace(3);
    site.lead(2);
    assert_ne!(site.write().await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_and_new_sessions_leave_a_frozen_node_before_their_timeout() {
    let mut site = Site::start().await;
    site.lead(1);
    site.write().await;
    let mut addresses = Vec::new();
    for node in 1..=3 {
        addresses.push(proxy(node, site.cluster.address(node), site.frozen.subscribe()).await);
    }
    let reader: Client<Counters> = connect(&addresses, one_attempt()).await.unwrap();
    site.frozen.send_replace(1);
    site.lead(3);
    for _ in 0..3 {
        assert_eq!(reader.query("a".to_owned()).await.unwrap(), Some(1));
    }
    connect::<Counters>(&addresses, one_attempt()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_of_a_sharded_client_leave_a_frozen_leader_before_their_timeout() {
    let cluster = Cluster::start(async move |settings| {
        let builder = ShardedService::<Counters>::builder().shards(4).initial_groups(1);
        let raft = builder.settings(patient(settings)).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(|_| ()));
        Ok(raft)
    });
    let (frozen, mut addresses) = (watch::Sender::new(0), Vec::new());
    for node in 1..=3 {
        addresses.push(proxy(node, cluster.address(node), frozen.subscribe()).await);
    }
    let lead = |node: u64| {
        let operator = Operator::new([cluster.address(node)], TIMEOUT).with_group(GroupId(1));
        let node = Some(NodeId(node));
        eventually(|| {
            (operator.move_leader(node).is_ok() || operator.cluster().ok()?.leader == node).then_some(())
        });
    };
    lead(1);
    let client = connect_sharded::<Counters>(addresses, one_attempt()).await.unwrap();
    for count in 1..=3 {
        assert_eq!(client.write(add("a", 1)).await.unwrap(), count);
        assert_eq!(client.query("a".to_owned()).await.unwrap(), Some(count));
    }
    frozen.send_replace(1);
    lead(3);
    let (written, read) = tokio::join!(client.write(add("a", 1)), client.query("a".to_owned()));
    assert!(matches!((&written, &read), (Ok(4), Ok(Some(3 | 4)))), "{written:?} {read:?}");
    // The other shards have no session yet.
    for key in ["b", "c", "d", "e", "f", "g", "h"] {
        assert_eq!(client.write(add(key, 1)).await.unwrap(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_forwards_the_writes_that_the_address_of_the_leader_refuses() {
    for kind in [ErrorKind::WrongCluster, ErrorKind::Unauthenticated, ErrorKind::Overloaded] {
        let mut site = Site::start().await;
        site.lead(3);
        site.write_until_the_leader_receives().await;
        site.refusal.set(kind).unwrap();
        assert_ne!(site.write().await, 3, "{kind:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_client_finds_the_leader_of_its_only_shard() {
    let receiver = Arc::<AtomicU64>::default();
    let shared = receiver.clone();
    let cluster = Cluster::start(async move |settings| {
        let (id, receiver) = (settings.node_id.0, shared.clone());
        let builder = ShardedService::<Counters>::builder().shards(1).initial_groups(1);
        let raft = builder.settings(patient(settings)).start().await?.with_command_check(move |_, _| {
            receiver.store(id, Relaxed);
            Ok(())
        });
        tokio::spawn(raft.clone().serve(|_| ()));
        Ok(raft)
    });
    let mut addresses = cluster.addresses();
    addresses.rotate_left(cluster.leader_of(GroupId(1)).await as usize);
    let client =
        connect_sharded::<Counters>(addresses, ClientConfig::default().with_deadline(TIMEOUT)).await.unwrap();
    let writes = async {
        while receiver.load(Relaxed) != cluster.leader_of(GroupId(1)).await {
            client.write(add("a", 1)).await.unwrap();
        }
    };
    timeout(TIMEOUT, writes).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sharded_client_never_uses_the_address_of_another_cluster() {
    let [ours, other] = [1, 2].map(|id| {
        Cluster::start(async move |settings| {
            let mut settings = patient(settings);
            settings.cluster_id = ClusterId(id);
            let builder = ShardedService::<Counters>::builder().shards(2).initial_groups(1);
            let raft = builder.settings(settings).start().await?;
            tokio::spawn(raft.clone().with_client_routes().serve(|_| ()));
            Ok(raft)
        })
    });
    let open = async |addresses: Vec<String>| {
        let mut config = ClientConfig::default().with_deadline(TIMEOUT);
        config.attempt_timeout = TIMEOUT;
        connect_sharded::<Counters>(addresses, config).await.unwrap()
    };
    let reader = open(vec![ours.address(1)]).await;
    // Each shard starts with another address, so some keys reach the other cluster first.
    let mut refusals = 0;
    for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let result = open(vec![ours.address(1), other.address(1)]).await.write(add(key, 1)).await;
        assert_eq!(reader.write(add(key, 0)).await.unwrap(), u64::from(result.is_ok()), "{result:?}");
        refusals += u32::from(result.is_err_and(|it| it.to_string().contains("belongs to cluster 2")));
    }
    assert!(refusals > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shards_of_a_client_share_their_knowledge_of_a_frozen_node() {
    let cluster = Cluster::start(async move |settings| {
        let builder = ShardedService::<Counters>::builder().shards(128).initial_groups(1);
        let raft = builder.settings(patient(settings)).start().await?;
        tokio::spawn(raft.clone().with_client_routes().serve(|_| ()));
        Ok(raft)
    });
    let (frozen, queries) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<AtomicU64>::default());
    let addresses = [cluster.addresses(), vec![frozen.local_addr().unwrap().to_string()]].concat();
    let counted = queries.clone();
    tokio::spawn(async move {
        let (mut held, mut head) = (Vec::new(), [0; 64]);
        while let Ok((mut stream, _)) = frozen.accept().await {
            let length = stream.read(&mut head).await.unwrap_or(0);
            counted.fetch_add(head[..length].starts_with(b"POST /raft/v1/query").into(), Relaxed);
            held.push(stream);
        }
    });
    let config = ClientConfig::default().with_deadline(TIMEOUT);
    let ready = connect_sharded::<Counters>(cluster.addresses(), config.clone()).await.unwrap();
    let client = connect_sharded::<Counters>(addresses, config).await.unwrap();
    for client in [ready, client] {
        for key in 0..200 {
            assert_eq!(client.query(key.to_string()).await.unwrap(), None);
        }
    }
    // About 25 of these shards begin with the frozen node.
    assert!((1..12).contains(&queries.load(Relaxed)), "{queries:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_passes_over_the_address_of_a_witness() {
    let directory = tempfile::tempdir().unwrap();
    let (witness, voter) = (crate::ports::reserve().to_string(), crate::ports::reserve().to_string());
    let members = format!("1={witness},2={voter}");
    let flags = [("address", &*witness), ("members", &members), ("witness", "true"), ("witnesses", "1")];
    let of_witness = settings(directory.path(), &flags);
    tokio::spawn(async move { serve_witness(&of_witness).await });
    let node = Single::start(&[("node_id", "2"), ("address", &voter), flags[1], flags[3]]).await;
    tokio::spawn(node.raft.clone().with_queries().serve(|_| ()));
    for path in ["session", "write", "query"] {
        let response = exchange(support::connect(&witness), &format!("POST /raft/v1/{path}"), &[], "");
        assert_eq!((response.status, &response.json()["done"]), (503, &"no".into()), "{response:?}");
    }
    let config = ClientConfig::default().with_deadline(TIMEOUT);
    let client: Client<Counters> = connect([witness, voter], config).await.unwrap();
    assert_eq!(client.write(add("a", 1)).await.unwrap(), 1);
    assert_eq!(client.query("a".to_owned()).await.unwrap(), Some(1));
}
