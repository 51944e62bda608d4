//! How a cluster that logs commands begins to log rows.

use std::time::Duration;

use futures_util::future::join;

use super::{
    chain::{End, RULE},
    site::{ChainSite, NEW, OLD, added, on_site},
};

async fn upgrade(site: &ChainSite, nodes: &[u64]) {
    for node in nodes {
        site.restart::<NEW>(*node).await;
    }
}

#[test]
fn a_new_cluster_logs_rows_from_its_first_command() {
    on_site(1, async |site| {
        site.begin::<NEW>().await;
        assert!(site.switch().is_some_and(|switch| switch.0 <= 3));
        assert!(site.chain().await[0].at.index > site.switch().unwrap());
    });
}

#[test]
fn a_cluster_switches_once_its_last_member_has_the_new_build() {
    on_site(2, async |site| {
        let [leader, first, last] = site.begin::<OLD>().await;
        upgrade(site, &[leader, first]).await;
        let other = site.leader().await;
        _ = site.replica(other).transfer_leadership(Some(raft_actor::NodeId(leader))).await;
        // A plain entry keeps the writes of a refusal, on both builds.
        site.keyed(leader, End::Refuse.of(1)).await.unwrap();
        assert_eq!((site.ids().await, site.switch()), (vec![1], None));

        site.crash(last);
        site.sleep(30_000).await;
        assert_eq!(site.switch(), None);

        site.start::<NEW>(last).await;
        site.sleep(3000).await;
        site.keyed(leader, End::Refuse.of(2)).await.unwrap();
        assert_eq!((site.ids().await, site.switch().is_some()), (vec![1], true));
    });
}

#[test]
fn version_max_on_one_member_delays_the_switch() {
    on_site(3, async |site| {
        let [leader, first, last] = site.begin::<OLD>().await;
        site.configure(|config| config.version_max = 1);
        upgrade(site, &[last]).await;
        site.configure(|config| config.version_max = 0);
        upgrade(site, &[leader, first]).await;
        assert_eq!(site.switch(), None);
        upgrade(site, &[last]).await;
        assert!(site.switch().is_some());
    });
}

#[test]
fn each_write_during_the_switch_applies_once() {
    for seed in 0..raft_actor_testkit::seeds(4) {
        on_site(seed, async |site| {
            let [leader, first, last] = site.begin::<OLD>().await;
            upgrade(site, &[leader, first]).await;
            site.crash(last);
            site.sleep(2000).await;
            site.start::<NEW>(last).await;
            site.network.delay(Duration::ZERO..=Duration::from_millis(4));
            let mut count = 0;
            while site.switch().is_none() || count % 20 > 0 {
                count += 1;
                let (one, other) = join(site.add(leader, count), site.add(first, count)).await;
                assert_eq!((one, count < 999), (other, true));
            }
            assert!(site.ids().await.into_iter().eq(1..=count), "seed {seed}");
        });
    }
}

#[test]
fn after_the_switch_no_crash_lets_another_rule_run_the_old_commands() {
    on_site(5, async |site| {
        site.begin::<OLD>().await;
        upgrade(site, &[1, 2, 3]).await;
        added(site.keyed(1, End::Keep.of(1)).await);
        let before = site.chain().await;
        (1..=3).for_each(|node| site.crash(node));
        RULE.set(7);
        for node in 1..=3 {
            site.start::<NEW>(node).await;
        }
        assert_eq!(site.chain().await, before);
        assert_eq!(site.add(1, 2).await.salt, 7);
    });
}
