//! The first application of a command defines its result, and no other build changes it.

mod bank;
mod clients;
mod lossy_rows;
mod site;

use futures_util::future::{join_all, join3};
use raft_actor::{
    BatchStateMachine, ClusterTime, LogId, LogIndex, NodeId, SerdeMachine, Sessions, Term,
    entry::{Entry, LogWrite, Payload},
    internal::build_id,
    sessions::SessionCommand,
    storage::LogStorage,
    types::HardState,
};
use raft_actor_testkit::seeds;

use self::{
    bank::{Bank, CHANGED, Command, FRAGILE, HARMLESS, MARK, OLD, QUIET, VERSIONED},
    site::{BankSite, Form},
};
use crate::support::{first_seed, simulate};

const FORMS: [Form; 3] = [Form::Memory, Form::Store, Form::Shards];

fn in_forms(forms: &[Form], test: impl AsyncFn(BankSite)) {
    for seed in (first_seed()..).take(seeds(1) as usize) {
        for form in forms {
            println!("seed {seed}, {form:?}");
            simulate(seed, async |simulator| test(BankSite::new(&simulator, *form)).await);
        }
    }
}

#[test]
fn no_client_sees_a_result_that_contradicts_a_recorded_one() {
    in_forms(&FORMS, async |site| {
        site.configure(|config| config.lease_reads = true);
        site.begin::<OLD>().await;
        site.start_traffic();
        let (first, mut upgraded, mut has_halted) = (site.runtime.random() % 3, Vec::new(), false);
        for (step, upgrades) in (0..3).flat_map(|step| [(step, true), (step, false)]) {
            let node = if upgrades { first + step } else { site.runtime.random() } % 3 + 1;
            upgraded.extend(upgrades.then_some(node));
            site.sleep(site.runtime.random() % 300).await;
            site.crash(node);
            site.sleep(site.runtime.random() % 1000).await;
            match upgraded.contains(&node) {
                true => site.start::<CHANGED>(node).await,
                false => site.start::<OLD>(node).await,
            }
            site.sleep(2500).await;
            has_halted |= site.has_mismatch().await;
        }
        site.end_traffic().await;
        let mut recorded = site.deposits(1).await;
        recorded.retain(|_, (_, is_recorded)| *is_recorded);
        let mut seen = site.clients.seen.lock().unwrap().clone();
        seen.retain(|id, _| recorded.contains_key(id));
        assert!(seen.values().all(|amounts| amounts.len() == 1), "{seen:?}");
        assert!(has_halted && seen.len() > 10, "{has_halted}, {seen:?}");
    });
}

#[test]
fn a_changed_rule_halts_its_node_until_the_previous_build_returns() {
    in_forms(&FORMS, async |site| {
        let [leader, follower, other] = site.begin::<OLD>().await;
        // The state then has the announcement, and the node applies no receipt before the next deposit.
        site.replica(follower).snapshot().await.unwrap();
        site.restart::<CHANGED>(follower).await;
        assert_eq!(site.deposit(leader).await, 200);
        site.sleep(3000).await;
        let (error, (index, _)) = (site.error(follower).await, site.deposits(leader).await[&2]);
        for part in [&format!("index {index} "), &build_id(), "halts", "`at.version`"] {
            assert!(error.contains(part), "{error}");
        }
        assert_ne!(site.local_balance(follower).await, Some(190));
        site.replica(follower).snapshot().await.unwrap_err();
        site.replica(leader).skip_command(index).await.unwrap_err();

        site.crash(other);
        site.sleep(3000).await;
        assert_eq!(site.deposit(leader).await, 300, "the halted node is part of the quorum");
        site.start::<OLD>(other).await;
        site.restart::<OLD>(follower).await;
        site.expect_balance(300).await;
    });
}

