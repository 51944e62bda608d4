//! An empty node joins its cluster, whatever `restore` says.

use std::fs;

use raft_actor::{GroupId, StartError, storage::StorageError};
use tempfile::NamedTempFile;

use super::cluster::{ALL, Cluster, plain_and_sharded};

impl Cluster {
    /// Sets `restore` to a backup that lacks the last writes, and stops all nodes.
    async fn prepare_restore(&mut self) -> NamedTempFile {
        let file = NamedTempFile::new().unwrap();
        self.back_up(file.path()).await;
        self.write().await;
        self.count -= 1;
        self.stop(&ALL);
        self.restore = Some(file.path().into());
        file
    }

    async fn restore_all(&mut self) -> NamedTempFile {
        let file = self.prepare_restore().await;
        self.wipe(&ALL);
        self.start(&ALL).await;
        self.assert_heals().await;
        file
    }

    async fn assert_lost_disk_heals(&mut self, id: u64) {
        self.wipe(&[id]);
        self.start(&[id]).await;
        self.sleep(1000).await;
        // The setting must not hinder a restart during the repair, or after it.
        for _ in 0..2 {
            self.start(&[id]).await;
            self.assert_heals().await;
        }
    }

    async fn restore_in_isolation(&mut self, id: u64) {
        self.wipe(&[id]);
        self.isolate(id);
        self.start(&[id]).await;
        self.sleep(3000).await;
        assert!(self.replicas(id)[&GroupId(0)].status().await.snapshot.is_some());
        self.network.heal();
    }
}

#[test]
fn a_lost_disk_heals_with_the_same_backup_a_newer_one_or_none() {
    for join in [false, true] {
        plain_and_sharded(async |cluster| {
            let file = cluster.restore_all().await;
            cluster.join = join;
            cluster.assert_lost_disk_heals(1).await;
            cluster.back_up(file.path()).await;
            cluster.assert_lost_disk_heals(2).await;
            fs::remove_file(&file).unwrap();
            cluster.assert_lost_disk_heals(3).await;
        });
    }
}

#[test]
fn a_node_does_not_restore_next_to_a_cluster_that_was_never_restored() {
    plain_and_sharded(async |cluster| {
        let file = NamedTempFile::new().unwrap();
        cluster.back_up(file.path()).await;
        cluster.restore = Some(file.path().into());
        cluster.assert_lost_disk_heals(3).await;
        cluster.stop(&ALL);
        cluster.start(&ALL).await;
        cluster.assert_heals().await;
    });
}

#[test]
fn a_node_that_has_restored_the_same_backup_joins_when_it_meets_the_cluster() {
    plain_and_sharded(async |cluster| {
        let _file = cluster.restore_all().await;
        for id in ALL {
            cluster.restore_in_isolation(id).await;
            cluster.assert_heals().await;
        }
    });
}

#[test]
fn a_node_that_has_restored_a_newer_backup_stops_and_drops_it() {
    plain_and_sharded(async |cluster| {
        let file = cluster.restore_all().await;
        cluster.back_up(file.path()).await;
        cluster.write().await;
        cluster.restore_in_isolation(3).await;
        cluster.sleep(5000).await;
        assert!(cluster.replicas(3)[&GroupId(0)].has_stopped());
        cluster.start(&[3]).await;
        cluster.assert_heals().await;
        cluster.start(&ALL).await;
        cluster.assert_heals().await;
    });
}

#[test]
fn an_empty_node_waits_if_it_has_neither_the_backup_nor_a_leader() {
    plain_and_sharded(async |cluster| {
        let file = cluster.restore_all().await;
        let bytes = fs::read(&file).unwrap();
        cluster.wipe(&[3]);
        cluster.isolate(3);
        for length in [bytes.len() - 1, 0] {
            fs::write(&file, &bytes[..length]).unwrap();
            let result = cluster.try_start(3).await;
            assert!(matches!(result, Err(StartError::Storage(StorageError::Waiting(_)))), "{result:?}");
            cluster.stop(&[3]);
        }
        drop(file);
        cluster.network.heal();
        cluster.start(&[3]).await;
        cluster.assert_heals().await;
    });
}

#[test]
fn a_deliberate_restore_works_with_a_late_node_that_still_runs_with_its_old_data() {
    plain_and_sharded(async |cluster| {
        let _file = cluster.prepare_restore().await;
        assert!(matches!(cluster.try_start(3).await, Err(StartError::Backup { .. })));
        let restore = cluster.restore.take();
        cluster.start(&[3]).await;
        cluster.restore = restore;
        cluster.wipe(&[1, 2]);
        cluster.start(&[1, 2]).await;
        cluster.sleep(20_000).await;
        cluster.write().await;
        cluster.wipe(&[3]);
        cluster.start(&[3]).await;
        cluster.assert_heals().await;
    });
}

#[test]
fn a_restored_node_keeps_its_state_beside_a_cluster_of_empty_nodes() {
    plain_and_sharded(async |cluster| {
        let _file = cluster.prepare_restore().await;
        cluster.wipe(&ALL);
        cluster.start(&[1]).await;
        let restored = cluster.replicas(1)[&GroupId(0)].status().await.membership;
        cluster.stop(&[1]);
        let restore = cluster.restore.take();
        cluster.start(&[2, 3]).await;
        cluster.sleep(10_000).await;
        cluster.restore = restore;
        cluster.start(&[1]).await;
        cluster.sleep(10_000).await;
        assert_eq!(cluster.replicas(1)[&GroupId(0)].status().await.membership, restored);
    });
}
