//! Damages every block of a stopped node in turn, and follows the advice: start the node, repair it if the
//! error says so, and recover each log that the repair names if the node is alone.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use raft_actor::{
    Config, Consistency, GroupId, MembershipChange, Node, NodeId, Position, SnapshotView, StateMachine,
    StateMachineError,
    entry::{Entries, LogState, LogWrite},
    error::StartError,
    node::recovery::{ClusterRecovery, RecoveryError},
    runtime::{Runtime, sleep},
    storage::{Erasure, GroupStorage, LogStorage, StorageError},
    types::{LogId, LogIndex, Unsupported},
};
use raft_actor_testkit::{Network, SimRuntime, seeds};
use raft_storage_file::{
    FileLog, FileSnapshots, Identity, SharedGroupStorage,
    disk::Disk,
    internal::{
        inspect::{Record, dump},
        repair::{Loss, repair},
    },
    simulated_disk::{SimulatedDisk, Unflushed},
};

use crate::support::{BLOCK, IDENTITY, block_on, options};

const DATA: &str = "/data";

/// The indexes of all commands.
#[derive(Default)]
struct Indexes(Vec<u64>);

impl StateMachine for Indexes {
    type Command = String;
    type Output = u64;

    fn apply(&mut self, position: Position, _: String) -> u64 {
        self.0.push(position.id.index.0);
        position.id.index.0
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let indexes = self.0.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &indexes)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

/// Blocks the simulator while the thread of a log works, so that no virtual time passes.
struct Blocking(Box<dyn LogStorage>);

#[async_trait]
impl LogStorage for Blocking {
    async fn recover(&mut self) -> Result<LogState, StorageError> {
        block_on(self.0.recover())
    }

    async fn write(&mut self, writes: &[LogWrite]) -> Result<(), StorageError> {
        block_on(self.0.write(writes))
    }

    async fn read(&mut self, first: LogIndex, last: LogIndex, bytes: u64) -> Result<Entries, StorageError> {
        block_on(self.0.read(first, last, bytes))
    }

    async fn purge(&mut self, through: LogId) -> Result<(), StorageError> {
        block_on(self.0.purge(through))
    }

    async fn record_applied(&mut self, last: LogId) {
        block_on(self.0.record_applied(last));
    }

    async fn last_applied(&mut self) -> Result<LogId, Unsupported> {
        block_on(self.0.last_applied())
    }

    async fn record_handover(&mut self, _: Vec<u8>) {}

    async fn last_handover(&mut self) -> Result<Vec<u8>, Unsupported> {
        Err(Unsupported)
    }

    async fn erase(&mut self, _: Erasure) -> Result<bool, StorageError> {
        Err(StorageError::Unsupported)
    }
}

/// The disks of a stopped cluster. Node 1 has founded it alone.
struct Site {
    seed: u64,
    /// Varies the random numbers. Otherwise, a snapshot would get the id of one from an earlier run.
    restarts: u64,
    is_shared: bool,
    disks: Vec<SimulatedDisk>,
}

/// The replicas of each group, from node 1 on.
type Groups = Vec<Vec<Node<Indexes>>>;

impl Site {
    fn groups(&self) -> std::ops::Range<usize> {
        0..if self.is_shared { 3 } else { 1 }
    }

    fn folder(&self, group: usize) -> PathBuf {
        if self.is_shared { Path::new(DATA).join(format!("group{group}")) } else { DATA.into() }
    }

    fn disk(&self, node: usize) -> Arc<dyn Disk> {
        Arc::new(self.disks[node].clone())
    }

    fn open(&self, node: usize) -> Result<Vec<(Blocking, FileSnapshots)>, StorageError> {
        let identity = Identity { node_id: NodeId(node as u64 + 1), ..IDENTITY };
        let options = options().with_seed(self.seed * 8 + node as u64);
        let shared = SharedGroupStorage::new(DATA, identity).with_options(options.clone());
        let shared = shared.with_disk(self.disk(node));
        let open = |group: usize| {
            let (disk, folder) = (self.disk(node), self.folder(group));
            let log: Box<dyn LogStorage> = match self.is_shared {
                true => shared.open(GroupId(group as u32))?.log,
                false => {
                    Box::new(FileLog::open_on(disk.clone(), folder.join("raft"), identity, options.clone())?)
                }
            };
            Ok((Blocking(log), FileSnapshots::open_simulated(disk, folder.join("snapshots"), identity)?))
        };
        self.groups().map(open).collect()
    }

