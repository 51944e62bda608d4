//! A build that does not fit the data of a store does no harm, and there is a way out.

mod random;
mod site;
mod users;

use std::fmt::{Debug, Display};

use raft_actor::{Config, MembershipChange, NodeId, internal::Corrected};

use self::{
    site::{UserSite, correction, on_site},
    users::*,
};

#[track_caller]
fn assert_fails<T: Debug>(result: Result<T, impl Display>, cause: &str) {
    let error = result.map_err(|it| it.to_string()).unwrap_err();
    assert!(error.contains(cause), "{error}");
}

/// Adds users whose index has 6 MB, so a start reads only a part. `is_mixed` gives some a capital letter.
async fn add_many(site: &UserSite, is_mixed: fn(u32) -> bool) {
    for first in (0..6000).step_by(1000) {
        let mail = |id: u32| format!("{id:04}{:-<1000}", if is_mixed(id) { "A" } else { "a" });
        let users = (first..first + 1000).map(|id| (id, mail(id))).collect();
        site.server(1).register(Register { users, fee: None }).await.unwrap();
    }
}

#[test]
fn an_edited_index_answers_nothing_on_its_node_and_a_rollback_mends_that() {
    on_site(1, Config::default(), async |site| {
        site.register(1, 1, "Ada").await.unwrap();
        site.restart(3, EDITED).await;
        site.sleep(3000).await;
        assert_fails(site.ids(3, "Ada").await, "does not fit `by_mail`");
        assert!(site.warning(3).await.contains("raftctl table reindex by_mail"));
        assert_eq!(
            (site.status(3).await.replication_error, site.register(3, 2, "Bob").await),
            (None, Ok(Some(0)))
        );
        assert_eq!(site.server(3).ask(Query::All).await, Ok(vec![(1, 0), (2, 0)]));

        site.restart(3, FIRST).await;
        site.lead(3).await;
        assert_eq!((site.ids(3, "Bob").await, site.register(3, 3, "Bob").await), (Ok(vec![2]), Ok(None)));
        site.assert_healthy().await;
    });
}

#[test]
fn a_leader_with_an_edited_index_writes_nothing_and_yields_to_a_build_that_fits() {
    on_site(2, Config::default(), async |site| {
        site.register(1, 1, "Ada").await.unwrap();
        site.sleep(1000).await;
        site.start_all(EDITED).await;
        for node in 1..=3 {
            assert_fails(site.register(node, 2, "Ada").await, "does not fit `by_mail`");
        }
        let follower = site.await_leader().await % 3 + 1;
        site.restart(follower, FIRST).await;
        site.sleep(5000).await;
        assert_eq!((site.await_leader().await, site.register(1, 2, "Ada").await), (follower, Ok(None)));
    });
}

#[test]
fn a_node_checks_the_rows_that_another_build_writes_after_its_start() {
    on_site(3, Config::default(), async |site| {
        site.register(1, 1, "ada").await.unwrap();
        site.restart(3, EDITED).await;
        site.lead(1).await;
        assert_eq!((site.ids(3, "ada").await, site.warning(3).await), (Ok(vec![1]), String::new()));
        site.register(1, 2, "Bob").await.unwrap();
        assert_fails(site.ids(3, "Bob").await, "does not fit");
        // A restart must not forget it.
        site.restart(3, EDITED).await;
        site.sleep(3000).await;
        assert_fails(site.ids(3, "Bob").await, "does not fit");

        site.register(1, 2, "robert").await.unwrap();
        site.assert_healthy().await;
        assert_eq!(site.ids(3, "robert").await, Ok(vec![2]));
    });
}

