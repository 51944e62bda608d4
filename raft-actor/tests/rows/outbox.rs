//! In a store, the events that pass a failing one leave the outbox.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use raft_actor::{Config, FeedEvent, NodeId, Position, Sessions, node::AnyNode, sessions::SessionCommand};
use raft_actor_testkit::Cluster;
use raft_storage_file::{
    simulation::SimulatedStorage,
    store::{AnyTable, OutboxTable, Store, StoreMachine, StoreResult, Transaction},
};

use crate::support::simulate_on_one_machine;

const HOOKS: OutboxTable<u32> = OutboxTable::named("hooks", 50);
const SECOND: Duration = Duration::from_secs(1);

struct Shop;

impl Store for Shop {
    type Command = Range<u32>;
    type Output = ();
    const TABLES: &[&dyn AnyTable] = &[&HOOKS];

    fn apply(tables: &mut Transaction<'_>, at: Position, mut events: Range<u32>) -> StoreResult<()> {
        events.try_for_each(|event| Ok(_ = tables.enqueue(HOOKS, at, &event)??))
    }

    fn is_refusal((): &()) -> bool {
        false
    }
}

#[test]
fn passed_events_neither_fill_the_outbox_nor_repeat_and_an_operator_skips_some_failing_ones() {
    simulate_on_one_machine(1, async |runtime| {
        let shop = || {
            Sessions::new(
                StoreMachine::<Shop>::on_simulated_disk(NodeId(1), &SimulatedStorage::new(0)).unwrap(),
            )
        };
        let cluster = Cluster::start(runtime, 3, Config::default(), shop).await.unwrap();
        let requests: Arc<Mutex<BTreeMap<u32, u32>>> = Arc::default();
        for node in cluster.nodes().values() {
            let requests = requests.clone();
            node.deliver_outbox_concurrently("hooks", 16, move |FeedEvent { value, .. }: FeedEvent<u32>| {
                *requests.lock().unwrap().entry(value).or_default() += 1;
                async move { if value % 100 == 3 { Err("status 500".into()) } else { Ok(()) } }
            });
        }
        for first in (0..400).step_by(20) {
            let leader = cluster.node(cluster.leader().await);
            leader.write(SessionCommand::WithoutSession(first..first + 20)).await.unwrap();
            cluster.sleep(3 * SECOND).await;
            if first % 100 == 0 {
                leader.transfer_leadership(None).await.unwrap();
                cluster.sleep(SECOND).await;
            }
        }
        let counts = requests.lock().unwrap().clone();
        assert!(
            counts.len() == 400 && counts.iter().all(|(event, count)| (*count == 1) == (event % 100 != 3))
        );

        let leader = cluster.node(cluster.leader().await);
        let failing = leader.waiting_events("hooks".to_owned(), true).await.unwrap();
        assert_eq!(Vec::from_iter(failing.iter().map(|it| &it.text)), ["3", "103", "203", "303"]);
        let keys = vec![failing[1].key.clone(), failing[3].key.clone()];
        assert_eq!(leader.skip_events("hooks".to_owned(), keys.clone()).await, Ok(keys));
        for node in cluster.nodes().values() {
            let waiting = node.waiting_events("hooks".to_owned(), false).await.unwrap();
            assert_eq!(Vec::from_iter(waiting.iter().map(|it| &it.text)), ["3", "203"]);
        }
        // A full outbox drops only delivered events for new ones.
        leader.write(SessionCommand::WithoutSession(404..452)).await.unwrap();
        cluster.sleep(SECOND).await;
        assert_eq!(leader.waiting_events("hooks".to_owned(), false).await.unwrap().len(), 2);
    });
}