    /// Starts all nodes, except for the groups in `lost`. Runs `work`, and stops them.
    fn run<T>(
        &self,
        lost: &[usize],
        work: impl AsyncFnOnce(&SimRuntime, &Groups) -> T,
    ) -> Result<T, StartError> {
        let simulator = SimRuntime::new(self.seed * 4 + self.restarts);
        let runtime = Arc::new(simulator.node("machines"));
        let networks = Vec::from_iter(self.groups().map(|_| Network::new(runtime.clone(), self.seed)));
        let mut config = Config::default();
        config.trailing_entries = 2;
        let result = simulator.run_until(async {
            let mut groups = Groups::from_iter(self.groups().map(|_| Vec::new()));
            for (node, id) in (0..self.disks.len()).zip((1..).map(NodeId)) {
                for (group, (log, snapshots)) in self.open(node)?.into_iter().enumerate() {
                    if lost.contains(&group) {
                        continue;
                    }
                    let builder = Node::builder(id, Indexes::default()).storage(log).snapshots(snapshots);
                    let builder = builder.transport(networks[group].transport(id)).config(config.clone());
                    let builder =
                        if node == 0 { builder.members([(id, "node 1".to_owned())]) } else { builder.join() };
                    let replica = builder.runtime(runtime.clone()).start().await?;
                    networks[group].attach(id, replica.inbox());
                    groups[group].push(replica);
                }
            }
            Ok(work(&simulator, &groups).await)
        });
        runtime.crash();
        networks.iter().for_each(|network| (1..=3).for_each(|id| network.detach(NodeId(id))));
        result
    }

    /// Returns the site, and what each group has acknowledged. Only the last group has a snapshot with
    /// commands.
    fn written(seed: u64, is_shared: bool, nodes: usize) -> (Site, Vec<Vec<u64>>) {
        let mut site =
            Site { seed, restarts: 0, is_shared, disks: (0..nodes).map(|_| SimulatedDisk::new()).collect() };
        let mut acknowledged = vec![Vec::new(); site.groups().len()];
        let mut random = fastrand::Rng::with_seed(seed);
        for round in 0..3 {
            let work = async |simulator: &SimRuntime, groups: &Groups| {
                sleep(simulator, Duration::from_secs(2)).await;
                for number in 0..8 {
                    let group = random.usize(site.groups());
                    let command = "x".repeat(random.usize(..3000));
                    acknowledged[group].push(groups[group][0].write(command).await.unwrap());
                    if (round, number) == (1, 4) {
                        groups[site.groups().end - 1][0].snapshot().await.unwrap();
                    }
                }
                for (group, id) in
                    groups.iter().flat_map(|it| (2..=nodes as u64).map(move |id| (it, NodeId(id))))
                {
                    let changes = [
                        MembershipChange::new().add_learner(id, format!("node {id}")),
                        MembershipChange::new().promote(id),
                    ];
                    for change in changes.into_iter().filter(|_| round == 0) {
                        group[0].change_membership(change).await.unwrap();
                        sleep(simulator, Duration::from_secs(1)).await;
                    }
                }
            };
            site.run(&[], work).unwrap();
            site.restarts += 1;
        }
        (site, acknowledged)
    }

    /// Passes a copy of the site to `check` for each block of node 1, with damage in that block. Of
    /// consecutive empty blocks, only the first one counts.
    fn for_each_region(&self, mut check: impl FnMut(Site, &Path, usize)) {
        let mut random = fastrand::Rng::with_seed(self.seed);
        for path in self.disks[0].paths() {
            let bytes = self.disks[0].bytes(&path).unwrap();
            let is_used = |offset: usize| bytes[offset..].iter().take(BLOCK).any(|byte| *byte != 0);
            for start in
                (0..bytes.len()).step_by(BLOCK).filter(|at| is_used(*at) || is_used(at.saturating_sub(BLOCK)))
            {
                let disks = Vec::from_iter(self.disks.iter().map(|disk| disk.crash(Unflushed::Kept)));
                let block = start..bytes.len().min(start + BLOCK);
                match random.u8(..5) {
                    0 => disks[0].damage(&path, |bytes| bytes[block].fill(0)),
                    1 => disks[0].damage(&path, |bytes| random.fill(&mut bytes[block])),
                    2 => disks[0].lose_sector(&path, random.usize(block) as u64),
                    3 => disks[0].flip_bit(&path, random.usize(block) as u64, 1),
                    _ => disks[0].flip_bit(&path, random.usize(start..block.end.min(start + 256)) as u64, 1),
                }
                check(Site { disks, ..*self }, &path, start);
            }
        }
    }

    /// Repairs node 1 if it does not start.
    fn repair(&self, what: &str) -> Vec<Loss> {
        let copy = Site { disks: vec![self.disks[0].crash(Unflushed::Kept)], ..*self };
        let Err(error) = copy.run(&[], async |_, _| ()) else { return Vec::new() };
        assert!(error.to_string().contains("`raft-storage repair`"), "{what}: {error}");
        repair(&self.disk(0), DATA.as_ref(), true).unwrap_or_else(|error| panic!("{what}: {error}")).losses
    }