#[test]
fn an_installed_snapshot_gets_the_check() {
    let mut config = Config::default();
    (config.snapshot_entries, config.trailing_entries) = (10, 0);
    on_site(4, config, async |site| {
        site.register(1, 1, "Ada").await.unwrap();
        for id in 2..40 {
            site.register(1, id, &id.to_string()).await.unwrap();
        }
        site.sleep(3000).await;
        site.lose_database(3);
        site.start(3, EDITED).await.unwrap();
        site.sleep(5000).await;
        assert_fails(site.ids(3, "Ada").await, "does not fit");
    });
}

#[test]
fn the_sample_of_a_start_finds_a_wrong_part_at_the_end_of_a_large_table() {
    on_site(5, Config::default(), async |site| {
        add_many(site, |id| id > 5800).await;
        site.sleep(1000).await;
        site.stop(3).await;
        assert_fails(site.open::<EDITED>(3).view().index(EXACT), "does not fit");
        site.start(3, EDITED).await.unwrap();
        assert!(site.warning(3).await.contains("gives other keys"), "{}", site.warning(3).await);
    });
}

#[test]
fn the_pass_finds_one_wrong_row_in_a_large_table() {
    on_site(6, Config::default(), async |site| {
        add_many(site, |id| id == 5801).await;
        site.sleep(1000).await;
        site.restart(3, EDITED).await;
        site.sleep(5000).await;
        assert_fails(site.ids(3, "0001a").await, "does not fit");
    });
}

#[test]
fn a_reindex_refuses_reads_and_unique_writes_until_its_duplicates_are_corrected() {
    on_site(7, Config::default(), async |site| {
        let users =
            (0..450).map(|id| (id, format!("User{id}"))).chain([(1000, "user7".to_owned())]).collect();
        site.server(1).register(Register { users, fee: None }).await.unwrap();
        site.sleep(1000).await;
        site.start_all(EDITED).await;
        site.reindex().await;
        site.sleep(5000).await;
        assert_fails(site.ids(2, "User1").await, "an operator rebuilds the index `by_mail`");
        assert_fails(site.register(2, 2000, "new").await, "an operator rebuilds the index `by_mail`");

        let duplicate = User { mail: "user7".to_owned(), fee: 0 };
        assert_eq!(
            site.server(2).submit(correction(1000, Some(&duplicate), None)).await,
            Ok(Corrected::Done)
        );
        site.assert_healthy().await;
        assert_eq!(
            (site.ids(2, "USER7").await, site.register(2, 2000, "user8").await),
            (Ok(vec![7]), Ok(None))
        );
    });
}

#[test]
fn an_undecodable_row_fails_only_its_requests_and_a_correction_replaces_it_with_its_entry() {
    on_site(8, Config::default(), async |site| {
        for (id, mail, fee) in [(1, "ada", 1000), (2, "bob", 1000), (3, "eve", 1)] {
            let users = vec![(id, mail.to_owned())];
            site.server(1).register(Register { users, fee: Some(fee) }).await.unwrap();
        }
        site.sleep(1000).await;
        site.start_all(NARROW).await;
        assert!(site.warning(2).await.contains("raftctl table faulty users"));
        assert_fails(site.ids(2, "ada").await, "cannot decode a row");
        assert_fails(site.register(2, 1, "other").await, "cannot decode a row");
        assert_eq!((site.ids(2, "eve").await, site.register(2, 4, "joe").await), (Ok(vec![3]), Ok(Some(6))));
        site.replica(2).snapshot().await.unwrap();

        let user = |mail: &str, fee: u32| User { mail: mail.to_owned(), fee };
        for (id, old, new, result) in [
            (1, user("ada", 1001), None, Corrected::Changed(0)),
            (1, user("ada", 1000), Some(user("eve", 1)), Corrected::Duplicate(0)),
            (1, user("ada", 1000), Some(user("lovelace", 1)), Corrected::Done),
            (2, user("bob", 1000), None, Corrected::Done),
        ] {
            assert_eq!(site.server(2).submit(correction(id, Some(&old), new.as_ref())).await, Ok(result));
        }
        site.assert_healthy().await;
        for (mail, ids) in [("ada", vec![]), ("bob", vec![]), ("lovelace", vec![1])] {
            assert_eq!(site.ids(3, mail).await, Ok(ids));
        }
    });
}

