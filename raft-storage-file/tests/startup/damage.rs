//! A node drops nothing until a current leader has responded.

use std::path::PathBuf;

use raft_actor::GroupId;
use raft_storage_file::{disk::Disk, simulated_disk::Unflushed};

use super::cluster::{ALL, Cluster, plain_and_sharded, simulate};

const NO_LEADER: &str = "waits for a current leader of group";

impl Cluster {
    fn files(&self, id: u64, group: u32, directory: &str) -> Vec<PathBuf> {
        let group =
            if self.is_sharded && directory != "wal" { format!("group{group}") } else { String::new() };
        let mut files = self.disks[&id].paths();
        files.retain(|file| file.starts_with(format!("/node/{group}/{directory}")));
        assert!(!files.is_empty());
        files
    }

    fn unmount(&self, id: u64, group: u32, directory: &str) {
        for file in self.files(id, group, directory) {
            self.disks[&id].remove(&file).unwrap();
            self.disks[&id].set_mark(file.parent().unwrap(), 0);
        }
    }

    fn delete_snapshot(&self, id: u64, group: u32) {
        self.files(id, group, "snapshots").iter().for_each(|file| self.disks[&id].remove(file).unwrap());
    }

    fn delete_group(&self, id: u64, group: u32) {
        self.files(id, group, "").iter().for_each(|file| self.disks[&id].remove(file).unwrap());
    }

    fn damage_snapshot(&self, id: u64, group: u32) {
        self.files(id, group, "snapshots").iter().for_each(|file| self.disks[&id].flip_bit(file, 30, 0));
    }
}

#[test]
fn all_nodes_keep_their_data_if_they_start_before_a_volume_is_mounted() {
    plain_and_sharded(async |cluster| {
        cluster.compact().await;
        cluster.stop(&ALL);
        let shared = cluster.is_sharded.then_some(("wal", "has no log"));
        for (directory, reason) in
            [("snapshots", "has no snapshot"), ("raft", "has no log")].into_iter().chain(shared)
        {
            for id in ALL {
                let mounted = cluster.disks[&id].crash(Unflushed::Kept);
                cluster.unmount(id, 0, directory);
                cluster.assert_waits(id, reason).await;
                cluster.disks.insert(id, mounted);
            }
        }
        cluster.start(&ALL).await;
        cluster.assert_heals().await;
    });
}

#[test]
fn a_damaged_or_unreadable_file_heals_only_once_a_leader_responds() {
    let faults: [fn(&Cluster); 3] = [
        |cluster| cluster.delete_snapshot(3, 0),
        |cluster| cluster.damage_snapshot(3, 0),
        |cluster| {
            let files = cluster.files(3, 0, if cluster.is_sharded { "wal" } else { "raft" });
            let segment = files.iter().rfind(|it| it.extension().is_some_and(|it| it == "seg"));
            cluster.disks[&3].lose_sector(segment.unwrap(), 0);
        },
    ];
    for fault in faults {
        plain_and_sharded(async |cluster| {
            cluster.compact().await;
            cluster.stop(&[2, 3]);
            fault(cluster);
            cluster.assert_waits(3, NO_LEADER).await;
            cluster.start(&[2, 3]).await;
            cluster.assert_heals().await;
        });
    }
}

#[test]
fn a_node_without_members_in_its_settings_asks_those_in_its_files() {
    plain_and_sharded(async |cluster| {
        cluster.compact().await;
        cluster.stop(&[3]);
        for file in cluster.files(3, 0, "snapshots") {
            cluster.disks[&3].damage(&file, |bytes| *bytes.last_mut().unwrap() ^= 1);
        }
        (cluster.members, cluster.join) = (vec![3], true);
        cluster.start(&[3]).await;
        cluster.assert_heals().await;
    });
}

#[test]
fn the_leader_of_a_second_cluster_is_no_evidence() {
    plain_and_sharded(async |cluster| {
        cluster.compact().await;
        cluster.stop(&[3]);
        cluster.damage_snapshot(3, 0);
        cluster.wipe(&[1, 2]);
        cluster.start(&[1, 2]).await;
        cluster.assert_waits(3, "has not recorded this disk").await;
    });
}

#[test]
fn a_node_without_group_0_asks_the_members_in_the_files_of_its_other_groups() {
    for is_compacted in [false, true] {
        simulate(true, async |cluster| {
            if is_compacted {
                cluster.compact().await;
            }
            cluster.stop(&[3]);
            cluster.delete_group(3, 0);
            cluster.members = vec![3];
            cluster.start(&[3]).await;
            // The node restarts before a leader has reached it, and must not form a cluster of its own.
            cluster.isolate(3);
            cluster.start(&[3]).await;
            cluster.sleep(5000).await;
            assert_eq!(cluster.replicas(3)[&GroupId(0)].status().await.leader, None);
            cluster.network.heal();
            cluster.assert_heals().await;
        });
    }
}

