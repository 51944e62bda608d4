//! Starts new clusters from backups, on disks that lose their power at every step.

use std::{
    fs::File,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use raft_actor::{
    config::Config,
    entry::SnapshotView,
    error::{SnapshotError, StartError},
    node::{Consistency, Node},
    runtime::{SharedRuntime, sleep, timeout},
    state_machine::{Position, StateMachine, StateMachineError},
    types::NodeId,
};
use raft_actor_testkit::database::{DurableMachine, MemoryDatabase};
use raft_storage_file::simulated_disk::{SimulatedDisk, Unflushed};
use tempfile::TempDir;

use crate::nodes::{CLUSTER, Machines, simulate};

/// Adds up its commands. The state is larger than a chunk, so that a snapshot takes several writes.
#[derive(Default)]
struct Sum(u64);

impl StateMachine for Sum {
    type Command = u64;
    type Output = u64;

    fn apply(&mut self, _: Position, number: u64) -> u64 {
        self.0 += number;
        self.0
    }

    fn snapshot(&self) -> Option<SnapshotView> {
        let number = self.0;
        Some(Box::new(move |writer| {
            writer.write_all(&number.to_le_bytes())?;
            writer.write_all(&vec![7; 600_000])
        }))
    }

    fn restore(&mut self, reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        let mut number = [0; 8];
        reader.read_exact(&mut number)?;
        self.0 = u64::from_le_bytes(number);
        Ok(())
    }

    fn check_snapshot(reader: &mut dyn io::Read) -> Result<(), StateMachineError> {
        StateMachine::restore(&mut Self::default(), reader)
    }
}

type Machine = DurableMachine<Sum>;

impl Machines {
    fn for_restore(runtime: &SharedRuntime, count: usize, has_databases: bool) -> Machines {
        let databases = (0..count).map(|_| has_databases.then(MemoryDatabase::new)).collect();
        Machines { databases, ..Machines::new(runtime.clone(), count, Config::default()) }
    }

    /// With self-repair, a node that can't use its backup waits for a leader instead of refusing.
    fn without_self_repair(mut self) -> Machines {
        self.config.self_repair = false;
        self
    }

    async fn start_from(&self, id: u64, backup: Option<&Path>) -> Result<Node<Machine>, StartError> {
        let database = self.databases[id as usize - 1].clone();
        let builder = Node::builder(NodeId(id), DurableMachine::new(Sum::default(), database));
        self.start_builder(id, builder, backup).await
    }

    /// Starts all nodes.
    async fn start_all(&self, backup: Option<&Path>) -> Vec<Node<Machine>> {
        let mut nodes = Vec::new();
        for id in 1..=self.disks.len() as u64 {
            nodes
                .push(self.start_from(id, backup).await.unwrap_or_else(|error| panic!("node {id}: {error}")));
        }
        nodes
    }
}

async fn write_to_file(node: &Node<Machine>, folder: &TempDir, name: &str) -> PathBuf {
    let backup = node.backup(Consistency::Linearizable).await.expect("the cluster has a leader");
    let file = folder.path().join(name);
    backup.write_to(CLUSTER, &mut File::create(&file).unwrap()).unwrap();
    file
}

/// Returns a backup of a cluster with the sum `sum`.
async fn backup_of(runtime: &SharedRuntime, folder: &TempDir, sum: u64) -> PathBuf {
    let nodes = Machines::for_restore(runtime, 1, false).start_all(None).await;
    assert_eq!(nodes[0].write(sum).await, Ok(sum));
    let file = write_to_file(&nodes[0], folder, &format!("{sum}.backup")).await;
    nodes[0].shutdown().await;
    file
}

async fn sum_of(node: &Node<Machine>) -> u64 {
    node.read(|machine| machine.machine().0).await.expect("the cluster has a leader")
}

#[test]
fn a_new_cluster_continues_with_the_data_of_a_backup() {
    for has_databases in [false, true] {
        simulate(|runtime| async move {
            let folder = tempfile::tempdir().unwrap();
            let old = Machines::for_restore(&runtime, 3, has_databases);
            let nodes = old.start_all(None).await;
            assert_eq!(nodes[0].write(40).await, Ok(40));
            // Every node can write a backup, and it contains all earlier writes.
            let file = write_to_file(&nodes[1], &folder, "backup").await;
            assert_eq!(nodes[0].write(100).await, Ok(140));

            let new = Machines::for_restore(&runtime, 3, has_databases);
            let restored = new.start_all(Some(&file)).await;
            assert_eq!(sum_of(&restored[2]).await, 40);
            let (id, sum) = restored[0].write_with_id(2).await.expect("the cluster has a leader");
            assert_eq!(sum, 42);
            let later = nodes[0].write_with_id(1).await.expect("the old cluster has a leader").0;
            assert!(id > later && id.index > later.index, "the old cluster has used {later} since then");
            for node in restored {
                node.shutdown().await;
            }
            // The backup can stay in the start command, even if it is deleted.
            let again = new.start_all(Some(&file)).await;
            assert_eq!(again[1].write(1).await, Ok(43));
            // A later backup can have the same name.
            write_to_file(&again[1], &folder, "backup").await;
            again[0].shutdown().await;
            let restarted = new.start_from(1, Some(&file)).await.expect("the node has data of its own");
            assert_eq!(sum_of(&restarted).await, 43);
            restarted.shutdown().await;
            std::fs::remove_file(&file).unwrap();
            again[0].shutdown().await;
            let node = new.start_from(1, Some(&file)).await.expect("the node has data of its own");
            assert_eq!(sum_of(&node).await, 43);

            // A node of the old cluster can't take part, although it has the same id and the same address.
            again[2].shutdown().await;
            nodes[2].shutdown().await;
            new.network.attach(NodeId(3), nodes[1].inbox());
            let stranger = Machines { disks: old.disks.clone(), databases: old.databases.clone(), ..new };
            let stranger = stranger.start_from(3, None).await.unwrap();
            assert!(
                timeout(&*runtime, std::time::Duration::from_secs(60), stranger.read(|_| ()))
                    .await
                    .is_none_or(|read| read.is_err())
            );
            assert!(stranger.status().await.refusal.is_some());
            assert_eq!(sum_of(&node).await, 43);
        });
    }
}

#[test]
fn a_power_cut_during_a_restore_is_harmless() {
    for has_database in [false, true] {
        simulate(|runtime| async move {
            let folder = tempfile::tempdir().unwrap();
            let file = backup_of(&runtime, &folder, 42).await;
            let whole = Machines::for_restore(&runtime, 1, has_database);
            whole.start_all(Some(&file)).await[0].shutdown().await;
            let calls = whole.disks[0].calls().total();
            let (mut refused, mut completed) = (0, 0);
            for stop in 0..=calls {
                for unflushed in [Unflushed::Kept, Unflushed::Dropped, Unflushed::Torn(stop)] {
                    let what = format!("power cut after call {stop} of {calls}, {unflushed:?}");
                    let mut machines = Machines::for_restore(&runtime, 1, has_database);
                    machines.disks[0].fail_after(stop, ErrorKind::Other);
                    if let Ok(node) = machines.start_from(1, Some(&file)).await {
                        node.shutdown().await;
                    }
                    machines.disks[0] = machines.disks[0].crash(unflushed);
                    machines.databases.iter().flatten().for_each(MemoryDatabase::cut_power);

                    // Without the backup, the node either has the data, or it does not start, or nothing was
                    // stored yet.
                    let copy = Machines {
                        disks: vec![machines.disks[0].crash(Unflushed::Kept)],
                        databases: machines
                            .databases
                            .iter()
                            .map(|it| it.as_ref().map(MemoryDatabase::copy))
                            .collect(),
                        ..Machines::for_restore(&runtime, 1, has_database)
                    };
                    match copy.start_from(1, None).await {
                        Ok(node) => {
                            let sum = sum_of(&node).await;
                            assert!([0, 42].contains(&sum), "{what}: {sum}");
                            completed += u64::from(sum == 42);
                            node.shutdown().await;
                        }
                        Err(error) => {
                            assert!(error.to_string().contains("the log is empty"), "{what}: {error}");
                            refused += 1;
                        }
                    }
                    let node = machines.start_from(1, Some(&file)).await;
                    let node = node.unwrap_or_else(|error| panic!("{what}: {error}"));
                    assert_eq!(node.write(1).await, Ok(43), "{what}");
                    node.shutdown().await;
                }
            }
            assert!(refused > 0 && completed > 0, "{refused} refused, {completed} completed");
        });
    }
}

#[test]
fn a_backup_never_replaces_data() {
    simulate(|runtime| async move {
        let folder = tempfile::tempdir().unwrap();
        let (file, other) = (backup_of(&runtime, &folder, 42).await, backup_of(&runtime, &folder, 7).await);
        let refusal = |started: Result<Node<Machine>, StartError>| match started {
            Err(StartError::Backup { reason, .. }) => reason,
            started => panic!("{started:?}"),
        };
        for has_database in [false, true] {
            let machines = Machines::for_restore(&runtime, 1, has_database);
            let node = machines.start_from(1, None).await.unwrap();
            assert_eq!(node.write(1).await, Ok(1));
            node.shutdown().await;
            let reason = refusal(machines.start_from(1, Some(&file)).await);
            assert!(reason.starts_with("this node already has other data"), "{reason}");
            let node = machines.start_from(1, None).await.unwrap();
            assert_eq!(sum_of(&node).await, 1);
            node.shutdown().await;
            // A database without a log is data, too.
            let machines = Machines { disks: vec![SimulatedDisk::new()], ..machines };
            if has_database {
                assert!(
                    refusal(machines.start_from(1, Some(&file)).await).contains("already has other data")
                );
            }
        }
        let machines = Machines::for_restore(&runtime, 1, false);
        machines.start_from(1, Some(&file)).await.unwrap().shutdown().await;
        assert!(refusal(machines.start_from(1, Some(&other)).await).contains("already has other data"));
        assert_eq!(sum_of(&machines.start_from(1, Some(&file)).await.unwrap()).await, 42);
    });
}

#[test]
fn nodes_with_different_backups_form_no_cluster() {
    simulate(|runtime| async move {
        let folder = tempfile::tempdir().unwrap();
        let (file, other) = (backup_of(&runtime, &folder, 42).await, backup_of(&runtime, &folder, 7).await);
        let machines = Machines::for_restore(&runtime, 3, false).without_self_repair();
        let different = machines.start_from(1, Some(&other)).await.unwrap();
        let empty = machines.start_from(2, None).await.unwrap();
        let right = machines.start_from(3, Some(&file)).await.unwrap();
        sleep(&*runtime, std::time::Duration::from_secs(60)).await;
        for node in [&different, &empty, &right] {
            let status = node.status().await;
            assert!(status.leader.is_none() && status.refusal.is_some(), "{status:?}");
        }
    });
}

#[test]
fn a_damaged_backup_is_rejected_before_anything_is_stored() {
    simulate(|runtime| async move {
        let folder = tempfile::tempdir().unwrap();
        let file = backup_of(&runtime, &folder, 42).await;
        let bytes = std::fs::read(&file).unwrap();
        let damaged = folder.path().join("damaged");
        let machines = Machines::for_restore(&runtime, 1, false).without_self_repair();
        let refuse = async |bytes: &[u8], expected: &str| {
            std::fs::write(&damaged, bytes).unwrap();
            match machines.start_from(1, Some(&damaged)).await {
                Err(StartError::Backup { reason, .. }) => assert!(reason.contains(expected), "{reason}"),
                started => panic!("{started:?}"),
            }
        };
        for (offset, expected) in [
            (0, "not a snapshot"),
            (5000, "chunk 0 is damaged"),
            (400_000, "chunk 1 is damaged"),
            (bytes.len() - 1, "after chunk 3"),
        ] {
            let mut flipped = bytes.clone();
            flipped[offset] ^= 1;
            refuse(&flipped, expected).await;
        }
        refuse(&bytes[..bytes.len() - 1], "the end of the file is missing").await;
        refuse(&bytes[..bytes.len() - 32], "the end of the file is missing").await;
        refuse(&[&bytes[..], &[0]].concat(), "continues after its end").await;
        // The node is still empty, so the right backup can be used.
        assert_eq!(sum_of(&machines.start_from(1, Some(&file)).await.unwrap()).await, 42);
    });
}

#[test]
fn a_witness_can_be_a_member_of_the_new_cluster() {
    simulate(|runtime| async move {
        let folder = tempfile::tempdir().unwrap();
        let file = backup_of(&runtime, &folder, 42).await;
        let machines = Machines::for_restore(&runtime, 2, false);
        let full = Node::builder(NodeId(1), DurableMachine::new(Sum::default(), None));
        let full = machines.start_builder(1, full.witnesses([NodeId(2)]), Some(&file)).await.unwrap();
        let witness = Node::witness(NodeId(2)).witnesses([NodeId(2)]);
        let witness = machines.start_builder(2, witness, Some(&file)).await.unwrap();
        assert_eq!(full.write(1).await, Ok(43), "the witness votes");
        assert!(matches!(witness.backup(Consistency::Local).await.err(), Some(SnapshotError::Unsupported)));
    });
}
