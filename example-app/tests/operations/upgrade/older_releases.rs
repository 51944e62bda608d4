//! Upgrades from the releases before the baseline. Only `.ci/run older_releases` builds those.

use std::{fs, sync::Arc};

use raft_actor::NodeId;
use raft_actor_client::Operator;
use raft_storage_file::{
    disk::RealDisk,
    internal::convert::{Direction, convert},
};
use serde_json::{Value, json};

use super::{
    Application, Release, TIMEOUT, Upgrade, V0_1_1, V0_1_2, V0_1_3, V0_1_4, await_health, lose_disk,
    upgrade_the_service, upgrade_the_shards, upgrade_the_store, upgrade_the_store_with, upgrade_with_keys,
};
use crate::{
    harness::{Cluster, wait_until},
    sharded::repeat,
};

impl Upgrade {
    fn heal_a_lost_disk(&mut self) {
        for node in [1, 2] {
            self.cluster.variables.insert(node, vec![("RAFT_SELF_REPAIR", "true".to_owned())]);
            self.restart(node, "TERM", Release::New);
        }
        // Node 3 still runs the old release, and commits each step.
        self.write_with_leader(1);
        lose_disk(&mut self.cluster, 2);
        await_health(&self.cluster);
    }
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_rolling_upgrade_loses_no_write_and_applies_none_twice() {
    upgrade_the_store(V0_1_1);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_rolling_upgrade_from_0_1_2_loses_no_write_and_applies_none_twice() {
    upgrade_the_store(V0_1_2);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_lost_disk_heals_during_a_rolling_upgrade_from_0_1_2() {
    upgrade_the_store_with(V0_1_2, |upgrade| {
        upgrade.heal_a_lost_disk();
        // The old release reads a membership that names a removed node.
        upgrade.write_with_leader(1);
        repeat(&upgrade.cluster, &format!("member add 9 {} --learner", raft_harness::ports::reserve()));
        repeat(&upgrade.cluster, "member remove 9");
        upgrade.restart_behind(3, V0_1_2);
        assert_eq!(fs::read(upgrade.cluster.data(1).join("raft/META")).unwrap()[10], 2);
        upgrade.write_with_leader(3);
        assert_eq!(upgrade.status(3, "").members.addresses[&NodeId(1)], upgrade.cluster.address(1));
        assert_eq!(upgrade.status(3, "").members.voters.len(), 3);
        // It also opens a log and a snapshot with that membership.
        upgrade.restart(1, "TERM", V0_1_2);
        upgrade.write_with_leader(1);
        [1, 3].into_iter().for_each(|node| upgrade.restart(node, "TERM", Release::New));
        upgrade.check_session();
    });
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_sharded_rolling_upgrade_loses_no_write_and_applies_none_twice() {
    upgrade_the_shards(&mut Upgrade::start(V0_1_1, Application::ShardedStore), Upgrade::run);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_rolling_upgrade_from_0_1_2_with_the_shared_log_loses_no_write_and_applies_none_twice() {
    let mut upgrade = Upgrade::start(V0_1_2, Application::ShardedStore);
    let formats = |cluster: &Cluster| {
        [1, 2, 3].map(|node| fs::read(cluster.data(node).join("group0/raft/META")).unwrap()[8])
    };
    assert_eq!(formats(&upgrade.cluster), [3; 3], "the old release has created shared logs");
    upgrade_the_shards(&mut upgrade, Upgrade::run);
    assert_eq!(formats(&upgrade.cluster), [3; 3]);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_lost_disk_heals_during_a_sharded_rolling_upgrade_from_0_1_2() {
    upgrade_the_shards(&mut Upgrade::start(V0_1_2, Application::ShardedStore), |upgrade| {
        upgrade.heal_a_lost_disk();
        upgrade.restart(3, "TERM", Release::New);
        upgrade.write_with_leader(2);
        upgrade.check_session();
    });
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_rolling_upgrade_of_a_service_from_0_1_2_loses_no_write_and_applies_none_twice() {
    upgrade_the_service(V0_1_2);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_large_state_has_snapshots_and_comparisons_beside_0_1_2() {
    let mut upgrade = Upgrade::start(V0_1_2, Application::Counter);
    upgrade.post(1, "/raft/v1/write", &[], &json!(1_000_000));
    take_turns_on(&mut upgrade, 1);
    take_turns_on(&mut upgrade, 2);
    upgrade.check_session();
}

/// Upgrades a node, whose state then counts as large. Node 3 runs the old release.
fn take_turns_on(upgrade: &mut Upgrade, new: usize) {
    upgrade.cluster.variables.insert(new, vec![("RAFT_LARGE_STATE_BYTES", "1".to_owned())]);
    upgrade.restart(new, "TERM", Release::New);
    let operator = Operator::new([upgrade.cluster.address(new)], TIMEOUT);
    // The old leader skips the requests for a turn.
    upgrade.write_with_leader(3);
    let last = upgrade.status(3, "").last_index;
    repeat(&upgrade.cluster, "snapshot");
    wait_until(TIMEOUT, "log compaction", || upgrade.status(new, "").first_index >= last);

    wait_until(TIMEOUT, "a comparison in the turn of the new leader", || {
        upgrade.write_with_leader(new);
        let compared = operator.compare().unwrap();
        assert_eq!(compared.divergence(None), None);
        let has_turn = upgrade.cluster.log(new).contains("transfers leadership for housekeeping");
        has_turn && compared.digests.len() == 3 && compared.is_aligned()
    });
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn the_last_release_opens_a_shared_log_only_after_it_was_converted_back() {
    let mut upgrade = Upgrade::start(V0_1_1, Application::ShardedStore);
    let convert = |cluster: &Cluster, node, direction| {
        let moved = convert(&(Arc::new(RealDisk) as _), &cluster.data(node), direction, true);
        assert!(moved.expect("the directory converts").len() >= 3);
    };
    upgrade.write_with_leader(1);
    for node in 1..=3 {
        upgrade.cluster.signal(node, "TERM");
        convert(&upgrade.cluster, node, Direction::ToShared);
        upgrade.start_node(node, Release::New);
        upgrade.write_with_leader(node);
    }
    // This group begins in the shared log.
    repeat(&upgrade.cluster, "shard join 3");
    repeat(&upgrade.cluster, &format!("shard move {} 3", upgrade.shard.unwrap()));
    upgrade.write_through_each_node();

    // All nodes stop at once, so none can get lost entries from another.
    (1..=3).for_each(|node| _ = upgrade.cluster.signal(node, "KILL"));
    upgrade.cluster.program = V0_1_1.program();
    for node in 1..=3 {
        upgrade.cluster.start(node);
        assert!(upgrade.cluster.wait_for_end(node, TIMEOUT).is_ok_and(|code| code != Some(0)));
        assert!(upgrade.cluster.log(node).contains("format 3"), "{}", upgrade.cluster.log(node));
        convert(&upgrade.cluster, node, Direction::ToSeparate);
    }
    (1..=3).for_each(|node| upgrade.cluster.start(node));
    upgrade.wait_until_healthy();
    upgrade.write_through_each_node();
    upgrade.check_session();
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn an_upgrade_or_a_downgrade_stops_at_a_missing_volume() {
    let (old, new) = (V0_1_1.program(), Release::New.program());
    for groups in [None, Some(2)] {
        crate::health::upgrade_without_a_volume(&old, &new, groups);
    }
    crate::health::upgrade_without_a_volume(&new, &old, None);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_promotion_works_with_either_release_as_the_leader() {
    let mut cluster = Cluster::growing(V0_1_1.program(), 1, 3);
    let add = |cluster: &Cluster, node: usize| {
        let change = json!({ "voters": { node.to_string(): cluster.address(node) } });
        wait_until(TIMEOUT, "the change", || cluster.post(2, "/raft/v1/members", &change).0 == 200);
    };
    let voters = |cluster: &Cluster| cluster.status(1).map_or(0, |status| status.members.voters.len());
    cluster.program = Release::New.program();
    cluster.start(2);
    repeat(&cluster, &format!("member add 2 {}", cluster.address(2)));
    add(&cluster, 3);
    cluster.start(3);
    wait_until(TIMEOUT, "the old leader to promote node 3", || voters(&cluster) == 3);
    repeat(&cluster, "leader move 2");
    add(&cluster, 4);
    // The old release reads the pending promotion from messages, and from the files of the new release.
    cluster.wait_until_caught_up(3, TIMEOUT);
    wait_until(TIMEOUT, "a snapshot", || {
        cluster.post(3, "/raft/v1/snapshot", &json!({})).1["taken"]["3"].is_object()
    });
    cluster.kill(3);
    cluster.program = V0_1_1.program();
    cluster.start(3);
    cluster.wait_until_caught_up(3, TIMEOUT);
    assert_eq!(cluster.status(3).unwrap().members.learners.len(), 1);
    repeat(&cluster, "leader move 3");
    cluster.start(4);
    wait_until(TIMEOUT, "the promotion of node 4", || voters(&cluster) == 4);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_restored_cluster_starts_with_the_other_release() {
    for (restores, continues) in [(V0_1_1, Release::New), (Release::New, V0_1_1)] {
        let mut cluster = Cluster::started(restores.program(), 1);
        let file = cluster.data(1).with_file_name("store.backup");
        repeat(&cluster, &format!("backup save {}", file.display()));
        cluster.kill(1);
        fs::remove_dir_all(cluster.data(1)).unwrap();
        cluster.flags = vec![format!("--restore={}", file.display())];
        let revisions = [restores, continues].map(|release| {
            cluster.program = release.program();
            cluster.restart();
            cluster.put(1, "a", "1").1["header"]["revision"].as_str().unwrap().parse::<u64>().unwrap()
        });
        assert!(revisions[0] > 1_000_000_000 && revisions[1] == revisions[0] + 1, "{revisions:?}");
    }
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_downgrade_does_not_bring_back_a_retired_node() {
    let mut cluster = crate::second_cluster::with_retired_node();
    cluster.signal(1, "TERM");
    cluster.program = V0_1_1.program();
    cluster.start(1);
    assert!(cluster.wait_for_end(1, TIMEOUT).is_ok_and(|code| code != Some(0)));
    assert!(cluster.log(1).contains("format 2"), "{}", cluster.log(1));
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn keys_are_refused_until_no_node_runs_0_1_3() {
    let mut upgrade = Upgrade::start(V0_1_3, Application::Counter);
    upgrade.cluster.flags.push("--idempotency-key-lifetime=1h".to_owned());
    [1, 2].into_iter().for_each(|node| upgrade.restart(node, "TERM", Release::New));
    for leader in [3, 1] {
        upgrade.write_with_leader(leader);
        let url = format!("http://{}/raft/v1/write", upgrade.cluster.address(2));
        wait_until(TIMEOUT, "a refusal", || {
            let response = upgrade.cluster.agent.post(&url).header("idempotency-key", "a").send_json(1);
            let error: Value = response.unwrap().body_mut().read_json().unwrap();
            assert!(error.is_object(), "the write was applied");
            error["error"] == "unavailable" && error["message"].to_string().contains("node 3")
        });
    }
    upgrade.write_with_leader(3);
    upgrade.restart(3, "TERM", Release::New);
    let sum = upgrade.revisions.len() + 1;
    for node in upgrade.cluster.nodes() {
        let key = [("idempotency-key", "a".to_owned())];
        assert_eq!(upgrade.post(node, "/raft/v1/write", &key, &json!(1)), sum);
    }
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_rolling_upgrade_of_a_service_from_0_1_3_loses_no_write_and_applies_none_twice() {
    upgrade_the_service(V0_1_3);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_rolling_upgrade_from_0_1_3_loses_no_write_and_applies_none_twice() {
    upgrade_the_store(V0_1_3);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_sharded_rolling_upgrade_from_0_1_3_loses_no_write_and_applies_none_twice() {
    upgrade_the_shards(&mut Upgrade::start(V0_1_3, Application::ShardedStore), Upgrade::run);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn lost_disks_heal_during_a_rolling_upgrade_from_0_1_3() {
    upgrade_the_store_with(V0_1_3, Upgrade::run_with_lost_disks);
    upgrade_the_shards(&mut Upgrade::start(V0_1_3, Application::ShardedStore), Upgrade::run_with_lost_disks);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_rolling_upgrade_of_a_service_from_0_1_4_loses_no_write_and_applies_none_twice() {
    upgrade_the_service(V0_1_4);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_rolling_upgrade_from_0_1_4_loses_no_write_and_applies_none_twice() {
    upgrade_the_store(V0_1_4);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_sharded_rolling_upgrade_from_0_1_4_loses_no_write_and_applies_none_twice() {
    upgrade_the_shards(&mut Upgrade::start(V0_1_4, Application::ShardedStore), Upgrade::run);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn lost_disks_heal_during_a_rolling_upgrade_from_0_1_4() {
    upgrade_the_store_with(V0_1_4, Upgrade::run_with_lost_disks);
    upgrade_the_shards(&mut Upgrade::start(V0_1_4, Application::ShardedStore), Upgrade::run_with_lost_disks);
}

#[test]
#[ignore = "needs earlier releases; run `.ci/run older_releases`"]
fn a_key_protects_its_write_throughout_a_rolling_upgrade_from_0_1_4() {
    upgrade_with_keys(V0_1_4);
}
