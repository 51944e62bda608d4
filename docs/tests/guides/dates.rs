//! Auctions that end at a date.

use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};

use raft_actor::{Config, Node, NodeId, Position, StateMachine, runtime::SharedRuntime};
use raft_actor_testkit::{Cluster, SimRuntime};
use serde::{Deserialize, Serialize};

// ANCHOR: machine
/// The end of each open lot, in seconds since 1970.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Lots(BTreeMap<String, u64>);

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Open { lot: String, ends: u64 },
    CloseDue { now: u64 },
}

impl StateMachine for Lots {
    type Command = Command;
    type Output = ();

    fn apply(&mut self, _: Position, command: Command) {
        match command {
            Command::Open { lot, ends } => drop(self.0.insert(lot, ends)),
            Command::CloseDue { now } => self.0.retain(|_, ends| *ends > now),
        }
    }
}
// ANCHOR_END: machine

fn close_lots(raft: &Node<Lots>, unix_seconds: impl Fn() -> u64 + Clone + Send + Sync + 'static) {
    // ANCHOR: task
    raft.while_leading("closing", move |leading| {
        let unix_seconds = unix_seconds.clone();
        async move {
            loop {
                let now = unix_seconds();
                if let Ok(true) = leading.read(move |lots| lots.0.values().any(|ends| *ends <= now)).await {
                    // After a failure, the next round tries again.
                    let _ = leading.write(Command::CloseDue { now }).await;
                }
                leading.sleep(Duration::from_secs(1)).await;
            }
        }
    });
    // ANCHOR_END: task
}

#[test]
fn a_lot_closes_at_its_date_although_the_cluster_was_down() -> Result<(), Box<dyn Error>> {
    let simulator = SimRuntime::new(1);
    let runtime: SharedRuntime = Arc::new(simulator.node("all"));
    simulator.run_until(async {
        let mut cluster = Cluster::start(runtime.clone(), 3, Config::default(), Lots::default).await?;
        let clock = runtime.clone();
        let clock = move || clock.unix_time().as_secs();
        let open = Command::Open { lot: "vase".to_owned(), ends: clock() + 100 };
        cluster.node(cluster.leader().await).write(open).await?;
        for id in [1, 2, 3].map(NodeId) {
            cluster.forget_node(id).expect("the node runs").shutdown().await;
        }
        cluster.sleep(Duration::from_secs(80)).await;
        for id in [1, 2, 3].map(NodeId) {
            cluster.start_node(id, runtime.clone()).await?;
            close_lots(cluster.node(id), clock.clone());
        }
        for (seconds, open) in [(17, 1), (5, 0)] {
            cluster.sleep(Duration::from_secs(seconds)).await;
            assert_eq!(cluster.node(NodeId(1)).read(|lots| lots.0.len()).await?, open);
        }
        cluster.shutdown().await;
        Ok(())
    })
}
