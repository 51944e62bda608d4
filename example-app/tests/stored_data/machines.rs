//! Runs nodes on simulated disks that contain a fixture.

use std::{io, path::Path, sync::Arc};

use raft_actor::{
    BatchStateMachine, ClusterId, Config, Node, NodeBuilder, NodeId, Position, SnapshotView, StartError,
    StateMachine, StateMachineError, runtime::SharedRuntime, storage::StorageError,
};
use raft_actor_testkit::{network::Network, simulator::SimRuntime};
use raft_storage_file::{
    FileLog, FileSnapshots, Identity, Options, disk::Disk, simulated_disk::SimulatedDisk,
};

use super::{Files, below};

/// The application in `record/first_cluster.rs`, on today's traits. It knows nothing about layouts.
#[derive(Clone, Default)]
pub(super) struct Journal(pub(super) Vec<u64>);

impl StateMachine for Journal {
    type Command = u64;
    type Output = String;

    fn apply(&mut self, _: Position, number: u64) -> String {
        self.0.push(number);
        self.0.len().to_string().repeat(number as usize % 7)
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let numbers = self.0.clone();
        Some(Box::new(move |writer| Ok(serde_json::to_writer(writer, &numbers)?)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        self.0 = serde_json::from_reader(reader)?;
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

/// Returns a disk whose directory `/node` has the content of these directories.
pub(super) fn disk_with(files: &Files, directories: &[&str]) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    disk.create_folder(Path::new("/node")).unwrap();
    for (path, bytes) in directories.iter().flat_map(|directory| below(files, directory)) {
        let path = Path::new("/node").join(path);
        disk.create_folder(path.parent().unwrap()).unwrap();
        let file = disk.create(&path).unwrap();
        file.write_at(0, bytes).and_then(|()| file.sync_data()).unwrap();
        disk.sync_folder(path.parent().unwrap()).unwrap();
    }
    disk
}

pub(super) fn shared(disk: &SimulatedDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

pub(super) struct Machines {
    pub(super) runtime: SharedRuntime,
    network: Network,
    pub(super) config: Config,
}

pub(super) fn simulate<T>(seed: u64, test: impl AsyncFnOnce(Machines) -> T) -> T {
    let simulator = SimRuntime::new(seed);
    let runtime: SharedRuntime = Arc::new(simulator.node("machine"));
    let network = Network::new(runtime.clone(), seed);
    simulator.run_until(test(Machines { runtime, network, config: Config::default() }))
}

fn identity(id: u64) -> Identity {
    Identity { cluster_id: ClusterId(1), node_id: NodeId(id) }
}

impl Machines {
    pub(super) fn log(&self, id: u64, disk: &SimulatedDisk) -> Result<FileLog, StorageError> {
        let options = Options::default().with_segment_bytes(64 << 10).with_seed(id);
        FileLog::open_simulated(self.runtime.clone(), shared(disk), "/node/raft", identity(id), options)
    }

    pub(super) async fn start<S: BatchStateMachine>(
        &self,
        id: u64,
        disk: &SimulatedDisk,
        state: S,
    ) -> Result<Node<S>, StartError> {
        self.start_with(id, disk, Node::builder(NodeId(id), state)).await
    }

    pub(super) async fn start_with<S: BatchStateMachine>(
        &self,
        id: u64,
        disk: &SimulatedDisk,
        builder: NodeBuilder<S>,
    ) -> Result<Node<S>, StartError> {
        let builder = builder
            .storage(self.log(id, disk)?)
            .snapshots(FileSnapshots::open_simulated(shared(disk), "/node/snapshots", identity(id))?)
            .transport(self.network.transport(NodeId(id)));
        let node = builder.runtime(self.runtime.clone()).config(self.config.clone()).start().await?;
        self.network.attach(NodeId(id), node.inbox());
        Ok(node)
    }

    /// Waits in virtual time for elections and replication.
    pub(super) async fn settle(&self) {
        raft_actor::runtime::sleep(&*self.runtime, std::time::Duration::from_secs(8)).await;
    }
}
