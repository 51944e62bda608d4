//! The header `Idempotency-Key`.

use std::time::Duration;

use super::{FORMS, Form, Site, machine::Command};
use crate::{
    sharded::replace_group,
    support::{connect, eventually, exchange, slow_elections},
};

const WRITE: &str = "/raft/v1/write";

fn pay(cents: u64) -> Command {
    Command::Pay { account: "tea".to_owned(), cents }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_gets_the_first_output_after_snapshots_restarts_and_moves() {
    for form in FORMS {
        let mut site = Site::start(form, |it| (it.raft.snapshot_entries, it.raft.trailing_entries) = (3, 0));
        let repeat = |site: &Site, node, count| {
            for key in 1..=count {
                let response = site.pay(node, "anna", &format!("key-{key}"), "tea", 1);
                assert_eq!(response.parts(), (200, &*key.to_string()), "{form:?}");
            }
        };
        repeat(&site, 1, 2);
        for node in 1..=3 {
            site.cluster.kill(node);
            repeat(&site, node % 3 + 1, 2 + node);
            site.cluster.restart(node);
            repeat(&site, node, 2 + node);
        }
        if let Some(raft) = site.cluster.node(1) {
            replace_group(raft.node(), 1, 2).await;
        }
        (1..=3).for_each(|node| site.cluster.kill(node));
        (1..=3).for_each(|node| site.cluster.restart(node));
        repeat(&site, 3, 6);
        eventually(|| (site.receivers.cents("charges") == [1; 6]).then_some(()));
    }
}

#[test]
fn a_key_belongs_to_one_user_and_one_request() {
    for form in [Form::Memory, Form::Axum, Form::Store, Form::Shards] {
        let site = Site::start(form, |_| {});
        assert_eq!(site.pay(1, "anna", "a", "tea", 5).body, "5");
        assert_eq!(site.pay(2, "anna", "\"a\"", "tea", 5).body, "5", "the draft's quotes are no part of it");
        // These accounts cover several shards.
        for (account, cents) in [("tea", 6), ("b", 5), ("c", 5), ("d", 5), ("e", 5)] {
            let response = site.pay(3, "anna", "a", account, cents);
            assert_eq!((response.status, &response.json()["error"]), (422, &"key_reused".into()), "{form:?}");
        }
        assert_eq!(site.post(1, "/pay/anna?gift", &["idempotency-key: a"], &pay(5)).status, 422);
        assert_eq!(site.pay(1, "ben", "a", "tea", 5).body, "10");

        let long = format!("idempotency-key: {}", "x".repeat(256));
        let twice = ["idempotency-key: b", "idempotency-key: c"];
        for headers in [&[][..], &["idempotency-key: "], &["idempotency-key: \"b"], &[&long], &twice] {
            assert_eq!(site.post(1, "/pay/anna", headers, &pay(1)).status, 400, "{form:?} {headers:?}");
        }

        let erase = Command::Erase { account: "tea".to_owned(), total: 10 };
        assert_eq!(site.post(1, WRITE, &[], &erase).body, "0");
        assert_eq!(site.pay(2, "ben", "a", "tea", 5).json()["error"], "answer_gone", "{form:?}");
        assert_eq!(site.pay(2, "anna", "a", "tea", 5).body, "5");
        assert_eq!(site.pay(2, "anna", "z", "tea", 1).body, "11", "no other request was applied");
    }
}

#[test]
fn the_client_api_uses_keys_with_and_without_the_setting() {
    for form in FORMS {
        let site = Site::start(form, |it| {
            *it = slow_elections(it.clone());
            it.raft.idempotency_key_lifetime = (it.node_id.0 < 3).then_some(Duration::from_secs(600));
        });
        let write = |node, cents| site.post(node, WRITE, &["idempotency-key: a"], &pay(cents));
        assert_eq!([write(1, 2).body, write(2, 2).body], ["2", "2"], "{form:?}");
        assert_eq!(write(2, 3).status, 422);
        let both = ["idempotency-key: b", "raft-session: 1", "raft-sequence: 1", "raft-shard: 0"];
        assert!(site.post(1, WRITE, &both, &pay(1)).body.contains("both a session and"));
        assert_eq!(write(3, 2).body, "2", "node 3 lacks the setting");
        assert_eq!(site.post(3, WRITE, &both, &pay(1)).status, 400);
    }
}

#[test]
fn at_a_limit_new_keys_are_refused_and_all_else_works() {
    for form in [Form::Memory, Form::Axum, Form::Store] {
        let site = Site::start(form, |it| {
            *it = slow_elections(it.clone());
            (it.raft.idempotency_keys_max, it.raft.idempotency_user_keys_max) = (Some(3), Some(2));
        });
        let statuses = [("anna", "a"), ("anna", "b"), ("anna", "c"), ("ben", "a"), ("anna", "a")];
        let statuses = statuses.map(|(user, key)| site.pay(1, user, key, "tea", 1).status);
        assert_eq!(statuses, [200, 200, 429, 200, 200], "{form:?}");
        assert!(!site.read_all("/metrics").contains("idempotency_keys_full"), "one user raises no alarm");
        assert!(site.pay(1, "anna", "c", "tea", 1).body.contains("`idempotency_user_keys_max`"));
        eventually(|| site.read_all("/raft/v1/cluster").contains("user_keys_full").then_some(()));
        assert_eq!(site.pay(1, "ben", "b", "tea", 1).json()["done"], "no");
        eventually(|| site.read_all("/metrics").contains("idempotency_keys_full").then_some(()));
        for refused in
            [site.pay(1, "anna", "c", "tea", 1), site.post(2, WRITE, &["idempotency-key: a"], &pay(1))]
        {
            let seconds = refused.head.lines().find_map(|it| it.strip_prefix("retry-after: ")?.parse().ok());
            assert!((3000..=3601).contains(&seconds.unwrap()), "the keys last for an hour: {refused:?}");
        }
        let metrics = exchange(connect(&site.cluster.address(1)), "GET /metrics", &[], "").body;
        for line in ["raft_keys_refused_total{limit=\"user\"} 3", "raft_keys_refused_total{limit=\"all\"} 1"]
        {
            assert!(metrics.contains(line), "{metrics}");
        }

        let opened = exchange(
            connect(&site.cluster.address(1)),
            "POST /raft/v1/session",
            &["content-type: application/json"],
            "{}",
        );
        let session = format!("raft-session: {}", opened.json()["session"]);
        assert_eq!(site.post(2, WRITE, &[&session, "raft-sequence: 1"], &pay(1)).body, "4");
    }
}

#[test]
fn a_shard_at_its_limit_leaves_room_in_the_others() {
    // Two keys are the reserve for other users.
    let site = Site::start(Form::Shards, |it| it.raft.idempotency_keys_max = Some(22));
    let is_applied = |account: &str, key: u32| {
        let command = Command::Erase { account: account.to_owned(), total: 1 };
        site.post(1, "/pay/anna", &[&format!("idempotency-key: {key}")], &command).status == 200
    };
    assert_eq!((0..120).filter(|key| is_applied("tea", *key)).count(), 20);
    let shard = |account: &str| raft_actor::shards::shard_of(account.as_bytes(), 4);
    let other = ["a", "b", "c", "d"].into_iter().find(|it| shard(it) != shard("tea")).unwrap();
    assert!((120..130).all(|key| is_applied(other, key)));
}
