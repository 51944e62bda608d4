//! Runs the programs of the README and the tutorial, with the commands that the pages show.

use crate::{
    book::pages::{assert_current, fences_of, read, root},
    session::{check_session, matches, session_of},
};

/// `.ci/run outside` sets `README_PROGRAM` to a build from outside the workspace.
#[test]
fn the_program_of_the_readme_has_30_lines_with_snapshots_and_the_dashboard() {
    assert!(read("docs/examples/counter.rs").text.lines().count() <= 30);
    let program = std::env::var("README_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_counter").to_owned());
    // `raftctl dev` takes snapshots, too, so their number varies.
    let more = "$ raftctl snapshot >taken && ls data/node1/snapshots | grep -om1 snap\nsnap\n\
                $ curl -s localhost:7003/raft/ | grep -c '<html'\n1\n\
                $ grep -o 'node 2 is ready' data/node2/log.txt\nnode 2 is ready\n";
    check_session(&program, &(session_of(&read("README.md").text) + more));
}

#[test]
fn the_composed_counter_survives_the_loss_of_a_node() {
    let run = |node| format!("$ cargo run {node}\nnode {node} is ready at http://127.0.0.1:700{node}\n");
    let three_nodes = [1, 2, 3].map(run).concat();
    let guide = session_of(&read("docs/src/guides/compose.md").text);
    let kill = "$ pkill -9 -f 'counter 1'\n$ curl -X POST localhost:7002/add/0\n42\n";
    let again = run(1) + "$ curl -X POST localhost:7001/add/1\n43\n$ stop\n";
    check_session(env!("CARGO_BIN_EXE_composed-counter"), &(three_nodes + &guide + kill + &again));
}

#[test]
fn the_composed_template_reserves_seats() {
    let session = session_of(&read("example-app/template/README.md").text);
    check_session(env!("CARGO_BIN_EXE_composed-seats"), &session);
}

#[test]
fn the_bank_responds_alike_with_actix_web_and_with_axum() {
    for program in [env!("CARGO_BIN_EXE_bank"), env!("CARGO_BIN_EXE_bank-axum")] {
        check_session(program, &session_of(&read("docs/src/guides/frameworks.md").text));
    }
}

#[test]
fn the_template_reserves_seats() {
    check_session(env!("CARGO_BIN_EXE_template"), &session_of(&read("example-app/template/README.md").text));
}

#[test]
fn the_groups_of_the_guide_count_on_every_node() {
    check_session(env!("CARGO_BIN_EXE_groups"), &session_of(&read("docs/src/guides/groups.md").text));
}

/// The guide begins with the example application, which has its own tests.
#[test]
fn the_sharded_counters_of_the_guide_keep_their_values_when_shards_move() {
    let page = read("docs/src/guides/shards.md").text;
    let (_, own) = page.split_once("## Build your own").expect("the guide has this section");
    check_session(env!("CARGO_BIN_EXE_shards"), &session_of(own));
}

#[test]
fn a_sharded_service_checks_its_configuration_without_starting() {
    let directory = tempfile::tempdir().unwrap();
    let check = |flag: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_shards"));
        command.args(["--check-config", "--node-id=1", "--join", "--data=d", flag]);
        command.current_dir(&directory).output().unwrap().status.code()
    };
    assert_eq!(["--cluster-id=2", "--trace=t", "--witness"].map(check), [Some(0), Some(1), Some(1)]);
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}

#[test]
fn the_queue_of_chapter_1_keeps_its_jobs_after_a_crash() {
    check_session(env!("CARGO_BIN_EXE_tutorial-1"), &session_of(&read("docs/src/tutorial/queue.md").text));
}

#[test]
fn the_queue_of_chapter_2_keeps_its_jobs_when_its_leader_dies() {
    check_session(
        env!("CARGO_BIN_EXE_tutorial-2"),
        &session_of(&read("docs/src/tutorial/three-nodes.md").text),
    );
}

/// The test does not wait for 30 seconds: it copies a script in which each job is taken for one second.
#[test]
fn the_queue_of_chapter_4_gives_the_job_of_a_killed_worker_to_another_one() {
    check_session(env!("CARGO_BIN_EXE_tutorial-4"), &session_of(&read("docs/src/tutorial/workers.md").text));
}

/// The test begins with the program of chapter 4, and continues with that of chapter 5.
#[test]
fn the_queue_of_chapter_5_is_upgraded_while_jobs_are_added() {
    assert!(std::path::Path::new(env!("CARGO_BIN_EXE_tutorial-5")).exists());
    check_session(env!("CARGO_BIN_EXE_tutorial-4"), &session_of(&read("docs/src/tutorial/upgrade.md").text));
}

#[test]
fn the_producer_of_chapter_6_adds_each_job_once_although_its_node_dies() {
    check_session(env!("CARGO_BIN_EXE_tutorial-6"), &session_of(&read("docs/src/tutorial/clients.md").text));
}

