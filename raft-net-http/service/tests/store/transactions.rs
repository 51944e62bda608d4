//! Each command is a transaction that only the leader runs. The requests use HTTP, a login and keys.

mod bank;
mod versions;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use raft_actor_testkit::{Chance, Operation, Workload, seeds, simulation::coverage};
use raft_service::{
    ClusterTime,
    store::{self, Standalone, Store, StoreService},
    testing::Cluster,
};
use serde_json::json;
use tempfile::TempDir;

use self::bank::{Bank, Bug, Contents, Output, Then, health, serve, write};
use crate::support::{Response, eventually, settings};

async fn single(flags: &[(&str, &str)]) -> (StoreService<Bank>, TempDir) {
    let data: TempDir = tempfile::tempdir().unwrap();
    (serve(settings(data.path(), flags)).await.unwrap(), data)
}

async fn contents<S: Store>(raft: &StoreService<S>) -> Contents {
    raft.read(Contents::of).await.unwrap()
}

#[track_caller]
fn output(response: Response) -> Output {
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_str(&response.body).unwrap()
}

#[track_caller]
fn assert_error(response: &Response, status: u16, cause: &str) {
    assert!(response.status == status && response.body.contains(cause), "{response:?}");
    assert!(!response.body.contains("secret"), "{response:?}");
}

