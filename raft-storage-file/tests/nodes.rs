//! Complete nodes that store their data in files: how they handle damaged snapshots, and commands that the
//! running version cannot apply.

use std::{io, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use raft_actor::{
    MembershipChange,
    config::Config,
    entry::SnapshotView,
    error::StartError,
    node::{Node, NodeBuilder},
    runtime::{SharedRuntime, sleep},
    state_machine::{BatchStateMachine, Position, StateMachine, StateMachineError},
    types::{ClusterId, LogIndex, NodeId},
};
use raft_actor_testkit::{database::MemoryDatabase, network::Network, simulator::SimRuntime};
use raft_storage_file::{
    FileLog, FileSnapshots, Identity, Options, disk::Disk, internal::repair::skip_command,
    simulated_disk::SimulatedDisk,
};

pub(crate) const CLUSTER: ClusterId = ClusterId(1);

/// A state machine that adds numbers. If `IS_NEW` is false, it cannot decode the command `NEW_COMMAND`.
pub(crate) struct Sum<const IS_NEW: bool>(pub(crate) u64);

const NEW_COMMAND: u64 = 1_000;

impl<const IS_NEW: bool> StateMachine for Sum<IS_NEW> {
    type Command = u64;
    type Output = u64;

    fn decode_command(bytes: &Bytes) -> Result<u64, StateMachineError> {
        match postcard::from_bytes(bytes)? {
            NEW_COMMAND if !IS_NEW => Err("unknown command".into()),
            number => Ok(number),
        }
    }

    fn apply(&mut self, _: Position, number: u64) -> u64 {
        self.0 += number;
        self.0
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let number = self.0.to_le_bytes();
        Some(Box::new(move |writer| writer.write_all(&number)))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut number = [0; 8];
        reader.read_exact(&mut number)?;
        self.0 = u64::from_le_bytes(number);
        Ok(())
    }

    fn check_snapshot(_: &mut dyn io::Read) -> Result<(), StateMachineError> {
        Ok(())
    }
}

/// Machines with one disk each, and the network between them.
pub(crate) struct Machines {
    pub(crate) runtime: SharedRuntime,
    pub(crate) network: Network,
    pub(crate) config: Config,
    pub(crate) segment_bytes: u64,
    pub(crate) disks: Vec<SimulatedDisk>,
    /// The database of each machine, for state machines that store their states there.
    pub(crate) databases: Vec<Option<MemoryDatabase>>,
}

impl Machines {
    pub(crate) fn new(runtime: SharedRuntime, count: usize, config: Config) -> Machines {
        let network = Network::new(runtime.clone(), 1);
        let disks = (0..count).map(|_| SimulatedDisk::new()).collect();
        Machines { runtime, network, config, segment_bytes: 32 << 10, disks, databases: vec![None; count] }
    }

    pub(crate) async fn start<const IS_NEW: bool>(&self, id: u64) -> Result<Node<Sum<IS_NEW>>, StartError> {
        self.start_builder(id, Node::builder(NodeId(id), Sum::<IS_NEW>(0)), None).await
    }

    pub(crate) async fn start_builder<S: BatchStateMachine>(
        &self,
        id: u64,
        builder: NodeBuilder<S>,
        backup: Option<&Path>,
    ) -> Result<Node<S>, StartError> {
        let disk: Arc<dyn Disk> = Arc::new(self.disks[id as usize - 1].clone());
        let identity = Identity { cluster_id: CLUSTER, node_id: NodeId(id) };
        let options = Options::default().with_segment_bytes(self.segment_bytes);
        let log =
            FileLog::open_simulated(self.runtime.clone(), disk.clone(), "/node/raft", identity, options)?;
        let builder = match backup {
            Some(file) => builder.restore(file),
            None => builder,
        };
        let node = builder
            .members((1..=self.disks.len() as u64).map(|id| (NodeId(id), format!("node {id}"))))
            .storage(log)
            .snapshots(FileSnapshots::open_simulated(disk, "/node/snapshots", identity)?)
            .transport(self.network.transport(NodeId(id)))
            .runtime(self.runtime.clone())
            .config(self.config.clone())
            .start()
            .await?;
        self.network.attach(NodeId(id), node.inbox());
        Ok(node)
    }
}

pub(crate) fn simulate<F: Future<Output = ()>>(test: impl FnOnce(SharedRuntime) -> F) {
    let simulator = SimRuntime::new(11);
    simulator.run_until(test(Arc::new(simulator.node("machine"))));
}

#[test]
fn a_snapshot_that_is_damaged_while_it_is_written_does_not_purge_the_log() {
    simulate(|runtime| async move {
        let mut config = Config::default();
        (config.snapshot_entries, config.trailing_entries) = (1_000_000, 0);
        let machines = Machines::new(runtime, 1, config);
        let node = machines.start::<true>(1).await.unwrap();
        for _ in 0..50 {
            node.write(1).await.unwrap();
        }
        // A snapshot takes two writes: first the header, then the state. Damage the second one.
        machines.disks[0].damage_write(1);
        assert!(node.snapshot().await.is_err(), "the node rejects a damaged snapshot");
        let reason = node.stopped().await.unwrap();
        assert!(reason.contains("is corrupt"), "{reason}");
        let node = machines.start::<true>(1).await.unwrap();
        assert_eq!(node.read(|sum| sum.0).await, Ok(50));
        node.shutdown().await;
    });
}

#[test]
fn a_cluster_starts_again_after_a_command_was_skipped_on_every_node() {
    simulate(|runtime| async move {
        let machines = Machines::new(runtime.clone(), 3, Config::default());
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(machines.start::<true>(id).await.unwrap());
        }
        nodes[0].write(1).await.unwrap();
        let (new_command, _) = nodes[0].write_with_id(NEW_COMMAND).await.unwrap();
        nodes[0].write(2).await.unwrap();
        nodes[0].change_membership(MembershipChange::new().add_learner(NodeId(4), "node 4")).await.unwrap();
        sleep(&*runtime, Duration::from_secs(1)).await;
        let change = nodes[0].status().await.last_log_id.index;
        for node in nodes {
            node.shutdown().await;
        }

        // A version that does not know the command stops at it after every start. The nodes stop one after
        // another, until there is no majority.
        for _ in 0..2 {
            let mut nodes = Vec::new();
            for id in 1..=3 {
                nodes.push(machines.start::<false>(id).await.unwrap());
            }
            sleep(&*runtime, Duration::from_secs(10)).await;
            let mut stopped = 0;
            for node in nodes {
                let reason = node.status().await.failure.unwrap_or_default();
                stopped += u64::from(reason.contains(&format!("cannot decode the command at {new_command}")));
                node.shutdown().await;
            }
            assert!(stopped >= 2, "at least two nodes stop, not only {stopped}");
        }

        for disk in &machines.disks {
            let (disk, folder): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), "/node/raft".as_ref());
            let skipped = skip_command(&disk, folder, new_command.index, false).unwrap();
            assert_eq!(
                (skipped.id, &skipped.command[..]),
                (new_command, &postcard::to_vec(&NEW_COMMAND).unwrap()[..])
            );
            assert_eq!(skip_command(&disk, folder, new_command.index, true).unwrap(), skipped);
            let again = skip_command(&disk, folder, new_command.index, true).unwrap_err();
            assert!(again.to_string().contains("is already a no-op"), "{again}");
            let members = skip_command(&disk, folder, change, true).unwrap_err();
            assert!(members.to_string().contains("changes the members"), "{members}");
            let beyond = skip_command(&disk, folder, LogIndex(99), true).unwrap_err();
            assert!(beyond.to_string().contains("has no entry 99"), "{beyond}");
        }
        let mut nodes = Vec::new();
        for id in 1..=3 {
            nodes.push(machines.start::<false>(id).await.unwrap());
        }
        assert_eq!(nodes[0].write(4).await, Ok(7));
        sleep(&*runtime, Duration::from_secs(1)).await;
        for node in &nodes {
            assert_eq!(node.read(|sum| sum.0).await, Ok(7));
        }
        for node in nodes {
            node.shutdown().await;
        }
    });
}
