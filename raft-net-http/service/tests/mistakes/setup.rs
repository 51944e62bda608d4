//! Calls that come twice, too late, or on the wrong handle.

use raft_service::{
    Error, ErrorKind, FeedEvent, NamedOutbox, Outbox, Position, Service, StateMachine, outbox,
    raft_actor::Config,
    raft_net_http::{Api, Endpoint},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{await_notice, post, serving, status};
use crate::support::{Command, Counters, Single, add, settings};

fn forbid(raft: Service<Counters>, forbidden: u64) -> Service<Counters> {
    raft.with_command_check(move |_, Command::Add { amount, .. }| {
        if *amount == forbidden { Err(Error::new(ErrorKind::Forbidden, "no")) } else { Ok(()) }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn no_check_of_commands_replaces_another() {
    let node = Single::start(&[]).await;
    let raft = forbid(forbid(node.raft.clone(), 1), 2);
    let endpoint = Endpoint::new(raft.settings().cluster_id, raft.node().id(), raft.node().inbox());
    let api = Api::new(raft.node(), &endpoint).with_command_check(|_, _| Ok(()));
    serving(
        raft.with_client_api(move |app| api.routes()(app)),
        |_| {},
        |address| {
            let write =
                |amount| post(address, "/raft/v1/write", &[], &json!(add("a", amount)).to_string()).status;
            assert_eq!([1, 2, 3].map(write), [403, 403, 200]);
            assert!(!status(address).contains("commands_are_unchecked"));
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_names_calls_without_their_effect() {
    let data = tempfile::tempdir().unwrap();
    let builder = || Service::builder(Counters::default()).settings(settings(data.path(), &[]));
    let raft = builder().default_setting("idempotency_key_lifetime", "24h").start().await.unwrap();
    let raft = raft.with_client_routes();
    drop(forbid(raft.clone(), 1));
    (0..2).for_each(|_| raft.while_leading("interest", |_| std::future::pending()));
    let names = ["settings_are_ignored", "commands_are_unchecked", "task_is_repeated"];
    serving(raft, |_| {}, |address| names.iter().for_each(|name| await_notice(address, name))).await;

    let raft = builder().configure(|node| node.config(Config::default())).start().await.unwrap();
    let raft = raft.with_client_routes().with_public_routes("/");
    serving(raft, |_| {}, |address| names[..2].iter().for_each(|name| await_notice(address, name))).await;
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Shared(Outbox<u8>);

impl StateMachine for Shared {
    type Command = ();
    type Output = ();
    const OUTBOXES: &[NamedOutbox<Self>] = &[outbox!("ledger" => 0), outbox!("mails" => 0)];

    fn apply(&mut self, _: Position, (): ()) {}
}

#[tokio::test]
#[should_panic(expected = "`mails` and `ledger` name the same outbox")]
async fn one_outbox_under_two_names_gets_no_second_delivery() {
    let data = tempfile::tempdir().unwrap();
    let raft =
        Service::builder(Shared::default()).settings(settings(data.path(), &[])).start().await.unwrap();
    for name in ["mails", "ledger"] {
        raft.deliver_outbox(name, |_: FeedEvent<u8>| async { Ok(()) });
    }
}