#[test]
fn a_row_that_no_node_can_decode_allows_a_transfer_and_a_promotion_and_moves_no_leadership() {
    on_site(11, Config::default(), async |site| {
        let users = vec![(1, "ada".to_owned())];
        site.server(1).register(Register { users, fee: Some(1000) }).await.unwrap();
        site.sleep(1000).await;
        site.start_all(NARROW).await;
        let successor = site.await_leader().await % 3 + 1;
        site.lead(successor).await;
        let term = site.status(successor).await.term;
        site.sleep(10_000).await;
        assert_eq!((site.await_leader().await, site.status(successor).await.term), (successor, term));

        let (leader, other) = (site.replica(successor), NodeId(successor % 3 + 1));
        leader.change_membership(MembershipChange::new().demote(other)).await.unwrap();
        leader.promote_when_ready(other).await.unwrap();
        site.sleep(1000).await;
        assert!(leader.membership().await.is_voter(other));
    });
}

#[test]
fn a_leader_whose_entries_fit_only_its_own_build_can_be_rolled_back() {
    on_site(13, Config::default(), async |site| {
        site.register(1, 1, "ada").await.unwrap();
        site.restart(3, EDITED).await;
        site.lead(3).await;
        site.register(3, 2, "Bob").await.unwrap();
        assert_fails(site.ids(1, "Bob").await, "does not fit");
        site.sleep(1000).await;
        site.replica(3).transfer_leadership(Some(NodeId(1))).await.unwrap();
        site.restart(3, FIRST).await;
        site.sleep(3000).await;
        site.reindex().await;
        site.assert_healthy().await;
        assert_eq!(site.ids(3, "Bob").await, Ok(vec![2]));
    });
}

#[test]
fn a_rebuilt_index_stays_until_the_version_that_drops_it_has_begun() {
    on_site(12, Config::default(), async |site| {
        for (id, mail) in [(1, "Ada"), (2, "ada")] {
            site.register(1, id, mail).await.unwrap();
        }
        site.start_all(SECOND).await;
        site.sleep(3000).await;
        assert!(
            site.status(site.await_leader().await).await.store_problem.unwrap().contains("version 2 waits")
        );
        site.reindex().await;
        site.sleep(3000).await;
        assert_eq!(site.ids(1, "Ada").await, Ok(vec![1]));
    });
}

#[test]
fn a_rollback_keeps_the_rows_of_a_new_table_and_a_rename_is_refused() {
    on_site(9, Config::default(), async |site| {
        site.start_all(OTHER_RULE).await;
        site.register(1, 1, "ada").await.unwrap();
        site.start_all(FIRST).await;
        site.register(1, 2, "bob").await.unwrap();
        site.assert_healthy().await;
        site.stop(3).await;
        assert_fails(site.start(3, RENAMED).await, "lacks `notes`, which has rows, and adds `remarks`");
        site.start_all(OTHER_RULE).await;
        assert_eq!(site.server(3).ask(Query::Notes).await, Ok(vec![(1, 0)]));
    });
}

#[test]
fn a_renamed_table_answers_nothing_if_the_old_one_gets_its_first_row_later() {
    on_site(10, Config::default(), async |site| {
        site.start_all(OTHER_RULE).await;
        site.server(1).submit(correction(9, None, Some(&User { mail: "eve".into(), fee: 0 }))).await.unwrap();
        site.sleep(1000).await;
        site.restart(3, RENAMED).await;
        site.lead(1).await;
        site.register(1, 1, "ada").await.unwrap();
        assert_fails(site.server(3).ask(Query::Notes).await, "does not fit `remarks`");
        assert_eq!(site.ids(3, "ada").await, Ok(vec![1]));
    });
}
