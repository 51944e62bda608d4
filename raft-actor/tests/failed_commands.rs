//! With `skip_panics`, a panic in `apply` fails its command, and the cluster continues.

mod deployments;
mod format;
mod odd_values;
mod proofs;
mod reads;
mod site;

use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::{
    Client, ClientConfig, ClientError, Consistency, NodeId, ReadError, WriteError,
    membership::ChangeError,
    runtime::timeout,
    sessions::{SessionCommand, SessionLimits, SessionOutput},
    status::{Evidence, Health, Status},
};

use self::site::{Command, FIXED, FRAGILE, FragileSite, is_skipped};
use crate::support::simulate;

#[test]
fn a_panic_fails_its_command_in_every_form_and_a_fixed_build_replays_to_the_same_state() {
    for form in 0..16 {
        simulate(form, async |simulator| {
            let mut site = FragileSite::new(&simulator, if form & 8 == 0 { 3 } else { 1 });
            site.has_databases = form & 1 != 0;
            site.configure(|config| config.apply_inline = form & 2 != 0);
            site.configure(|config| config.snapshot_entries = if form & 4 == 0 { 100_000 } else { 7 });
            site.start_all(FRAGILE).await;
            for _ in 0..20 {
                site.write(1, Command::Add(1)).await.unwrap();
            }
            let term = site.status(1).await.term;
            let commands =
                [Command::Add(1), Command::Poison(1), Command::Add(1), Command::Poison(2), Command::Add(1)];
            let results = join_all(commands.map(|command| site.write(1, command))).await;
            assert_eq!([&results[0], &results[2], &results[4]], [&Ok(21), &Ok(22), &Ok(23)]);
            assert!(is_skipped(&results[1]) && is_skipped(&results[3]), "{results:?}");
            site.expect_sum(23).await;
            assert_eq!(site.status(1).await.term, term, "a skip needs no election");

            for node in site.ids() {
                site.restart(node, FIXED).await;
                site.expect_sum(23).await;
            }
            assert_eq!(site.poison_applied(), 0);
        });
    }
}

#[test]
fn the_text_of_a_panic_reaches_the_alarm_but_no_backup() {
    for has_databases in [false, true] {
        simulate(1, async |simulator| {
            let mut site = FragileSite::new(&simulator, 3);
            site.has_databases = has_databases;
            site.start_all(FRAGILE).await;
            assert!(is_skipped(&site.write(1, Command::Poison(1)).await));
            assert!(site.status(site.leader().await).await.recent_apply_failure.unwrap().contains("poison"));
            let (backup, mut bytes) = (site.node(1).backup(Consistency::Linearizable).await, Vec::new());
            backup.unwrap().write_to(raft_actor::ClusterId(1), &mut bytes).unwrap();
            assert!(!String::from_utf8_lossy(&bytes).contains("poison"));
        });
    }
}

#[test]
fn repeats_are_refused_for_a_minute_without_another_panic_and_also_by_a_fixed_build() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        assert!(join_all((0..50).map(|_| site.write(1, Command::Poison(1)))).await.iter().all(is_skipped));
        assert!(is_skipped(&site.write(2, Command::Poison(1)).await));
        assert_eq!(site.panics(), 1);
        for node in 1..=3 {
            site.node(node).snapshot().await.unwrap();
            site.restart(node, FIXED).await;
        }
        assert!(is_skipped(&site.write(3, Command::Poison(1)).await));
        site.sleep(60_000).await;
        assert_eq!(site.write(3, Command::Poison(1)).await, Ok(1000));
        site.expect_sum(1000).await;
    });
}