    /// Returns the first entry of each group that may depend on this block of node 1.
    fn first_hit(&self, path: &Path, block: usize) -> BTreeMap<usize, u64> {
        let newest_snapshot = |group| {
            let files = self.disks[0].paths().into_iter().filter(|it| it.starts_with(self.folder(group)));
            files.filter(|it| it.extension() == Some("snap".as_ref())).max().unwrap()
        };
        let snapshots = Vec::from_iter(self.groups().map(newest_snapshot));
        if let Some(group) = snapshots.iter().position(|it| it == path) {
            return [(group, 1)].into();
        }
        let covered = |group: usize| {
            snapshots[group].file_name().unwrap().to_str().unwrap()[..20].parse::<u64>().unwrap()
        };
        let (mut hit, mut current) = (BTreeMap::new(), 0);
        let mut each = |record| match record {
            Record::Frame { file, offset, .. } if file == path && offset <= block as u64 => hit.clear(),
            Record::Group { group, .. } => current = group.0 as usize,
            Record::Entry { index, .. } if index.0 <= covered(current) => {}
            Record::Entry { file, offset, index, .. } if file == path && offset <= block as u64 => {
                let first: &mut u64 = hit.entry(current).or_insert(index.0);
                *first = index.0.min(*first);
            }
            _ => {}
        };
        dump(&self.disk(0), DATA.as_ref(), &mut |record, _| each(record)).unwrap();
        hit
    }
}

fn check_cluster(is_shared: bool) {
    for seed in 0..seeds(1) {
        let (whole, acknowledged) = Site::written(seed, is_shared, 3);
        let mut fenced = 0;
        whole.for_each_region(|site, path, block| {
            let what = format!("seed {seed}, {} at {block}", path.display());
            fenced += site.repair(&what).len();
            let work = async |simulator: &SimRuntime, groups: &Groups| {
                sleep(simulator, Duration::from_secs(3)).await;
                for (replicas, expected) in groups.iter().zip(&acknowledged) {
                    for replica in replicas {
                        let (status, state) = (replica.status().await, replica.read(|it| it.0.clone()).await);
                        assert_eq!((status.fence, status.refusal), (None, None), "{what}");
                        assert_eq!(state.as_ref(), Ok(expected), "{what}");
                    }
                }
            };
            site.run(&[], work).unwrap_or_else(|error| panic!("{what}: {error}"));
        });
        assert!(fenced > 5, "seed {seed}: {fenced}");
    }
}

#[test]
fn a_cluster_with_separate_logs_returns_whole() {
    check_cluster(false);
}

#[test]
fn a_cluster_with_shared_logs_returns_whole() {
    check_cluster(true);
}

/// Recovers the groups with a loss. Returns those of which nothing is left.
fn recover(site: &Site, losses: &[Loss]) -> Vec<usize> {
    let simulator = SimRuntime::new(site.seed);
    let mut lost = Vec::new();
    for (group, (mut log, snapshots)) in site.open(0).unwrap().into_iter().enumerate() {
        let Some(loss) = losses.iter().find(|loss| loss.folder == site.folder(group)) else { continue };
        let recovered = simulator.run_until(async {
            let recovery = ClusterRecovery::inspect(&mut log, Some(&snapshots)).await?;
            recovery.with_unix_time(simulator.unix_time()).force_new_cluster(NodeId(1)).await
        });
        match recovered {
            Err(RecoveryError::Empty) if loss.kept == LogIndex(0) => lost.push(group),
            recovered => drop(recovered.unwrap()),
        }
    }
    lost
}

fn check_single_node(is_shared: bool) {
    for seed in 0..seeds(1) {
        let (whole, acknowledged) = Site::written(seed, is_shared, 1);
        let mut incomplete = 0;
        whole.for_each_region(|site, path, block| {
            let what = format!("seed {seed}, {} at {block}", path.display());
            let losses = site.repair(&what);
            let work = async |simulator: &SimRuntime, groups: &Groups| {
                sleep(simulator, Duration::from_secs(2)).await;
                let mut states = vec![Vec::new(); groups.len()];
                for (state, replicas) in states.iter_mut().zip(groups) {
                    for replica in replicas {
                        let read = replica.read_with(Consistency::Linearizable, |it| it.0.clone()).await;
                        *state = read.unwrap_or_else(|error| panic!("{what}: {error}"));
                        replica.write(String::new()).await.unwrap_or_else(|error| panic!("{what}: {error}"));
                    }
                }
                states
            };
            let states =
                site.run(&recover(&site, &losses), work).unwrap_or_else(|error| panic!("{what}: {error}"));
            let hit = whole.first_hit(path, block);
            for (group, state) in states.iter().enumerate() {
                // The repair names exactly what is missing, and the damage has hit the first missing entry.
                let loss = losses.iter().find(|loss| loss.folder == site.folder(group));
                let kept = loss.map_or(u64::MAX, |loss| loss.kept.0);
                let (expected, missing): (Vec<u64>, Vec<u64>) =
                    acknowledged[group].iter().partition(|it| **it <= kept);
                assert_eq!(*state, expected, "{what}, group {group}");
                assert!(
                    missing.is_empty() || hit.get(&group).is_some_and(|first| kept + 1 >= *first),
                    "{what}: {loss:?}"
                );
                incomplete += usize::from(!missing.is_empty());
            }
        });
        assert!(incomplete > 3, "seed {seed}: {incomplete}");
    }
}

#[test]
fn a_single_node_loses_only_what_depends_on_the_damage() {
    check_single_node(false);
}

#[test]
fn a_single_node_with_a_shared_log_loses_only_what_depends_on_the_damage() {
    check_single_node(true);
}