fn register(id: u64, name: &str) -> Then {
    Then::Register(id, name.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_a_retryable_output_an_error_and_a_panic_change_nothing_in_five_attempts() {
    let (raft, _data) = single(&[]).await;
    assert_eq!(output(write(&raft, "first", &Then::Succeed)), Output::Debited(1));
    let before: Contents = contents(&raft).await;
    for _ in 0..5 {
        assert_eq!(output(write(&raft, "refused", &Then::Refuse)), Output::Refused);
        assert_eq!(output(write(&raft, "later", &Then::Postpone)), Output::Later);
        for (key, bug) in [("error", Bug::Error), ("panic", Bug::Panic)] {
            assert_error(&write(&raft, key, &Then::Break(bug)), 400, "has failed on this command");
        }
        assert_eq!(contents(&raft).await, before);
    }
    assert_eq!(output(write(&raft, "name", &register(1, "ann"))), Output::Debited(2));
    for _ in 0..2 {
        assert_eq!(output(write(&raft, "later", &Then::Postpone)), Output::Debited(3));
    }
    output(write(&raft, "draw", &Then::Draw));
    assert_eq!(contents(&raft).await.draws[0].0, 4, "an undone command uses no id");
    assert!(health(&raft).body.contains("apply_failed"));
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_gives_409_on_every_node_unless_the_command_handles_it() {
    let cluster: Cluster<StoreService<Bank>> = Cluster::start(serve);
    let leader: u64 = cluster.leader().await;
    let [leader, follower] = [leader, leader % 3 + 1].map(|id| cluster.node(id));
    output(write(leader, "ann", &register(1, "ann")));
    output(write(leader, "bob", &register(2, "bob")));
    let before: Contents = contents(leader).await;
    let duplicates = [
        ("key", register(1, "eve"), "`names`", leader),
        ("index", register(3, "ann"), "`by_name`", follower),
        ("insert", Then::Rename(2, "ann".to_owned()), "`by_name`", follower),
    ];
    let assert_refused = |node: &StoreService<Bank>, key: &str, then: &Then, cause: &str| {
        let response: Response = write(node, key, then);
        assert_error(&response, 409, cause);
        assert_eq!(
            [&response.json()["reason"], &response.json()["done"]],
            [&json!("duplicate"), &json!("no")]
        );
    };
    for (key, then, cause, node) in &duplicates {
        assert_refused(node, key, then, cause);
    }
    assert_eq!(contents(follower).await, before);

    // The refusal is final, although the name is free again.
    assert_eq!(output(write(follower, "rename", &Then::Rename(1, "amy".to_owned()))), Output::Debited(3));
    for (key, then, ..) in &duplicates {
        [leader, follower].into_iter().for_each(|node| assert_refused(node, key, then, ""));
    }
    for (id, cause, debits) in [(1, "key", 4), (3, "by_name", 5)] {
        let name: &str = if id == 1 { "eve" } else { "bob" };
        assert_eq!(
            output(write(follower, name.to_uppercase().as_str(), &try_register(id, name))),
            Output::Debited(debits)
        );
        let expected = [(0, cause), (1, "amy"), (2, "bob")].map(|(id, name)| (id, name.to_owned()));
        assert_eq!(contents(follower).await.names, expected);
    }
    assert!(!health(leader).body.contains("apply_failed"), "a duplicate is no bug");
}

fn try_register(id: u64, name: &str) -> Then {
    Then::TryRegister(id, name.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_outbox_gives_503_and_the_retry_with_the_same_key_succeeds_once() {
    let (raft, _data) = single(&[]).await;
    assert_eq!(output(write(&raft, "first", &Then::Mail)), Output::Debited(1));
    let before: Contents = contents(&raft).await;
    for _ in 0..2 {
        assert_error(&write(&raft, "second", &Then::Mail), 503, "outbox");
    }
    assert_eq!(contents(&raft).await, before);
    assert_eq!(output(write(&raft, "room", &Then::Acknowledge)), Output::Debited(2));
    for _ in 0..2 {
        assert_eq!(output(write(&raft, "second", &Then::Mail)), Output::Debited(3));
    }
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_beyond_the_size_limit_names_the_setting_and_changes_nothing() {
    let (raft, _data) = single(&[("command_bytes_max", "50000")]).await;
    assert_eq!(output(write(&raft, "first", &Then::Succeed)), Output::Debited(1));
    let before: Contents = contents(&raft).await;
    // Only a check of each write can end the second command.
    for rows in [20, u64::MAX] {
        assert_error(&write(&raft, &rows.to_string(), &Then::Fill(rows)), 400, "`command_bytes_max`");
    }
    assert_eq!(write(&raft, "20", &Then::Fill(20)).status, 400);
    assert_eq!(contents(&raft).await, before);
    assert_eq!(output(write(&raft, "fits", &Then::Fill(19))), Output::Debited(2));
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clock_and_random_numbers_leave_the_replicas_equal_also_after_a_crash() {
    let mut cluster: Cluster<StoreService<Bank>> = Cluster::start(serve);
    cluster.leader().await;
    let draw = |cluster: &Cluster<StoreService<Bank>>, shift: u64| {
        [1, 2, 3]
            .map(|key: u64| output(write(cluster.node((key + shift) % 3 + 1), &key.to_string(), &Then::Draw)))
    };
    let drawn: [Output; 3] = draw(&cluster, 0);
    let first: Contents = contents(cluster.node(1)).await;
    assert_eq!(Vec::from_iter(first.draws.iter().map(|(_, (number, _))| Output::Drawn(*number))), drawn);
    for has_crashed in [false, true] {
        if has_crashed {
            (1..=3).for_each(|id| cluster.kill(id));
            (1..=3).for_each(|id| cluster.restart(id));
            cluster.leader().await;
        }
        assert_eq!(draw(&cluster, 1), drawn);
        for id in 1..=3 {
            assert_eq!(contents(cluster.node(id)).await, first);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_fire_is_undone_and_raises_an_alarm_until_it_works() {
    let (raft, _data) = single(&[]).await;
    for (round, bug, cause) in [(0, Bug::Error, "`unlisted` is unknown"), (1, Bug::Panic, "a secret")] {
        let send = |step: &str, then: Then| output(write(&raft, &format!("{round}-{step}"), &then));
        send("break", Then::SetTimer(Some(bug)));
        let alarm: Response =
            eventually(|| Some(health(&raft)).filter(|it| it.body.contains("apply_failed")));
        assert!(alarm.body.contains("`fire`") && alarm.body.contains(cause), "{alarm:?}");
        assert_eq!(send("continue", Then::Succeed), Output::Debited(3 * round + 2));
        assert_eq!(contents(&raft).await.debits_of("timer"), round);

        send("mend", Then::SetTimer(None));
        eventually(|| (!health(&raft).body.contains("apply_failed")).then_some(()));
        // The alarm ends with the run of `fire`, and so before its entry is committed.
        crate::sharded::until(async || contents(&raft).await.debits_of("timer") > round).await;
        assert_eq!(contents(&raft).await.debits_of("timer"), round + 1);
    }
    raft.node().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notice_says_that_commands_are_logged_while_version_max_delays_the_switch() {
    let data: TempDir = tempfile::tempdir().unwrap();
    let old: StoreService<Bank<false>> = serve(settings(data.path(), &[])).await.unwrap();
    assert_eq!(output(write(&old, "old", &Then::Succeed)), Output::Debited(1));
    old.node().shutdown().await;

    let raft: StoreService<Bank> = serve(settings(data.path(), &[("version_max", "1")])).await.unwrap();
    assert_eq!(output(write(&raft, "plain", &Then::Refuse)), Output::Refused);
    assert_eq!(contents(&raft).await.debits_of("ada"), 2, "a logged command keeps its writes");
    let has_notice = |it: &Response| it.body.contains("commands_are_logged");
    eventually(|| Some(health(&raft)).filter(|it| has_notice(it) && it.json()["is_healthy"] == true));
    raft.node().shutdown().await;

    let raft: StoreService<Bank> = serve(settings(data.path(), &[])).await.unwrap();
    crate::sharded::until(async || !raft.node().status().await.logs_commands).await;
    assert_eq!(output(write(&raft, "executed", &Then::Refuse)), Output::Refused);
    assert_eq!(output(write(&raft, "old", &Then::Succeed)), Output::Debited(1));
    assert_eq!(contents(&raft).await.debits_of("ada"), 2);
    assert!(!has_notice(&health(&raft)));
    raft.node().shutdown().await;
}

#[test]
fn a_standalone_store_undoes_the_same_commands_as_a_cluster() {
    let mut store = Standalone::<Bank>::new();
    let apply =
        |store: &mut Standalone<Bank>, then: Then| store.apply_at(ClusterTime(0), ("ada".into(), then));
    apply(&mut store, Then::Mail).unwrap();
    let before: Contents = Contents::of(&store.view());
    assert_eq!(apply(&mut store, Then::Refuse).unwrap(), Output::Refused);
    assert_eq!(apply(&mut store, Then::Postpone).unwrap(), Output::Later);
    catch_unwind(AssertUnwindSafe(|| apply(&mut store, Then::Break(Bug::Panic)))).unwrap_err();
    for (then, cause) in [
        (Then::Break(Bug::Error), "`unlisted` is unknown"),
        (Then::Mail, "outbox"),
        (Then::Fill(u64::MAX), "`command_bytes_max`"),
    ] {
        let error: String = apply(&mut store, then).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(Contents::of(&store.view()), before);

    apply(&mut store, register(1, "ann")).unwrap();
    for (then, index) in [(register(1, "eve"), None), (register(2, "ann"), Some("by_name"))] {
        let error = apply(&mut store, then).unwrap_err();
        assert_eq!((error.is_duplicate(), error.index()), (true, index));
    }
    assert_eq!(apply(&mut store, try_register(2, "ann")).unwrap(), Output::Debited(3));

    apply(&mut store, Then::SetTimer(Some(Bug::Error))).unwrap();
    store.advance_to(ClusterTime(1)).unwrap_err();
    assert_eq!(Contents::of(&store.view()).debits_of("timer"), 0);
}

struct Customers;

impl Workload for Customers {
    type Machine = Standalone<Bank>;
    type Query = ();
    type Answer = Contents;

    fn machine(&self) -> Standalone<Bank> {
        Standalone::new()
    }

    fn next(&self, client: u64, _: u64, chance: &mut Chance) -> Operation<(String, Then), ()> {
        let name: Then = register(chance.below(20), &chance.below(20).to_string());
        let all = [Then::Draw, Then::Refuse, Then::SetTimer(None), Then::Mail, Then::Acknowledge, name];
        match chance.once_in(5) {
            true => Operation::Read(()),
            false => Operation::Write((client.to_string(), chance.pick(&all).clone())),
        }
    }

    fn read(store: &Standalone<Bank>, (): &()) -> Contents {
        Contents::of(&store.view())
    }
}

#[test]
fn a_simulation_accepts_random_numbers_refusals_and_duplicates() {
    let simulation = store::simulation(Customers).sizes([3]);
    let total = simulation.duration(Duration::from_secs(8)).check(1..=seeds(2));
    assert_eq!(total.below(&[(coverage::ACKNOWLEDGED, 50)]), Vec::<String>::new());
}
