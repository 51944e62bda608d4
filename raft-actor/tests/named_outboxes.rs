//! The keys of named outboxes, and receivers that hang or lag.

use std::{future::pending, sync::mpsc, time::Duration};

use raft_actor::{
    Batch, Config, FeedEvent, FeedView, NamedOutbox, Node, Outbox, Position, Sessions, StateMachine,
    StateMachineError,
    internal::MachineInfo,
    node::AnyNode,
    outbox,
    runtime::{SharedRuntime, sleep},
    sessions::SessionCommand,
    status::{Evidence, Health},
};
use raft_actor_testkit::Cluster;

use crate::support::simulate_on_one_machine;

/// A command is a list of events.
#[derive(Default)]
struct Shop {
    mails: Outbox<u8>,
    hooks: Outbox<u8>,
}

impl StateMachine for Shop {
    type Command = Vec<u8>;
    type Output = ();
    const OUTBOXES: &[NamedOutbox<Self>] =
        &[outbox!("mails" => mails), outbox!("hooks" => hooks, plain_keys)];

    fn apply(&mut self, at: Position, events: Vec<u8>) {
        for event in events {
            self.mails.push(at, event).and(self.hooks.push(at, event)).unwrap();
        }
    }

    fn change_feed(&self) -> Option<FeedView<'_>> {
        Some(self.mails.view())
    }
}

async fn start(runtime: SharedRuntime) -> (Cluster<Sessions<Shop>>, Node<Sessions<Shop>>) {
    let cluster =
        Cluster::start(runtime, 1, Config::default(), || Sessions::new(Shop::default())).await.unwrap();
    let node = cluster.node(cluster.leader().await).clone();
    (cluster, node)
}

#[test]
fn only_the_declaration_decides_the_keys_and_a_hanging_event_is_the_oldest() {
    simulate_on_one_machine(1, async |runtime| {
        let ((cluster, node), (sender, received)) = (start(runtime).await, mpsc::channel());
        for outbox in ["mails", "hooks"] {
            let sender = sender.clone();
            node.deliver_outbox(outbox, move |event: FeedEvent<u8>| {
                let key = event.idempotency_key();
                let (key, _origin) = key.rsplit_once('-').unwrap();
                sender.send((key.replace(&event.number.to_string(), "N"), event.value)).unwrap();
                async move { if event.value == 3 { pending().await } else { Ok(()) } }
            });
        }
        node.write(SessionCommand::WithoutSession(vec![1, 2, 3, 4])).await.unwrap();
        cluster.sleep(Duration::from_secs(3)).await;
        let waiting = node.waiting_events("mails".to_owned(), false).await.unwrap();
        assert_eq!(Vec::from_iter(waiting.iter().map(|it| &it.text)), ["3", "4"]);
        let keys = vec![waiting[0].key.clone()];
        assert_eq!(node.skip_events("mails".to_owned(), keys.clone()).await, Ok(keys));
        cluster.sleep(Duration::from_secs(1)).await;
        let all = Vec::from_iter(received.try_iter());
        let of = |key: &str| Vec::from_iter(all.iter().filter(|it| it.0 == key).map(|it| it.1));
        assert_eq!((of("mails-N"), of("N")), (vec![1, 2, 3, 4], vec![1, 2, 3]));
        cluster.shutdown().await;
    });
}

#[test]
fn a_backlog_fails_health_only_while_it_does_not_drain() {
    simulate_on_one_machine(1, async |runtime| {
        let shop = || Sessions::new(Shop { mails: Outbox::new(1000), hooks: Outbox::new(1000) });
        let cluster = Cluster::start(runtime.clone(), 1, Config::default(), shop).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        node.deliver_outbox("hooks", async |_: FeedEvent<u8>| Ok(()));
        node.deliver_outbox("mails", move |_: FeedEvent<u8>| {
            let runtime = runtime.clone();
            async move {
                sleep(&runtime, Duration::from_millis(200)).await;
                Ok(())
            }
        });
        let alarms_after = async |events| {
            node.write(SessionCommand::WithoutSession(vec![0; events])).await.unwrap();
            cluster.sleep(Duration::from_secs(1)).await;
            let mut evidence = Evidence::default();
            evidence.groups.insert(node.group(), node.status().await);
            Vec::from_iter(Health::of(&[(node.id(), evidence)].into()).alarms.into_keys().map(|it| it.name))
        };
        for events in [700].into_iter().chain([1; 20]) {
            assert_eq!(alarms_after(events).await, [""; 0]);
        }
        alarms_after(150).await;
        for _ in 0..20 {
            assert_eq!(alarms_after(7).await, ["outbox_backlog"]);
        }
        cluster.sleep(Duration::from_secs(12)).await;
        assert_eq!(alarms_after(0).await, [""; 0]);
        assert!(node.status().await.outboxes["mails"].full_percent > 50);
        cluster.shutdown().await;
    });
}