#[test]
fn a_session_refuses_the_skipped_write_for_good_and_still_answers_an_identical_earlier_one() {
    for has_databases in [false, true] {
        simulate(1, async |simulator| {
            let mut site = FragileSite::new(&simulator, 3);
            site.has_databases = has_databases;
            site.start_all(FRAGILE).await;
            let limits = SessionLimits::default().with_answer_bytes_max(20);
            let Ok(SessionOutput::Opened(session)) = site.node(1).write(SessionCommand::Open(limits)).await
            else {
                panic!("no session");
            };
            let write = |sequence, command| SessionCommand::InSession {
                session,
                sequence,
                lowest_awaited: 1,
                command,
            };
            site.write(1, Command::Add(1)).await.unwrap();
            assert_eq!(site.node(1).write(write(1, Command::Take)).await, Ok(SessionOutput::Output(0)));
            let refusal = site.node(1).write(write(2, Command::Take)).await;
            assert!(is_skipped(&refusal), "{refusal:?}");
            assert_eq!(site.node(2).write(write(1, Command::Take)).await, Ok(SessionOutput::Output(0)));

            site.sleep(70_000).await;
            site.write(1, Command::Add(5)).await.unwrap();
            for node in 1..=3 {
                site.node(node).snapshot().await.unwrap();
                site.restart(node, FIXED).await;
            }
            assert_eq!(site.node(3).write(write(2, Command::Take)).await, refusal);
            site.expect_sum(5).await;
        });
    }
}

#[test]
fn a_client_gets_a_final_refusal_even_after_an_attempt_with_an_unknown_outcome() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        let mut config = ClientConfig::default();
        config.attempt_timeout = Duration::from_millis(700);
        let leader = site.leader().await;
        let client = Client::open(site.runtime.clone(), [site.node(leader)], config).await.unwrap();
        site.set_work_time(leader, 200);
        let result = client.write(Command::Poison(1)).await;
        assert!(matches!(result, Err(ClientError::Refused(WriteError::Rejected { .. }))), "{result:?}");
        assert_eq!(client.write(Command::Add(1)).await, Ok(1));
    });
}

#[test]
fn a_command_that_fails_only_on_followers_stands_without_a_decision() {
    for (seed, fragile) in [&[1][..], &[1, 2]].into_iter().enumerate() {
        simulate(seed as u64, async |simulator| {
            let site = FragileSite::running(&simulator, FIXED).await;
            let roles = site.roles().await;
            let before = site.status(roles[0]).await.membership;
            fragile.iter().for_each(|role| site.set_build(roles[*role], FRAGILE));
            let result = site.write(roles[0], Command::Poison(1)).await;
            assert_eq!(result, Ok(1000));
            site.expect_sum(1000).await;
            let status = site.status(roles[fragile[0]]).await;
            assert!(status.recent_apply_failure.unwrap().contains("has sent a snapshot"));
            assert_eq!(status.membership, before);
        });
    }
}

#[test]
fn a_leader_gets_its_state_from_a_follower_that_has_failed_on_a_later_command() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        site.take_first_snapshots().await;
        let [leader, next, _] = site.roles().await;
        site.set_build(leader, FIXED);
        site.set_work_time(leader, 500);
        site.submit(leader, &[Command::Poison(1), Command::Fatal], 50).await;
        site.node(leader).transfer_leadership(Some(NodeId(next))).await.unwrap();
        site.set_work_time(leader, 0);
        site.sleep(5000).await;
        site.expect_sum(1000).await;
    });
}

#[test]
fn a_hundred_different_repeats_cause_no_further_panic() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        for number in (0..100).chain(0..100) {
            assert!(is_skipped(&site.write(1, Command::Poison(number)).await));
        }
        assert_eq!(site.panics(), 100);
    });
}

#[test]
fn queued_panics_replay_a_long_log_only_once() {
    for large_state_bytes in [0, 1] {
        simulate(1, async |simulator| {
            let site = FragileSite::new(&simulator, 3);
            site.configure(|config| {
                (config.append_bytes_max, config.large_state_bytes) = (4096, large_state_bytes)
            });
            site.start_all(FRAGILE).await;
            site.take_first_snapshots().await;
            let (leader, earlier_calls) = (site.leader().await, site.calls());
            site.submit(leader, &[Command::Add(1); 1000], 1000).await;
            site.set_work_time(leader, 30);
            site.submit(leader, &[1, 2, 3, 4, 5].map(Command::Poison), 1000).await;
            site.expect_sum(1000).await;
            assert_eq!(site.calls() - earlier_calls, 3 * 1000 + 1000 + 5);
        });
    }
}

#[test]
fn a_witness_neither_delays_a_skip_nor_discards_its_log() {
    simulate(1, async |simulator| {
        let site = FragileSite::new(&simulator, 3);
        site.set_witness(3);
        let witness = site.start_witness(3, |it| it).await.unwrap();
        site.start_all(FRAGILE).await;
        assert!(is_skipped(&site.write(1, Command::Poison(1)).await));
        site.expect_sum(0).await;
        let status = witness.status().await;
        assert_eq!((status.replication_error, status.applied_index), (None, status.commit_index));
    });
}