#[test]
fn no_election_clears_a_halt() {
    in_forms(&FORMS, async |site| {
        let [leader, follower, next] = site.begin::<OLD>().await;
        site.replica(follower).snapshot().await.unwrap();
        site.restart::<CHANGED>(follower).await;
        site.deposit(leader).await;
        site.sleep(1000).await;
        site.replica(leader).transfer_leadership(Some(NodeId(next))).await.unwrap();
        site.deposit(next).await;
        site.sleep(5000).await;
        assert!(site.error(follower).await.contains("halts"));
        site.crash(next);
        site.sleep(5000).await;
        assert_eq!(site.deposit(leader).await, 400, "the halted node votes");
        assert!(site.error(follower).await.contains("halts"));
    });
}

#[test]
fn after_the_snapshot_of_a_third_build_a_node_yields_the_lead_and_checks_later_entries() {
    in_forms(&[Form::Memory, Form::Store], async |site| {
        let [leader, follower, next] = site.begin::<OLD>().await;
        site.restart::<HARMLESS>(next).await;
        site.crash(follower);
        site.deposit(leader).await;
        site.replica(leader).transfer_leadership(Some(NodeId(next))).await.unwrap();
        site.deposit(next).await;
        site.replica(next).snapshot().await.unwrap();
        site.start::<CHANGED>(follower).await;
        site.expect_balance(300).await;

        _ = site.replica(next).transfer_leadership(Some(NodeId(follower))).await;
        site.sleep(3000).await;
        assert_ne!(site.leader().await, follower);
        assert_eq!(site.deposit(next).await, 400);
        site.sleep(1000).await;
        assert!(site.error(follower).await.contains("halts"));
        assert_eq!(site.local_balance(follower).await, Some(300));
    });
}

#[test]
fn a_build_that_changes_only_the_state_serves_no_reads_after_a_comparison() {
    in_forms(&[Form::Memory, Form::Shards], async |site| {
        let [leader, changed, harmless] = site.begin::<OLD>().await;
        site.replica(changed).snapshot().await.unwrap();
        site.restart::<QUIET>(changed).await;
        site.restart::<HARMLESS>(harmless).await;
        for (deposits, expected) in [(0, Vec::new()), (1, vec![NodeId(changed)])] {
            join_all((0..deposits).map(|_| site.deposit(leader))).await;
            site.sleep(1000).await;
            let replicas = [1, 2, 3].map(|node| site.replica(node));
            join_all(replicas.iter().map(|it| it.digest(ClusterTime(u64::MAX)))).await;
            site.sleep(100).await;
            let differing = site.statuses().await.into_iter().filter(|it| it.differs_from_leader.is_some());
            assert_eq!(Vec::from_iter(differing.map(|it| it.id)), expected);
        }
        let balances = join_all([leader, changed, harmless].map(|node| site.balance(node))).await;
        // With shards, the node asks another replica.
        assert_eq!(balances, [Some(200), (site.form == Form::Shards).then_some(200), Some(200)]);
        assert_eq!((site.local_balance(changed).await, site.deposit(changed).await), (Some(200), 300));

        // The rollback keeps the wrong state, so `raftctl health` must compare once more.
        site.replica(changed).snapshot().await.unwrap();
        site.restart::<OLD>(changed).await;
        site.restart::<OLD>(harmless).await;
        site.sleep(3000).await;
        assert!(site.replica(leader).status().await.compares_builds);
        let replicas = [1, 2, 3].map(|node| site.replica(node));
        join_all(replicas.iter().map(|it| it.digest(ClusterTime(u64::MAX)))).await;
        site.sleep(1000).await;
        assert!(site.replica(changed).status().await.differs_from_leader.is_some());
        assert!(!site.replica(leader).status().await.compares_builds);
    });
}

#[test]
fn a_row_that_fire_changes_is_a_result() {
    in_forms(&[Form::Store], async |site| {
        let [leader, follower, _] = site.begin::<OLD>().await;
        site.replica(follower).snapshot().await.unwrap();
        site.restart::<CHANGED>(follower).await;
        site.write(leader, Command::Schedule).await.unwrap();
        site.sleep(1000).await;
        assert!(site.error(follower).await.contains("halts"));
        assert_eq!(
            [site.local_balance(leader).await, site.local_balance(follower).await],
            [101, 100].map(Some)
        );
    });
}