#[test]
fn the_alarm_of_a_failing_delivery_says_what_to_do() {
    simulate_on_one_machine(1, async |runtime| {
        let shop = || Sessions::new(Shop { mails: Outbox::new(10), hooks: Outbox::new(10) });
        let cluster = Cluster::start(runtime, 1, Config::default(), shop).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        node.deliver_outbox("hooks", async |_: FeedEvent<u8>| Ok(()));
        node.deliver_outbox("mails", async |_: FeedEvent<u8>| Err("status 500".into()));
        node.write(SessionCommand::WithoutSession(vec![0])).await.unwrap();
        cluster.sleep(Duration::from_secs(60)).await;
        let health = Health::of(&[(node.id(), node.status().await.into())].into());
        let message = health.alarms.into_keys().next().unwrap().message;
        assert!(
            message.contains("status 500") && message.contains("`raftctl outbox skip mails mails-"),
            "{message}"
        );
        cluster.shutdown().await;
    });
}

#[test]
#[should_panic(expected = "add `plain_keys`")]
fn deliver_refuses_an_outbox_whose_keys_would_change() {
    simulate_on_one_machine(1, async |runtime| {
        let acknowledgement = |_| SessionCommand::WithoutSession(Vec::new());
        start(runtime).await.1.deliver("mails", acknowledgement, async |_: FeedEvent<u8>| Ok(()));
    });
}

/// Like a store whose database is damaged, it has names for its outboxes, but no views.
struct Damaged;

impl raft_actor::BatchStateMachine for Damaged {
    type Command = ();
    type Output = ();

    fn apply_batch(&mut self, batch: &mut Batch<'_, Self>) -> Result<(), StateMachineError> {
        while batch.next()?.is_some() {
            batch.reply(());
        }
        Ok(())
    }

    const INFO: MachineInfo = MachineInfo { outbox_names: || vec!["a", "b"], ..MachineInfo::DEFAULT };
}

#[test]
fn a_state_that_cannot_show_its_outboxes_starts_their_deliveries() {
    simulate_on_one_machine(1, async |runtime| {
        let cluster = Cluster::start(runtime, 1, Config::default(), || Sessions::new(Damaged)).await.unwrap();
        let node = cluster.node(cluster.leader().await);
        for outbox in ["a", "b"] {
            node.deliver_outbox(outbox, async |_: FeedEvent<u8>| Ok(()));
        }
        assert!(node.write(SessionCommand::WithoutSession(())).await.is_ok());
        cluster.shutdown().await;
    });
}

#[derive(Default)]
struct Twins(Outbox<u8>, Outbox<u8>);

impl StateMachine for Twins {
    type Command = ();
    type Output = ();
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("a" => 0, plain_keys), outbox!("b" => 1, plain_keys)];

    fn apply(&mut self, _: Position, (): ()) {}
}

#[test]
#[should_panic(expected = "`a` and `b` would give their events the same keys")]
fn only_one_outbox_can_have_plain_keys() {
    simulate_on_one_machine(1, async |runtime| {
        let twins = || Sessions::new(Twins::default());
        let cluster = Cluster::start(runtime, 1, Config::default(), twins).await.unwrap();
        for outbox in ["a", "b"] {
            cluster.node(cluster.leader().await).deliver_outbox(outbox, async |_: FeedEvent<u8>| Ok(()));
        }
    });
}
