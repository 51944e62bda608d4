//! The scenario that `README.md` shows.

use futures_util::future::join_all;
use raft_actor::Config;
use raft_actor_testkit::internal::site::Site;

use crate::support::{Sum, simulate};

#[test]
fn a_write_survives_the_crash_of_its_leader() {
    // ANCHOR: scenario
    simulate(1, async |simulator| {
        let site: Site = Site::new(&simulator, 3, Config::default());
        let nodes = join_all((1..=3).map(|node| site.start(node, Sum::default()))).await;
        let leader = site.await_leader().await;
        assert_eq!(nodes[leader as usize - 1].write(5).await, Ok(5));
        site.crash(leader);
        let restarted = site.start(leader, Sum::default()).await;
        site.sleep(3000).await;
        assert_eq!(restarted.read(|sum| sum.0).await, Ok(5));
    });
    // ANCHOR_END: scenario
}
