//! Reads on the followers of a leader that applies first.

use std::time::Duration;

use futures_util::future::join;
use raft_actor::Consistency;

use super::site::{Command, FRAGILE, FragileSite};
use crate::support::simulate;

#[test]
fn a_slow_query_on_the_leader_delays_no_read_of_a_follower() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        let [leader, follower, _] = site.roles().await;
        site.set_work_time(leader, 1500);
        let read = async {
            site.sleep(50).await;
            site.submit(leader, &[Command::Add(1)], 100).await;
            site.sum(follower, Consistency::Linearizable).await
        };
        assert_eq!(join(site.sum(leader, Consistency::Local), read).await, (Ok(0), Ok(0)));
    });
}

#[test]
fn the_read_of_a_follower_outlasts_a_slow_command_on_both_nodes() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        site.take_first_snapshots().await;
        let [leader, follower, _] = site.roles().await;
        site.set_work_time(follower, 4800);
        site.set_work_time(leader, 3000);
        let calls = site.calls();
        site.submit(leader, &[Command::Add(1)], 1).await;
        // The simulator calls `apply` at a random moment of the work time.
        while site.calls() == calls {
            site.sleep(1).await;
        }
        site.set_work_time(leader, 0);
        let speed_up = async {
            site.sleep(4000).await;
            site.set_work_time(follower, 0);
        };
        assert_eq!(join(site.sum(follower, Consistency::Linearizable), speed_up).await.0, Ok(1));
    });
}

#[test]
fn a_follower_reads_each_acknowledged_write() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        let [leader, follower, _] = site.roles().await;
        site.network.delay(Duration::ZERO..=Duration::ZERO);
        for _ in 0..2000 {
            let sum = site.write(leader, Command::Add(1)).await.unwrap();
            assert_eq!(site.sum(follower, Consistency::Linearizable).await, Ok(sum));
        }
    });
}

#[test]
fn reads_continue_while_only_a_witness_can_lead() {
    simulate(1, async |simulator| {
        let site = FragileSite::new(&simulator, 3);
        site.set_witness(3);
        site.set_priority(2, 0);
        let _witness = site.start_witness(3, |it| it).await.unwrap();
        site.start_all(FRAGILE).await;
        site.write(1, Command::Add(1)).await.unwrap();
        site.crash(1);
        site.expect_sum(1).await;
    });
}

#[test]
fn writes_and_follower_reads_need_no_further_round_trip() {
    for size in [3, 5] {
        let [without, with] = [false, true].map(|skips| {
            simulate(1, async |simulator| {
                let site = FragileSite::new(&simulator, size);
                site.configure(|config| config.skip_panics = Some(skips));
                site.network.delay(Duration::from_millis(10)..=Duration::from_millis(10));
                site.start_all(FRAGILE).await;
                let (leader, began) = (site.leader().await, site.runtime.now());
                let writes = async {
                    for _ in 0..200 {
                        site.write(leader, Command::Add(1)).await.unwrap();
                    }
                    site.runtime.now().since(began)
                };
                let reads = async {
                    for _ in 0..100 {
                        site.sum(leader % size + 1, Consistency::Linearizable).await.unwrap();
                    }
                    site.runtime.now().since(began)
                };
                join(writes, reads).await
            })
        });
        assert!(with.0 * 100 <= without.0 * 102 && with.1 * 100 <= without.1 * 102, "{with:?} {without:?}");
    }
}