#[test]
fn the_queue_of_chapter_7_runs_on_three_machines_and_refuses_strangers() {
    assert!(std::path::Path::new(env!("CARGO_BIN_EXE_docs-raftctl")).exists());
    check_session(
        env!("CARGO_BIN_EXE_tutorial-6"),
        &session_of(&read("docs/src/tutorial/three-machines.md").text),
    );
}

#[test]
fn the_queue_of_chapter_8_gets_its_jobs_back_from_a_backup() {
    assert!(std::path::Path::new(env!("CARGO_BIN_EXE_docs-raftctl")).exists());
    check_session(env!("CARGO_BIN_EXE_tutorial-6"), &session_of(&read("docs/src/tutorial/backup.md").text));
}

/// Compares a failed simulation with the block of a page that begins with the same seed.
#[track_caller]
fn assert_shown(page: &str, failure: &str) {
    let text = read(page).text;
    let (before, rest) = text.split_once("```text\nseed ").expect("the page shows a failure");
    let (_, after) = rest.split_once("\n```").expect("the block has an end");
    assert_current(page, &format!("{before}```text\n{failure}\n```{after}"));
}

#[test]
#[allow(unnameable_test_items, reason = "this test calls the test of the page, which must fail")]
fn the_simulation_of_chapter_3_finds_the_added_bug() {
    mod jobqueue {
        include!("../tutorial/3/bug.rs");

        pub(super) mod simulation {
            include!("../tutorial/3/src/simulation.rs");

            pub(crate) fn run() {
                the_queue_survives_every_fault();
            }
        }
    }
    let panic = std::panic::catch_unwind(jobqueue::simulation::run).expect_err("the snapshot lacks a field");
    assert_shown(
        "docs/src/tutorial/break-it.md",
        panic.downcast_ref::<String>().expect("the panic has a message"),
    );
}

/// The pages add imports as separate lines, and the sources merge them, so only their names are compared.
#[test]
fn each_diff_leads_from_the_previous_chapter_to_its_own() {
    for (page, chapter) in [("three-nodes", 2), ("workers", 4)] {
        let [old, new] = [chapter - 1, chapter].map(|n| read(&format!("docs/tutorial/{n}/src/main.rs")).text);
        let fences = fences_of(&read(&format!("docs/src/tutorial/{page}.md")).text);
        let diffs = fences.into_iter().filter(|fence| fence.language == "diff");
        let text: String = diffs.map(|fence| fence.text).collect();
        assert!(!text.is_empty(), "{page} has a diff");
        for (sign, code) in text.lines().filter_map(|line| line.split_at_checked(1)) {
            let is_in = |source: &str| source.lines().any(|line| line == code);
            let is_current = match sign {
                "+" if code.starts_with("use ") => {
                    code.split(|c: char| !c.is_alphanumeric()).all(|name| new.contains(name))
                }
                "+" => is_in(&new),
                "-" => is_in(&old) && !is_in(&new),
                _ => is_in(&old) && is_in(&new),
            };
            assert!(is_current, "{page}: {sign}{code}");
        }
    }
}

#[test]
fn unexpected_output_is_reported() {
    assert!(matches("$ a\none\n$ b\n", "$ a\n[..]\n$ b\n"));
    assert!(matches("$ a\none two\n", "$ a\none [..]\n"));
    for printed in ["$ a\n", "$ a\ntwo\n", "$ a\none\nmore\n"] {
        assert!(!matches(printed, "$ a\none\n"), "{printed}");
    }
}

#[test]
fn every_crate_in_a_manifest_on_a_page_exists() {
    let workspace = read("Cargo.toml").text;
    let pages = [
        "tutorial/queue",
        "tutorial/break-it",
        "guides/frameworks",
        "guides/compose",
        "guides/sqlite",
        "guides/shards",
    ];
    let pages = pages.map(|page| format!("docs/src/{page}.md"));
    for page in pages.iter().map(String::as_str).chain(["README.md"]).map(read) {
        let manifests = fences_of(&page.text).into_iter().filter(|fence| fence.language == "toml");
        let text: String = manifests.map(|fence| fence.text).collect();
        let paths: Vec<&str> = text.split("../raft-actor/").skip(1).collect();
        let names: Vec<&str> =
            text.lines().filter_map(|line| Some(line.split_once(" = { git = ")?.0)).collect();
        assert!(!paths.is_empty() || !names.is_empty(), "{}", page.path);
        for path in paths {
            let package = path.split('"').next().unwrap_or_default();
            assert!(root().join(package).join("Cargo.toml").exists(), "{}: {package}", page.path);
        }
        for name in names {
            assert!(workspace.contains(&format!("\n{name} = {{ path = ")), "{}: {name}", page.path);
        }
    }
}

#[test]
fn a_service_checks_its_configuration_without_starting() {
    let directory = tempfile::tempdir().unwrap();
    let check = |address: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_counter"));
        command.args(["--check-config", "--node-id=1", "--join", "--data=d", "--address", address]);
        command.current_dir(&directory).output().unwrap().status.code()
    };
    assert_eq!(["127.0.0.1:0", "0.0.0.0:0"].map(check), [Some(0), Some(1)]);
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