#[test]
fn the_leader_of_a_second_cluster_cannot_replace_group_0() {
    simulate(true, async |cluster| {
        cluster.stop(&[3]);
        cluster.delete_group(3, 0);
        cluster.wipe(&[1, 2]);
        cluster.members = vec![1, 2];
        cluster.start(&[1, 2]).await;
        cluster.sleep(5000).await;
        let error = cluster.try_start(3).await.unwrap_err().to_string();
        assert!(error.contains("has not recorded this disk"), "{error}");
        assert!(!cluster.disks[&3].paths().iter().any(|path| path.starts_with("/node/group0")));
    });
}

#[test]
fn a_group_heals_if_it_is_deleted_again_before_its_repair() {
    simulate(true, async |cluster| {
        cluster.stop(&[3]);
        cluster.delete_group(3, 1);
        // The new replica gets a later term than the one that the leader knows.
        cluster.start(&[1, 2]).await;
        cluster.sleep(5000).await;
        cluster.start(&[3]).await;
        cluster.sleep(3000).await;
        cluster.stop(&[3]);
        cluster.delete_group(3, 1);
        cluster.start(&[3]).await;
        cluster.assert_heals().await;
    });
}

#[test]
fn nodes_with_damage_in_different_groups_do_not_wait_for_each_other() {
    simulate(true, async |cluster| {
        cluster.compact().await;
        cluster.stop(&ALL);
        cluster.damage_snapshot(1, 1);
        cluster.delete_snapshot(2, 2);
        cluster.damage_snapshot(3, 0);
        for _ in 0..2 {
            cluster.start(&ALL).await;
            cluster.assert_heals().await;
        }
    });
}

#[test]
fn a_data_group_without_a_leader_keeps_its_log_and_starts_when_its_volume_returns() {
    simulate(true, async |cluster| {
        cluster.compact().await;
        cluster.stop(&ALL);
        let mounted = ALL.map(|id| cluster.disks[&id].crash(Unflushed::Kept));
        let files = ALL.map(|id| cluster.files(id, 1, "snapshots"));
        ALL.into_iter().for_each(|id| cluster.unmount(id, 1, "snapshots"));
        cluster.start(&ALL).await;
        cluster.sleep(20_000).await;
        for ((id, mounted), files) in ALL.into_iter().zip(mounted).zip(files) {
            assert!(cluster.replicas(id).into_keys().eq([0, 2].map(GroupId)));
            for file in files {
                cluster.disks[&id]
                    .create(&file)
                    .unwrap()
                    .write_at(0, &mounted.bytes(&file).unwrap())
                    .unwrap();
            }
        }
        cluster.assert_heals().await;
    });
}

#[test]
fn a_node_waits_for_its_snapshot_volume_even_if_a_leader_responds() {
    plain_and_sharded(async |cluster| {
        cluster.compact().await;
        if cluster.is_sharded {
            cluster.stop(&[3]);
            cluster.unmount(3, 1, "snapshots");
            cluster.start(&[3]).await;
            cluster.sleep(20_000).await;
            assert!(cluster.replicas(3).into_keys().eq([0, 2].map(GroupId)));
        }
        cluster.stop(&[3]);
        cluster.unmount(3, 0, "snapshots");
        cluster.assert_waits(3, "has no snapshot").await;
    });
}

#[test]
fn a_node_waits_for_the_volume_of_its_segments_even_if_a_leader_responds() {
    simulate(false, async |cluster| {
        cluster.stop(&[3]);
        cluster.unmount(3, 0, "raft/log");
        cluster.assert_waits(3, "has no log").await;
    });
}

#[test]
fn only_a_leader_lets_a_new_replica_replace_the_records_of_a_missing_directory() {
    simulate(true, async |cluster| {
        cluster.join = true;
        for group in [0, 1] {
            cluster.stop(&[3]);
            ["raft", "snapshots"].into_iter().for_each(|name| cluster.unmount(3, group, name));
            cluster.start(&[3]).await;
            cluster.assert_heals().await;
        }
        cluster.stop(&ALL);
        for id in ALL {
            ["raft", "snapshots"].into_iter().for_each(|name| cluster.unmount(id, 1, name));
        }
        cluster.start(&ALL).await;
        cluster.sleep(20_000).await;
        for disk in cluster.disks.values() {
            assert!(!disk.paths().iter().any(|path| path.starts_with("/node/group1")));
        }
    });
}

#[test]
fn a_repair_on_a_full_disk_waits_for_space() {
    simulate(false, async |cluster| {
        cluster.compact().await;
        cluster.stop(&[3]);
        cluster.damage_snapshot(3, 0);
        cluster.disks[&3].set_bytes_max(Some(0));
        let error = cluster.try_start(3).await.unwrap_err().to_string();
        assert!(error.contains("waits for free space"), "{error}");
        assert!(cluster.disks[&3].bytes("/node/.self-repair".as_ref()).is_none());
        cluster.disks[&3].set_bytes_max(None);
        cluster.start(&[3]).await;
        cluster.assert_heals().await;
    });
}