#[test]
fn transfers_and_clean_stops_record_all_results_and_harmless_changes_raise_no_alarm() {
    in_forms(&FORMS, async |site| {
        site.begin::<OLD>().await;
        site.start_traffic();
        for round in 0..6 {
            site.sleep(200 + site.runtime.random() % 300).await;
            let leader = site.leader().await;
            // This result is still unrecorded when the handover begins.
            site.deposit(leader).await;
            if round % 2 == 0 {
                site.replica(leader).transfer_leadership(None).await.unwrap();
            } else {
                site.stop(leader).await;
                match round {
                    3 => site.start::<OLD>(leader).await,
                    _ => site.start::<HARMLESS>(leader).await,
                }
            }
            site.sleep(2000).await;
            assert!(!site.has_mismatch().await, "round {round}");
        }
        site.end_traffic().await;
        assert_eq!(site.unrecorded(1).await, [0; 0]);
        site.expect_balance(100 * site.deposits(1).await.len() as u64).await;
    });
}

#[test]
fn an_idle_cluster_writes_nothing() {
    in_forms(&FORMS, async |site| {
        let [leader, ..] = site.begin::<OLD>().await;
        let last = site.replica(leader).status().await.last_log_id;
        site.sleep(20_000).await;
        assert_eq!(site.replica(leader).status().await.last_log_id, last);
    });
}

#[test]
fn nobody_waits_for_the_receipt_of_a_crashed_leader() {
    in_forms(&[Form::Memory, Form::Store], async |site| {
        let [leader, follower, other] = site.begin::<OLD>().await;
        site.restart::<HARMLESS>(follower).await;
        site.restart::<HARMLESS>(other).await;
        site.deposit(leader).await;
        site.crash(leader);
        site.expect_balance(200).await;
        assert_eq!(site.unrecorded(follower).await, [2]);
    });
}

#[test]
fn the_search_for_a_receipt_passes_the_window_of_the_applier_and_the_cache() {
    in_forms(&[Form::Memory], async |site| {
        site.configure(|config| (config.append_entries_max, config.inflight_max) = (4, 1));
        site.configure(|config| config.log_cache_bytes_max = 0);
        let [leader, follower, other] = site.begin::<OLD>().await;
        site.restart::<HARMLESS>(follower).await;
        site.replica(other).snapshot().await.unwrap();
        join_all((0..99).map(|_| site.deposit(leader))).await;
        site.expect_balance(10_000).await;
        site.restart::<HARMLESS>(other).await;
        site.expect_balance(10_000).await;
        site.restart::<CHANGED>(other).await;
        let (index, _) = site.deposits(leader).await.into_values().skip(1).min().unwrap();
        assert!(site.error(other).await.contains(&format!("index {index} ")));
    });
}

#[test]
fn a_rule_changes_with_the_version() {
    in_forms(&FORMS, async |site| {
        site.begin::<OLD>().await;
        for (node, balance) in [(1, 200), (2, 300), (3, 390)] {
            site.restart::<VERSIONED>(node).await;
            assert_eq!(site.deposit(node).await, balance);
            site.expect_balance(balance).await;
            assert!(!site.has_mismatch().await);
        }
    });
}

#[test]
fn after_all_nodes_have_halted_one_voter_accepts_its_results_for_all() {
    in_forms(&[Form::Memory, Form::Shards], async |site| {
        site.begin::<OLD>().await;
        (1..=3).for_each(|node| site.crash(node));
        site.configure(|config| config.accept_build = Some("00000000".to_owned()));
        for node in 1..=3 {
            site.start::<CHANGED>(node).await;
        }
        site.sleep(8000).await;
        for node in 1..=3 {
            assert!(site.error(node).await.contains(&format!("--accept-build {}", build_id())));
        }
        let (leader, (index, _)) = (site.leader().await, site.deposits(1).await[&1]);
        let refusal = site.replica(leader).skip_command(index).await.unwrap_err().to_string();
        assert!(refusal.contains("recorded its result"), "{refusal}");

        site.configure(|config| config.accept_build = Some(build_id()));
        site.restart::<CHANGED>(1).await;
        site.expect_balance(90).await;
    });
}

