//! The origin in the keys of an outbox.

use std::{fs::File, time::Duration};

use raft_actor::{
    ClusterId, FeedEvent, Membership, NamedOutbox, Node, NodeId, Outbox, Position, SerdeMachine, Sessions,
    StateMachine,
    entry::{Entry, LogWrite, Payload},
    node::{AnyNode, Consistency, NodeBuilder},
    outbox,
    runtime::{SharedRuntime, sleep},
    sessions::SessionCommand,
    storage::LogStorage,
    types::{HardState, LogId, LogIndex, Term},
};
use raft_actor_testkit::{MemoryLog, MemorySnapshots};
use serde::{Deserialize, Serialize};

use crate::support::{simulate_on_one_machine, single_node};

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Shop {
    mails: Outbox<u8>,
}

impl StateMachine for Shop {
    type Command = u8;
    type Output = ();
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("mails" => mails)];

    fn apply(&mut self, at: Position, event: u8) {
        self.mails.push(at, event).unwrap();
    }
}

type Machine = Sessions<SerdeMachine<Shop>>;

fn builder(runtime: &SharedRuntime) -> NodeBuilder<Machine> {
    single_node(runtime, Sessions::new(SerdeMachine::new(Shop::default()))).snapshots(MemorySnapshots::new())
}

fn alone() -> Membership {
    Membership::new([(NodeId(1), "alone".to_owned())]).unwrap()
}

/// Adds an event, and returns the key of the oldest one. Its receiver is down.
async fn oldest_key(runtime: &SharedRuntime, node: &Node<Machine>) -> String {
    let (sender, keys) = std::sync::mpsc::channel();
    node.deliver_outbox("mails", move |event: FeedEvent<u8>| {
        _ = sender.send(event.idempotency_key());
        async { Err("down".into()) }
    });
    node.write(SessionCommand::WithoutSession(1)).await.unwrap();
    sleep(runtime, Duration::from_secs(1)).await;
    let key = keys.try_recv().unwrap();
    assert_eq!(node.waiting_events("mails".to_owned(), false).await.unwrap()[0].key, key);
    key
}

/// Starts a cluster, and returns the key of its first event, which a restore must keep.
async fn first_key(runtime: &SharedRuntime, log: MemoryLog) -> String {
    let node = builder(runtime).storage(log).start().await.unwrap();
    let (key, directory) = (oldest_key(runtime, &node).await, tempfile::tempdir().unwrap());
    let (backup, file) =
        (node.backup(Consistency::Linearizable).await.unwrap(), directory.path().join("backup"));
    backup.write_to(ClusterId(1), &mut File::create(&file).unwrap()).unwrap();
    node.shutdown().await;
    let node = builder(runtime).restore(file).start().await.unwrap();
    assert_eq!(oldest_key(runtime, &node).await, key);
    node.shutdown().await;
    key
}

#[test]
fn each_new_cluster_has_its_own_origin_and_a_restore_keeps_it() {
    simulate_on_one_machine(1, async |runtime| {
        let keys = [first_key(&runtime, MemoryLog::new()).await, first_key(&runtime, MemoryLog::new()).await];
        let [one, other] = keys.each_ref().map(|key| key.rsplit_once('-').unwrap());
        assert!(one.0 == other.0 && one.1 != other.1 && one.1.len() == 16, "{keys:?}");
    });
}

#[test]
fn an_existing_cluster_never_gets_an_origin() {
    simulate_on_one_machine(1, async |runtime| {
        // The first leader of release 0.1.6 begins with a no-op.
        let payloads = [Payload::Membership(Box::new(alone())), Payload::Noop];
        let entry = |(number, payload)| Entry::new(LogId::new(Term(number), LogIndex(number)), payload);
        let entries = Vec::from_iter((1..).zip(payloads).map(entry)).into();
        let hard_state = Some(HardState { term: Term(2), voted_for: Some(NodeId(1)), fence: None });
        let mut log = MemoryLog::new();
        log.write(&[LogWrite { hard_state, entries, ..LogWrite::default() }]).await.unwrap();
        let key = first_key(&runtime, log).await;
        assert!(key.strip_prefix("mails-").unwrap().parse::<u64>().is_ok(), "{key}");
    });
}

#[test]
fn the_origin_keeps_its_bytes() {
    // The member, the genesis and `changed`; the marker and the version; the tags 3 and 22.
    let stored: Vec<u8> = [
        &b"\x01\x01\x05alone\x00\x00\x01\x00\x00\x00\x00"[..],
        b"\xfd\xff\xff\xff\x0f\x01\x00",
        b"\x02\x03\x08\x01\x23\x45\x67\x89\xab\xcd\xef\x16\x00",
    ]
    .concat();
    let membership = alone().with_origin(Some(0x0123_4567_89ab_cdef));
    assert_eq!(postcard::to_vec(&membership).unwrap(), stored);
    assert_eq!(postcard::from_bytes(&stored), Ok(membership));
}
