//! Several Raft groups that share their connections.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use async_trait::async_trait;
use raft_actor::{
    Client, ClientConfig, GroupId, Groups, Position, Sessions, StateMachine,
    runtime::TokioRuntime,
    status::Evidence,
    transport::{PeerLink, Transport, TransportError},
    types::NodeId,
};
use raft_actor_testkit::MemoryLog;
use raft_net_http::{Endpoint, HttpTransport};

use crate::support::{CLUSTER, Server, transport};

pub(crate) struct Sum(pub(crate) u64);

impl StateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, value: u64) -> u64 {
        self.0 += value;
        self.0
    }
}

/// Counts how many links it opens for elections, and how many others.
struct Counting {
    transport: HttpTransport,
    opened: Arc<[AtomicUsize; 2]>,
}

#[async_trait]
impl Transport for Counting {
    async fn connect(&self, peer: NodeId, address: &str) -> Result<Box<dyn PeerLink>, TransportError> {
        self.opened[0].fetch_add(1, Ordering::Relaxed);
        self.transport.connect(peer, address).await
    }

    async fn connect_for_elections(
        &self,
        peer: NodeId,
        address: &str,
    ) -> Result<Box<dyn PeerLink>, TransportError> {
        self.opened[1].fetch_add(1, Ordering::Relaxed);
        self.transport.connect_for_elections(peer, address).await
    }

    async fn evidence(&self, _: NodeId, _: &str) -> Result<Evidence, TransportError> {
        Err(TransportError::Unsupported)
    }
}

/// A node has one link from each peer and channel, and a new link closes the previous one. If each group had
/// links of its own, the groups would close each other's links forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_groups_share_two_links_to_each_peer() {
    let opened = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let runtime = Arc::new(TokioRuntime::current());
    let all: BTreeMap<NodeId, Groups> = (1..=3)
        .map(|id| {
            let http = Counting { transport: transport(CLUSTER, NodeId(id)), opened: opened.clone() };
            (NodeId(id), Groups::new(NodeId(id), [(NodeId(id), "")], http, runtime.clone()))
        })
        .collect();
    let servers: BTreeMap<NodeId, Server> = all
        .iter()
        .map(|(id, groups)| (*id, Server::start(&Endpoint::new(CLUSTER, *id, groups.inbox()))))
        .collect();
    for groups in all.values() {
        servers.iter().for_each(|(id, server)| groups.set_address(*id, server.address()));
    }

    let mut nodes = Vec::new();
    for group in (1..=10).map(GroupId) {
        for groups in all.values() {
            let node = groups.node(group, Sessions::new(Sum(0))).storage(MemoryLog::new()).start().await;
            nodes.push(node.unwrap());
        }
    }
    for of_one_group in nodes.chunks(3) {
        let nodes = of_one_group.to_vec();
        let client = Client::open(runtime.clone(), nodes, ClientConfig::default()).await.unwrap();
        for total in 1..=20 {
            assert_eq!(client.write(1).await, Ok(total));
        }
    }
    let opened = [0, 1].map(|channel: usize| opened[channel].load(Ordering::Relaxed));
    assert!(
        opened[0] == 6 && opened[1] <= 6,
        "each node opens one link of each kind to each peer: {opened:?}"
    );
    for groups in all.values() {
        groups.shutdown().await;
    }
}
