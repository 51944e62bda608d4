//! The limits that the groups of a process share, in virtual time.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::join_all;
use raft_actor::{
    Config, GroupId, Groups, Node, NodeId, Position, Queries, ShardId, Sharded, ShardedNode, SnapshotView,
    StateMachine, StateMachineError, Unsupported,
    entry::SnapshotMeta,
    runtime::{Affinity, BlockingWork, BoxFuture, Runtime, Timer, sleep, timeout},
    shards::{MapChange, MapError},
    storage::{Findings, Scrubber, StorageError},
    types::Time,
};
use raft_actor_testkit::{MemoryGroupStorage, MemoryLog, MemorySnapshots, Network, SimNode, SimRuntime};

use crate::support::{HookedSnapshots, SnapshotHooks, simulate};

const SECOND: Duration = Duration::from_secs(1);
const SNAPSHOT_BYTES: usize = 100_000;

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    now: u64,
    peak: u64,
    total: u64,
}

/// Counts the views of snapshots, and each kind of work on worker threads.
#[derive(Clone, Default)]
struct Gauges(Arc<Mutex<BTreeMap<&'static str, Usage>>>);

struct InUse(Gauges, &'static str);

impl Gauges {
    fn enter(&self, name: &'static str) -> InUse {
        let mut gauges = self.0.lock().unwrap();
        let usage = gauges.entry(name).or_default();
        *usage = Usage { now: usage.now + 1, peak: usage.peak.max(usage.now + 1), total: usage.total + 1 };
        InUse(self.clone(), name)
    }

    fn get(&self, name: &'static str) -> Usage {
        *self.0.lock().unwrap().entry(name).or_default()
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.0.0.lock().unwrap().get_mut(self.1).unwrap().now -= 1;
    }
}

struct CountingRuntime(SimNode, Gauges);

impl Runtime for CountingRuntime {
    fn spawn(&self, name: &'static str, place: Affinity, task: BoxFuture<'static, ()>) {
        self.0.spawn(name, place, task);
    }

    fn blocking(&self, name: &'static str, work: BlockingWork) -> BoxFuture<'static, ()> {
        let (in_use, work) = (self.1.enter(name), self.0.blocking(name, work));
        Box::pin(async move {
            work.await;
            drop(in_use);
        })
    }

    fn now(&self) -> Time {
        self.0.now()
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn spawn_apart(&self, name: &'static str, task: BoxFuture<'static, ()>) -> Result<(), Unsupported> {
        self.spawn(name, Affinity::Any, task);
        Err(Unsupported)
    }
}

/// Counts its commands.
#[derive(Default)]
struct Counter(u64, Gauges);

impl StateMachine for Counter {
    type Command = u8;
    type Output = u64;

    fn apply(&mut self, _: Position, _: u8) -> u64 {
        self.0 += 1;
        self.0
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let (mut bytes, in_use) = (self.0.to_le_bytes().to_vec(), self.1.enter("view"));
        bytes.resize(SNAPSHOT_BYTES, 0);
        Some(Box::new(move |writer| {
            drop(in_use);
            writer.write_all(&bytes)
        }))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes[..8].try_into()?);
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

impl Queries for Counter {
    type Query = u8;
    type Answer = u64;

    fn answer(&self, _: u8) -> u64 {
        self.0
    }
}

impl Sharded for Counter {
    fn command_key(key: &u8) -> Option<impl AsRef<[u8]>> {
        Some([*key])
    }

    fn query_key(key: &u8) -> Option<impl AsRef<[u8]>> {
        Some([*key])
    }
}

#[derive(Clone, Copy)]
enum Disk {
    /// Writing a snapshot takes this many seconds.
    Takes(u32),
    Fails,
    Panics,
}

const HANGS: Disk = Disk::Takes(1 << 20);

/// What the scrubbers of a process have read, and whether their directory is gone.
#[derive(Clone, Default)]
struct Files(Arc<Mutex<(u64, bool)>>);

impl Scrubber for Files {
    fn check(&mut self, bytes_max: u64) -> Result<Findings, StorageError> {
        let (bytes_read, is_deleted) = &mut *self.0.lock().unwrap();
        *bytes_read += bytes_max;
        let mut findings = Findings::default();
        findings.bytes_read = bytes_max;
        if *is_deleted { Err(StorageError::Refused("deleted".to_owned())) } else { Ok(findings) }
    }
}

struct Snapshots {
    disk: Disk,
    machine: SimNode,
    files: Files,
}

#[async_trait]
impl SnapshotHooks for Snapshots {
    async fn before_write(&self, _: &SnapshotMeta) -> Result<(), StorageError> {
        match self.disk {
            Disk::Takes(seconds) => sleep(&self.machine, SECOND * seconds).await,
            Disk::Fails => return Err(StorageError::Refused("the disk is broken".to_owned())),
            Disk::Panics => panic!("a bug in the storage"),
        }
        Ok(())
    }

    fn scrubber(&self) -> Option<Box<dyn Scrubber>> {
        Some(Box::new(self.files.clone()))
    }
}

struct Process {
    machine: SimNode,
    groups: Groups,
    config: Config,
    gauges: Gauges,
    files: Files,
}

fn network(simulator: &SimRuntime) -> Network {
    Network::new(Arc::new(simulator.node("network")), simulator.seed())
}

impl Process {
    /// Creates the process `id` of a cluster whose initial members are 1 to `nodes`.
    fn new(simulator: &SimRuntime, network: &Network, id: u64, nodes: u64) -> Process {
        let (machine, gauges) = (simulator.node(&format!("machine {id}")), Gauges::default());
        let addresses = (1..=nodes).map(NodeId).map(|node| (node, Network::address(node)));
        let runtime = CountingRuntime(machine.clone(), gauges.clone());
        let groups = Groups::new(NodeId(id), addresses, network.transport(NodeId(id)), runtime);
        network.attach(NodeId(id), groups.inbox());
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (10, 0);
        Process { machine, groups, config, gauges, files: Files::default() }
    }

    fn alone(simulator: &SimRuntime) -> Process {
        Process::new(simulator, &network(simulator), 1, 1)
    }

    /// Starts one group for each disk.
    async fn start(&self, disks: &[Disk]) -> Vec<Node<Counter>> {
        let mut nodes = Vec::new();
        for (group, &disk) in (1..).map(GroupId).zip(disks) {
            let (machine, files) = (self.machine.clone(), self.files.clone());
            let snapshots = HookedSnapshots(MemorySnapshots::new(), Snapshots { disk, machine, files });
            let builder = self.groups.node(group, Counter(0, self.gauges.clone()));
            let is_member = self.groups.addresses().contains_key(&self.groups.id());
            let builder = if is_member { builder } else { builder.join() }.config(self.config.clone());
            nodes.push(builder.storage(MemoryLog::new()).snapshots(snapshots).start().await.unwrap());
        }
        nodes
    }

    async fn start_sharded(&self, storage: &MemoryGroupStorage, groups: u32) -> ShardedNode<Counter> {
        ShardedNode::builder(&self.groups, storage.clone())
            .initial_groups(groups)
            .shards(4)
            .start()
            .await
            .unwrap()
    }

    async fn sleep(&self, seconds: u32) {
        sleep(&self.machine, SECOND * seconds).await;
    }

    async fn groups_with_snapshots(&self) -> usize {
        self.groups.status().await.values().filter(|status| status.snapshot.is_some()).count()
    }

    /// Waits until this many groups have a leader.
    async fn await_leaders(&self, count: usize) {
        let all = async {
            while self.groups.status().await.values().filter(|it| it.leader.is_some()).count() < count {
                self.sleep(1).await;
            }
        };
        timeout(&self.machine, SECOND * 60, all).await.expect("all groups elect a leader");
    }
}

/// Makes a snapshot due in each group, one group after the other.
async fn fill(nodes: &[Node<Counter>]) {
    for node in nodes {
        for _ in 0..12 {
            node.write(0).await.unwrap();
        }
    }
}

#[test]
fn groups_take_two_views_at_a_time_and_apply_entries_while_they_wait() {
    simulate(1, async |simulator| {
        let process = Process::alone(&simulator);
        let nodes = process.start(&[Disk::Takes(5); 16]).await;
        // The first command of each group causes a snapshot.
        join_all(nodes.iter().map(async |node| node.write(0).await.unwrap())).await;
        process.sleep(45).await;
        assert_eq!(process.groups_with_snapshots().await, 16);
        let (views, first) = (process.gauges.get("view").total, process.groups.status().await);
        let renewed = async || {
            let now = process.groups.status().await;
            now.iter().filter(|(group, it)| it.snapshot != first[group].snapshot).count()
        };
        fill(&nodes).await;
        assert_eq!((process.gauges.get("view").total - views, renewed().await), (2, 0));
        process.sleep(45).await;
        assert_eq!(renewed().await, 16);
        let requested = join_all(nodes.iter().map(Node::snapshot)).await;
        assert!(requested.iter().all(Result::is_ok), "{requested:?}");
        assert_eq!(process.gauges.get("view").peak, 2);
    });
}

#[test]
fn snapshots_that_hang_delay_the_others_only_once() {
    simulate(2, async |simulator| {
        let process = Process::alone(&simulator);
        let nodes = process.start(&[HANGS, HANGS, Disk::Takes(1), Disk::Takes(1), Disk::Takes(1)]).await;
        fill(&nodes).await;
        process.sleep(50).await;
        assert_eq!(process.groups_with_snapshots().await, 0);
        process.sleep(15).await;
        assert_eq!(process.groups_with_snapshots().await, 3);
        timeout(&process.machine, SECOND * 2, nodes[2].snapshot()).await.unwrap().unwrap();
    });
}

#[test]
fn groups_that_fail_or_stop_leave_their_turns_to_the_others() {
    simulate(3, async |simulator| {
        let process = Process::alone(&simulator);
        let nodes =
            process.start(&[HANGS, HANGS, HANGS, HANGS, Disk::Fails, Disk::Panics, Disk::Takes(1)]).await;
        fill(&nodes).await;
        // Groups 3 and 4 stop while they wait.
        for group in [4, 3, 2, 1] {
            process.groups.remove(GroupId(group)).await;
        }
        process.sleep(2).await;
        assert!(nodes[4].status().await.failure.unwrap().contains("the disk is broken"));
        assert!(nodes[5].status().await.failure.unwrap().contains("panicked: a bug in the storage"));
        assert!(nodes[6].status().await.snapshot.is_some());
    });
}

#[test]
fn a_group_that_waits_for_its_turn_can_install_a_snapshot() {
    simulate(4, async |simulator| {
        let network = network(&simulator);
        let [leader, learner] = [1, 2].map(|id| Process::new(&simulator, &network, id, 1));
        let nodes = leader.start(&[Disk::Takes(0); 3]).await;
        let learners = learner.start(&[HANGS, HANGS, Disk::Takes(1)]).await;
        let views_at_start = learner.gauges.get("view").total;
        leader.await_leaders(3).await;
        for node in &nodes {
            node.add_learner(NodeId(2), Network::address(NodeId(2))).await.unwrap();
        }
        leader.sleep(1).await;
        for node in &nodes {
            for _ in 0..12 {
                node.write(0).await.unwrap();
                sleep(&leader.machine, SECOND / 10).await;
            }
        }
        assert_eq!(learner.gauges.get("view").total - views_at_start, 2);
        network.partition(NodeId(1), NodeId(2));
        leader.sleep(15).await;
        fill(&nodes[2..]).await;
        network.heal();
        leader.sleep(10).await;
        assert_eq!(learners[2].wait_for(|counter| Some(counter.0)).await, Ok(24));
        nodes[2].write(0).await.unwrap();
        leader.sleep(1).await;
        let snapshot = learners[2].snapshot().await.unwrap();
        assert_eq!(snapshot.last, nodes[2].status().await.last_log_id);
    });
}

#[test]
fn the_transfers_of_all_groups_share_the_rate() {
    const RATE: u64 = 20_000;
    simulate(5, async |simulator| {
        let network = network(&simulator);
        let [mut leader, learner] = [1, 2].map(|id| Process::new(&simulator, &network, id, 1));
        leader.config.snapshot_bytes_per_second = RATE;
        let nodes = leader.start(&[Disk::Takes(0); 8]).await;
        learner.start(&[Disk::Takes(0); 8]).await;
        fill(&nodes).await;
        leader.sleep(1).await;
        for node in &nodes {
            node.add_learner(NodeId(2), Network::address(NodeId(2))).await.unwrap();
        }
        leader.sleep(15).await;
        for status in learner.groups.status().await.values() {
            let ((bytes, _), expected) = (status.receiving.unwrap(), 15 * RATE / 8);
            assert!(bytes.abs_diff(expected) < expected / 10, "{bytes} of {expected}");
        }
        for group in 2..=8 {
            leader.groups.remove(GroupId(group)).await;
        }
        leader.sleep(5).await;
        assert_eq!(learner.groups_with_snapshots().await, 1, "the last transfer gets the whole rate");
    });
}

#[test]
fn many_groups_take_turns_in_the_scrub_at_the_same_rate() {
    simulate(6, async |simulator| {
        let mut process = Process::alone(&simulator);
        process.config.heartbeat_interval = SECOND;
        (process.config.election_timeout_min, process.config.election_timeout_max) = (SECOND * 3, SECOND * 6);
        process.config.request_timeout = SECOND * 6;
        process.start(&[Disk::Takes(0); 300]).await;
        process.machine.set_work_time(Duration::ZERO..=Duration::from_millis(5));
        process.sleep(3).await;
        let (checks, bytes) = (process.gauges.get("scrub").total, process.files.0.lock().unwrap().0);
        process.sleep(12).await;
        let scrub = process.gauges.get("scrub");
        assert_eq!(scrub.peak, 2);
        assert!((1100..=1200).contains(&(scrub.total - checks)), "{scrub:?} after {checks}");
        // The other half of the rate is for the logs.
        let (bytes, expected) = (process.files.0.lock().unwrap().0 - bytes, 6 * (4 << 20));
        assert!(bytes.abs_diff(expected) < expected / 10, "{bytes} of {expected}");
        process.files.0.lock().unwrap().1 = true;
        process.sleep(4).await;
        assert!(process.groups.status().await.values().all(|status| status.failure.is_some()));
    });
}

#[test]
fn a_cluster_can_have_1024_groups_and_fewer_shards() {
    simulate(7, async |simulator| {
        let process = Process::alone(&simulator);
        let node = process.start_sharded(&MemoryGroupStorage::new(), 1023).await;
        process.await_leaders(1024).await;
        let join = |group| MapChange::Join { group: GroupId(group), members: [].into() };
        node.change(join(2000)).await.unwrap();
        let reason = "the cluster has the maximum of 1024 groups; remove one first".to_owned();
        assert_eq!(node.change(join(2001)).await, Err(MapError::Refused(reason)));
        process.sleep(1).await;
        assert!(node.map().await.unwrap().is_settled());
        assert_eq!(node.write(7).await, Ok(1));

        // A move does not concern the other groups.
        let before = process.gauges.get("state machine").total;
        node.change(MapChange::Move { shard: ShardId(0), to: GroupId(2000) }).await.unwrap();
        process.sleep(2).await;
        assert_eq!(node.map().await.unwrap().shards[0].group, GroupId(2000));
        let calls = process.gauges.get("state machine").total - before;
        assert!(calls < 100, "{calls}");
        assert!((0..4).all(|shard| node.leader_of(ShardId(shard)) == Some(NodeId(1))));
    });
}

#[test]
fn group_257_joins_while_a_node_is_down() {
    simulate(10, async |simulator| {
        let network = network(&simulator);
        let processes = [1, 2, 3].map(|id| Process::new(&simulator, &network, id, 3));
        let node = processes[0].start_sharded(&MemoryGroupStorage::new(), 256).await;
        processes[1].start_sharded(&MemoryGroupStorage::new(), 256).await;
        processes[2].start_sharded(&MemoryGroupStorage::new(), 256).await;
        processes[0].await_leaders(2).await;
        processes[2].groups.shutdown().await;
        network.detach(NodeId(3));
        processes[0].sleep(3).await;
        node.change(MapChange::Join { group: GroupId(257), members: [].into() }).await.unwrap();
        assert_eq!(node.map().await.unwrap().groups.len(), 257);
    });
}

#[test]
fn a_node_starts_four_replicas_at_a_time_and_causes_no_election() {
    simulate(8, async |simulator| {
        let network = network(&simulator);
        let storages = [(); 3].map(|()| MemoryGroupStorage::new());
        let processes = [1, 2, 3].map(|id| Process::new(&simulator, &network, id, 3));
        for (process, storage) in processes.iter().zip(&storages) {
            process.start_sharded(storage, 40).await;
        }
        processes[2].await_leaders(41).await;
        processes[2].groups.shutdown().await;
        processes[0].sleep(2).await;
        let terms = async || Vec::from_iter(processes[0].groups.status().await.values().map(|it| it.term));
        let before = terms().await;

        let restarted = Process::new(&simulator, &network, 3, 3);
        restarted.machine.set_work_time(SECOND / 10..=SECOND / 10);
        restarted.start_sharded(&storages[2], 40).await;
        restarted.await_leaders(41).await;
        assert_eq!(restarted.gauges.get("storage").peak, 4);
        assert_eq!(terms().await, before);
    });
}
