//! Real nodes for your tests, in the process of the test. Needs the feature `testing`.

mod node;
mod ports;

use std::{error::Error, fmt, sync::Arc, time::Duration};

use raft_actor::{BatchStateMachine, GroupId, Role, Sharded, node::AnyNode};
use raft_net_http::Settings;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use self::node::{POLL_INTERVAL, Start, TestNode};
use crate::{Service, ShardedService};

/// The limit of every wait. It only keeps a broken test from hanging.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Three nodes with the ids 1, 2 and 3, on free loopback ports and in temporary directories. `H` is your
/// handle to a node, usually a [`Service`] or a [`ShardedService`].
///
/// The nodes have their own threads, so the cluster works in `#[test]` and in `#[tokio::test]`. Dropping it
/// kills the nodes and deletes their directories. Methods panic if an id is not 1, 2 or 3.
///
/// Unless the process has a `tracing` subscriber already, the test harness captures the log of the nodes. It
/// shows the log if the test fails, or with `--nocapture`.
///
/// `serve` installs signal handlers, so Ctrl-C stops the nodes but not the test process.
///
/// ```
/// # use raft_service::{Position, StateMachine};
/// # #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)] struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64; type Output = u64;
/// #     fn apply(&mut self, _: Position, amount: u64) -> u64 { self.0 += amount; self.0 }
/// # }
/// # fn routes(_: &mut raft_service::web::ServiceConfig) {}
/// use raft_service::{Service, testing::Cluster, tokio};
///
/// let mut cluster = Cluster::start(async |settings| {
///     let raft = Service::builder(Counter::default()).settings(settings).start().await?;
///     tokio::spawn(raft.clone().serve(routes));
///     Ok(raft)
/// });
/// cluster.kill(2);
/// cluster.restart(2);
/// ```
pub struct Cluster<H> {
    start: Start<H>,
    nodes: Vec<TestNode<H>>,
    /// Comes last, so that the nodes end first.
    _directory: TempDir,
}

impl<H: Send + 'static> Cluster<H> {
    /// Calls `start` for each node, and blocks until all nodes listen.
    ///
    /// `start` starts a node with the given settings, spawns its server, and returns a handle. It may change
    /// the defaults in the settings, but not the id, the addresses or the directory. Each call runs in an
    /// actix system of its own, and [`Cluster::kill`] ends all tasks in that system. So if you replace the
    /// node's runtime, use `TokioRuntime::current()`.
    ///
    /// # Panics
    ///
    /// If `start` fails or panics, or if a node does not listen within a minute.
    #[track_caller]
    pub fn start(
        start: impl AsyncFn(Settings) -> Result<H, Box<dyn Error>> + Send + Sync + 'static,
    ) -> Cluster<H> {
        crate::logging::start_captured();
        let start = Arc::new(start);
        let start: Start<H> = Arc::new(move |settings| {
            let start = start.clone();
            Box::pin(async move { start(settings).await })
        });
        let directory = tempfile::tempdir()
            .unwrap_or_else(|error| panic!("cannot create a temporary directory: {error}"));
        let nodes = TestNode::three_in(directory.path());
        let mut cluster = Cluster { start, nodes, _directory: directory };
        // All nodes start at once, because `start` may wait for a quorum.
        let starting: Vec<_> = cluster.nodes.iter_mut().map(|node| node.spawn(&cluster.start)).collect();
        for (node, started) in cluster.nodes.iter_mut().zip(starting) {
            node.wait_for_start(&started);
        }
        cluster
    }

    /// Returns the handle that `start` has returned for a node.
    ///
    /// # Panics
    ///
    /// If the node has been killed.
    #[track_caller]
    pub fn node(&self, id: u64) -> &H {
        let Some(handle) = &self.nodes[self.index(id)].handle else {
            panic!("node {id} has been killed; restart it, or use another node");
        };
        handle
    }

    /// Returns the address of a node as `host:port`. It stays the same after a restart.
    #[track_caller]
    pub fn address(&self, id: u64) -> String {
        self.nodes[self.index(id)].address.to_string()
    }

    /// Returns the addresses of all nodes, for [`connect`](crate::connect).
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address.to_string()).collect()
    }

    /// Ends a node like a crash of its process: it finishes no request, and does not transfer leadership.
    /// Blocks until its port and its directory are free. Does nothing if the node has been killed.
    ///
    /// # Panics
    ///
    /// If the directory is still locked after a minute.
    #[track_caller]
    pub fn kill(&mut self, id: u64) {
        let index = self.index(id);
        self.nodes[index].kill();
    }

    /// Kills a node if it runs, and calls `start` again with its address and its data. The path of the data
    /// directory changes, so take it from the settings.
    ///
    /// # Panics
    ///
    /// The same as [`Cluster::kill`] and [`Cluster::start`].
    #[track_caller]
    pub fn restart(&mut self, id: u64) {
        let index = self.index(id);
        let node = &mut self.nodes[index];
        node.kill();
        node.move_data();
        let started = node.spawn(&self.start);
        node.wait_for_start(&started);
    }

    #[track_caller]
    fn index(&self, id: u64) -> usize {
        let Some(index) = self.nodes.iter().position(|node| node.id == id) else {
            panic!("the cluster has no node {id}; the ids are 1, 2 and 3");
        };
        index
    }

    /// Waits until one of the replicas that `replica` selects is a leader.
    async fn find_leader(&self, replica: impl Fn(&H) -> Option<Arc<dyn AnyNode>>) -> u64 {
        let search = async {
            loop {
                for node in &self.nodes {
                    if let Some(replica) = node.handle.as_ref().and_then(&replica)
                        && replica.status().await.role == Role::Leader
                    {
                        return node.id;
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let found = timeout(TIMEOUT, search).await;
        found.unwrap_or_else(|_| panic!("no node leads after {TIMEOUT:?}; an election needs two nodes"))
    }
}

impl<S: 'static, M: BatchStateMachine> Cluster<Service<S, M>> {
    /// Waits until a node leads, and returns its id.
    ///
    /// # Panics
    ///
    /// If no node leads within a minute.
    pub async fn leader(&self) -> u64 {
        self.find_leader(|raft| Some(raft.node().into())).await
    }
}

impl<S: 'static, M: Sharded> Cluster<ShardedService<S, M>> {
    /// Waits until a node leads `group`, and returns its id.
    ///
    /// # Panics
    ///
    /// If no node leads the group within a minute.
    pub async fn leader_of(&self, group: GroupId) -> u64 {
        self.find_leader(|raft| raft.groups().nodes().remove(&group)).await
    }
}

impl<H> fmt::Debug for Cluster<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster({:?})", Vec::from_iter(self.nodes.iter().map(|node| node.address)))
    }
}