#[test]
fn a_panic_in_fire_is_never_skipped_and_the_nodes_serve_local_reads_until_a_fixed_build_runs() {
    for has_command in [false, true] {
        simulate(1, async |simulator| {
            let site = FragileSite::running(&simulator, FRAGILE).await;
            let leader = site.leader().await;
            let commands = [Command::Add(7), Command::Schedule]
                .into_iter()
                .chain(has_command.then_some(Command::Add(1)));
            join_all(commands.map(|command| site.write(leader, command))).await;
            site.sleep(8000).await;
            let leader = site.leader().await;
            let status = site.status(leader).await;
            assert!(status.replication_error.unwrap().contains("no skip helps"));
            let refused = site.node(leader).skip_command(status.applied_index.next()).await;
            assert!(matches!(refused, Err(ChangeError::FailedCommand { .. })), "{refused:?}");
            let refused = site.node(leader % 3 + 1).add_learner(NodeId(4), "node-4").await;
            assert!(matches!(refused, Err(ChangeError::FailedCommand { .. })), "{refused:?}");
            assert_eq!(site.sum(2, Consistency::Local).await, Ok(7));
            assert!(matches!(
                site.sum(2, Consistency::Linearizable).await,
                Err(ReadError::Unreachable { .. })
            ));
            assert!(matches!(site.write(2, Command::Add(1)).await, Err(WriteError::Unreachable { .. })));

            site.restart(1, FIXED).await;
            site.expect_sum(107 + u64::from(has_command)).await;
        });
    }
}

#[test]
fn a_group_that_waits_takes_snapshots_and_backups_of_a_large_state_without_a_turn() {
    simulate(1, async |simulator| {
        let site = FragileSite::new(&simulator, 3);
        site.configure(|config| config.large_state_bytes = 1);
        site.start_all(FRAGILE).await;
        site.write(1, Command::Schedule).await.unwrap();
        site.sleep(5000).await;
        for node in site.roles().await.map(|node| site.node(node)) {
            let work = async {
                assert!(node.status().await.replication_error.is_some());
                node.snapshot().await.unwrap();
                node.backup(Consistency::Local).await.unwrap();
            };
            timeout(&*site.runtime, Duration::from_secs(5), work).await.expect("no turn is needed");
        }
    });
}

#[test]
fn a_command_after_which_next_deadline_panics_is_the_one_that_fails() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        assert!(is_skipped(&site.write(1, Command::BreakDeadline).await));
        assert_eq!(site.write(1, Command::Add(1)).await, Ok(1));
    });
}

#[test]
fn an_alarm_names_the_index_and_the_panic_for_ten_minutes() {
    simulate(1, async |simulator| {
        let site = FragileSite::running(&simulator, FRAGILE).await;
        // An empty receipt precedes the first command of a term.
        let index = site.status(site.leader().await).await.last_log_id.index.next().next();
        site.write(1, Command::Poison(1)).await.unwrap_err();
        let health = async || {
            let statuses = join_all((1..=3).map(|node| site.status(node))).await;
            let evidence = |status: Status| (status.id, Evidence::from(status));
            Health::of(&statuses.into_iter().map(evidence).collect())
        };
        site.sleep(1000).await;
        let now = health().await;
        let (alarm, nodes) = now.alarms.first_key_value().unwrap();
        assert!(alarm.message.contains(&format!("at index {index} (panicked: poison  1)")), "{alarm:?}");
        assert_eq!((now.is_working(), &*alarm.name, nodes.len()), (true, "apply_failed", 1));
        site.sleep(600_000).await;
        assert!(health().await.is_healthy());
    });
}

#[test]
fn a_node_stops_unless_it_asks_for_skips() {
    for setting in [None, Some(false)] {
        simulate(1, async |simulator| {
            let site = FragileSite::new(&simulator, 1);
            site.configure(|config| config.skip_panics = setting);
            site.start_all(FRAGILE).await;
            assert_eq!(site.write(1, Command::Poison(1)).await, Err(WriteError::Unknown));
            assert!(site.node(1).stopped().await.unwrap().contains("panicked at the command"));
        });
    }
}
