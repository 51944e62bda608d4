//! A node whose data directory is lost, in a cluster without self-repair.

use std::{fs, time::Duration};

use super::{harness::wait_until, health::without_self_repair};

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn a_leader_that_loses_its_disk_is_rejected_by_the_other_nodes() {
    let mut cluster = without_self_repair(3);
    cluster.nodes().for_each(|node| cluster.start(node));
    cluster.wait_for_leader(TIMEOUT);
    // The leader records the identity of each data directory in an entry after the first one of its term.
    wait_until(TIMEOUT, "the members to be recorded", || {
        cluster.nodes().all(|node| {
            cluster.status(node).is_some_and(|status| {
                let recorded = status.members.log_id.index;
                recorded.0 > 1 && status.commit_index >= recorded
            })
        })
    });
    let lost = cluster.wait_for_leader(TIMEOUT);
    assert_eq!(cluster.put(lost, "key", "value").0, 200);
    cluster.kill(lost);
    fs::remove_dir_all(cluster.data(lost)).expect("the directory exists");
    let leader = cluster.wait_for_leader(TIMEOUT);
    cluster.flags.push("--request-timeout-ms=3600000".to_owned());
    cluster.start(lost);
    let expected = format!("this data directory is not the one that node {lost} had");
    wait_until(TIMEOUT, "the node to be rejected", || {
        let status = cluster.status(lost);
        status.and_then(|status| status.refusal).is_some_and(|reason| reason.contains(&expected))
    });
    // With its request timeout of an hour, the node responds only if it does not wait for a leader.
    for _ in 0..2 {
        let (status, answer) = cluster.put(lost, "key", "lost");
        assert_eq!(status, 503, "{answer}");
        assert!(answer["message"].as_str().is_some_and(|text| text.contains(&expected)), "{answer}");
    }
    assert_eq!(cluster.get(leader, "key").as_deref(), Some("value"));
    assert_eq!(cluster.leader(), Some(leader), "the rejected node does not disturb the others");
}