#[test]
fn a_recorded_command_on_which_the_next_build_panics_cannot_be_skipped() {
    in_forms(&[Form::Memory, Form::Shards], async |site| {
        let [leader, ..] = site.begin::<OLD>().await;
        site.write(leader, Command::Poison).await.unwrap();
        site.sleep(1000).await;
        (1..=3).for_each(|node| site.crash(node));
        for node in 1..=3 {
            site.start::<FRAGILE>(node).await;
        }
        site.sleep(8000).await;
        let leader = site.replica(site.leader().await);
        let index = leader.status().await.applied_index.next();
        let refusal = leader.skip_command(index).await.unwrap_err().to_string();
        assert!(refusal.contains("recorded its result"), "{refusal}");
        site.restart::<OLD>(1).await;
        site.expect_balance(100).await;
    });
}

#[test]
fn a_rebuild_after_a_panic_raises_no_alarm() {
    in_forms(&FORMS, async |site| {
        let [leader, follower, _] = site.begin::<FRAGILE>().await;
        site.restart::<HARMLESS>(follower).await;
        let poison = site.write(leader, Command::Poison);
        join3(site.deposit(leader), poison, site.deposit(leader)).await.1.unwrap_err();
        site.expect_balance(300).await;
        assert!(!site.has_mismatch().await);
        assert_eq!(site.unrecorded(leader).await, [0; 0]);
    });
}

#[test]
fn a_fixed_build_repairs_a_panic() {
    in_forms(&FORMS, async |site| {
        let [leader, ..] = site.begin::<FRAGILE>().await;
        site.write(leader, Command::Schedule).await.unwrap();
        site.sleep(5000).await;
        assert!(site.statuses().await.iter().any(|it| it.replication_error.is_some()));
        for node in 1..=3 {
            site.restart::<OLD>(node).await;
            assert!(!site.has_mismatch().await);
        }
        site.expect_balance(101).await;
    });
}

#[test]
fn a_node_that_cannot_rebuild_raises_the_alarm_and_takes_no_snapshot() {
    for (form, skip_panics) in [(Form::Memory, false), (Form::OwnDatabase, true)] {
        in_forms(&[form], async |site| {
            site.configure(|config| config.skip_panics = Some(skip_panics));
            let [leader, follower, _] = site.begin::<OLD>().await;
            assert_eq!(site.replica(follower).snapshot().await.is_ok(), form == Form::Memory);
            site.restart::<CHANGED>(follower).await;
            // The request for a snapshot arrives while the node applies the deposit.
            site.set_work_time(follower, 500);
            site.deposit(leader).await;
            site.sleep(300).await;
            site.replica(follower).snapshot().await.unwrap_err();
            site.sleep(3000).await;
            assert!(site.error(follower).await.contains("cannot undo"));
            assert_eq!(site.local_balance(follower).await, Some(190));
            if form == Form::Memory {
                site.restart::<OLD>(follower).await;
                site.expect_balance(200).await;
            }
        });
    }
}

#[test]
fn a_cluster_from_an_earlier_release_writes_receipts_although_a_member_is_silent() {
    in_forms(&[Form::Memory], async |site| {
        let deposit = SessionCommand::WithoutSession(Command::Deposit(MARK + 99));
        let deposit = Sessions::<SerdeMachine<Bank<OLD>>>::encode_command(&deposit).unwrap();
        let entry = |index, payload| Entry::new(LogId::new(Term(2), LogIndex(index)), payload);
        let entries = vec![entry(2, Payload::Noop), entry(3, Payload::Command(deposit))].into();
        let hard_state = Some(HardState { term: Term(2), ..HardState::default() });
        let history = [LogWrite { hard_state, entries, ..LogWrite::default() }];
        for node in 1..=3 {
            site.start::<OLD>(node).await;
            site.crash(node);
            site.log(node).write(&history).await.unwrap();
        }
        site.start::<OLD>(1).await;
        site.start::<OLD>(2).await;
        site.sleep(3000).await;
        assert_eq!(site.deposit(1).await, 200);
        site.sleep(1000).await;
        assert_eq!(site.unrecorded(1).await, [99]);
        site.start::<FRAGILE>(3).await;
        site.expect_balance(200).await;
    });
}
